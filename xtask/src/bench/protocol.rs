//! Just enough of Kafka's protocol for the load generator: Metadata v4, Produce v3 and Fetch v4.

use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
    net::TcpStream,
    sync::LazyLock,
    time::Duration,
};

/// A broker that takes longer for one response has failed.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The defaults of `fetch.max.bytes` and `max.partition.fetch.bytes`.
const FETCH_BYTES_MAX: i32 = 50 << 20;
const PARTITION_FETCH_BYTES_MAX: i32 = 1 << 20;
const BATCH_HEADER_BYTES: usize = 61;

/// A batch of `records` records whose values have `bytes` bytes of [`noise`].
pub(super) fn batch(offset: i64, timestamp: i64, records: usize, bytes: usize) -> Vec<u8> {
    // Attributes, last offset delta, base and max timestamp, no producer (id, epoch, sequence).
    let mut body = vec![0; 2];
    body.extend((records as i32 - 1).to_be_bytes());
    body.extend([timestamp.to_be_bytes(); 2].concat());
    body.extend([0xff; 14]);
    body.extend((records as i32).to_be_bytes());
    let mut noise = noise();
    for delta in 0..records {
        // Attributes, timestamp delta, offset delta, null key, the value, no headers.
        let mut record = [&[0, 0][..], &varint(delta), &[1], &varint(bytes)].concat();
        record.extend(noise.by_ref().take(bytes));
        record.push(0);
        body.extend(varint(record.len()));
        body.extend(record);
    }
    let mut batch = offset.to_be_bytes().to_vec();
    // The length includes the leader epoch, magic byte and checksum.
    batch.extend((body.len() as u32 + 9).to_be_bytes());
    batch.extend([0, 0, 0, 0, 2]);
    batch.extend(crc32c(&body).to_be_bytes());
    batch.extend(body);
    batch
}

/// A copy of `batch` from an idempotent producer in epoch 0.
pub(super) fn with_producer(batch: &[u8], producer_id: i64, sequence: i32) -> Vec<u8> {
    let mut batch = batch.to_vec();
    batch[43..51].copy_from_slice(&producer_id.to_be_bytes());
    batch[51..53].fill(0);
    batch[53..57].copy_from_slice(&sequence.to_be_bytes());
    let checksum = crc32c(&batch[21..]);
    batch[17..21].copy_from_slice(&checksum.to_be_bytes());
    batch
}

/// Bytes that do not compress. An S3 server or a file system would store zeros compressed, and the
/// row would measure its codec.
fn noise() -> impl Iterator<Item = u8> {
    let next = |state: &u64| Some(state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1));
    std::iter::successors(next(&1), next).map(|state| (state >> 56) as u8)
}

/// Encodes a non-negative number as a zigzag varint.
fn varint(number: usize) -> Vec<u8> {
    let mut left = number << 1;
    let mut bytes = Vec::new();
    while left > 0x7f {
        bytes.push(left as u8 | 0x80);
        left >>= 7;
    }
    bytes.push(left as u8);
    bytes
}

fn crc32c(bytes: &[u8]) -> u32 {
    static TABLE: LazyLock<[u32; 256]> = LazyLock::new(|| {
        let shift = |sum: u32, _| (sum >> 1) ^ (0x82f6_3b78 & (sum & 1).wrapping_neg());
        std::array::from_fn(|byte| (0..8).fold(byte as u32, shift))
    });
    let table = &*TABLE;
    !bytes.iter().fold(!0, |sum: u32, byte| {
        (sum >> 8) ^ table[(sum as u8 ^ byte) as usize]
    })
}

/// A framed request: `fields`, an array with the topic, and `rest`.
fn request(topic: &str, api: [u8; 4], fields: &[u8], rest: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    // The length, then correlation id 0 and a null client id.
    let mut frame = [&[0; 4], &api[..], &[0; 4], &[0xff; 2], fields].concat();
    frame.extend(1_i32.to_be_bytes());
    frame.extend((topic.len() as i16).to_be_bytes());
    frame.extend(topic.as_bytes());
    rest(&mut frame);
    let len = frame.len() as u32 - 4;
    frame[..4].copy_from_slice(&len.to_be_bytes());
    frame
}

/// A Produce request with acks=all and one batch for each listed partition.
pub(super) fn produce_request(topic: &str, batches: &[(i32, &[u8])]) -> Vec<u8> {
    // No transactional id, acks, and a timeout.
    let fields = [&[0xff; 4][..], &30_000_i32.to_be_bytes()].concat();
    request(topic, [0, 0, 0, 3], &fields, |frame| {
        frame.extend((batches.len() as i32).to_be_bytes());
        for (partition, batch) in batches {
            frame.extend_from_slice(&partition.to_be_bytes());
            frame.extend_from_slice(&(batch.len() as i32).to_be_bytes());
            frame.extend_from_slice(batch);
        }
    })
}

/// The unread rest of a response.
pub(super) struct Fields<'a>(pub(super) &'a [u8]);

impl<'a> Fields<'a> {
    pub(super) fn take(&mut self, len: usize) -> io::Result<&'a [u8]> {
        let taken = self.0.split_off(..len);
        taken.ok_or_else(|| io::Error::other("truncated response"))
    }

    /// A signed big-endian integer of `len` bytes.
    pub(super) fn number(&mut self, len: usize) -> io::Result<i64> {
        let mut bytes = [0; 8];
        bytes[..len].copy_from_slice(self.take(len)?);
        Ok(i64::from_be_bytes(bytes) >> (64 - 8 * len))
    }

    /// The items of an array or a string, whose length has `len` bytes. Null is empty.
    pub(super) fn items(&mut self, len: usize, item_bytes: usize) -> io::Result<&'a [u8]> {
        let count = self.number(len)?.max(0) as usize;
        self.take(count * item_bytes)
    }

    pub(super) fn error_code(&mut self) -> io::Result<()> {
        match self.number(2)? {
            0 => Ok(()),
            code => Err(io::Error::other(format!("error code {code}"))),
        }
    }

    /// Skips to the partitions of the only topic, and returns their number.
    pub(super) fn partitions(&mut self) -> io::Result<i64> {
        self.take(4)?;
        self.items(2, 1)?;
        self.number(4)
    }
}

/// A connection to a broker, for one topic.
pub(super) struct Connection {
    pub(super) topic: &'static str,
    stream: TcpStream,
    buffer: Vec<u8>,
}

impl Connection {
    pub(super) fn open(address: &str, topic: &'static str) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        let buffer = Vec::new();
        Ok(Self {
            topic,
            stream,
            buffer,
        })
    }

    /// Another handle, for a second thread.
    pub(super) fn try_clone(&self) -> io::Result<Self> {
        let (stream, buffer) = (self.stream.try_clone()?, Vec::new());
        Ok(Self {
            topic: self.topic,
            stream,
            buffer,
        })
    }

    pub(super) fn send(&mut self, request: &[u8]) -> io::Result<()> {
        self.stream.write_all(request)
    }

    /// Reads a response, and skips its correlation id.
    pub(super) fn receive(&mut self) -> io::Result<Fields<'_>> {
        let mut len = [0; 4];
        self.stream.read_exact(&mut len)?;
        let len = u32::from_be_bytes(len) as usize;
        if self.buffer.len() < len {
            self.buffer = vec![0; len * 2];
        }
        self.stream.read_exact(&mut self.buffer[..len])?;
        let mut fields = Fields(&self.buffer[..len]);
        fields.take(4)?;
        Ok(fields)
    }

    /// Reads a Produce response. Fails if any partition has an error.
    pub(super) fn receive_acknowledgement(&mut self) -> io::Result<()> {
        const PARTITION_BYTES: usize = 22;
        let mut fields = self.receive()?;
        let count = fields.partitions()? as usize;
        let mut partitions = fields
            .take(count * PARTITION_BYTES)?
            .chunks(PARTITION_BYTES);
        let failed = partitions.find(|it| it[4] != 0 || it[5] != 0);
        failed.map_or(Ok(()), |it| Fields(&it[4..]).error_code())
    }

    /// The topic's partitions, by the address of their leader.
    pub(super) fn leaders(&mut self) -> io::Result<BTreeMap<String, Vec<i32>>> {
        self.send(&request(self.topic, [0, 3, 0, 4], &[], |frame| {
            frame.push(0)
        }))?;
        let mut fields = self.receive()?;
        fields.take(4)?;
        let mut brokers = BTreeMap::new();
        for _ in 0..fields.number(4)? {
            let (id, host) = (fields.number(4)?, fields.items(2, 1)?);
            let address = format!("{}:{}", String::from_utf8_lossy(host), fields.number(4)?);
            brokers.insert(id, address);
            fields.items(2, 1)?;
        }
        // The cluster id, the controller and the number of topics.
        fields.items(2, 1)?;
        fields.take(8)?;
        fields.error_code()?;
        fields.items(2, 1)?;
        fields.take(1)?;
        let mut leaders = BTreeMap::<String, Vec<i32>>::new();
        for _ in 0..fields.number(4)? {
            fields.error_code()?;
            let (partition, leader) = (fields.number(4)? as i32, fields.number(4)?);
            let address = brokers.get(&leader).ok_or(io::ErrorKind::NotFound)?;
            leaders.entry(address.clone()).or_default().push(partition);
            fields.items(4, 4)?;
            fields.items(4, 4)?;
        }
        Ok(leaders)
    }

    /// Fetches each partition from its entry in `offsets`, and advances the entries. One that
    /// reaches the high watermark returns to 0. Returns the number of records.
    pub(super) fn fetch(&mut self, offsets: &mut [i64]) -> io::Result<u64> {
        // A consumer, no wait, one byte at least, and `read_uncommitted`.
        let limits = [-1, 0, 1, FETCH_BYTES_MAX].map(i32::to_be_bytes).concat();
        let fields = [&limits[..], &[0]].concat();
        self.send(&request(self.topic, [0, 1, 0, 4], &fields, |frame| {
            frame.extend((offsets.len() as i32).to_be_bytes());
            for (partition, offset) in (0_i32..).zip(&*offsets) {
                frame.extend(partition.to_be_bytes());
                frame.extend(offset.to_be_bytes());
                frame.extend(PARTITION_FETCH_BYTES_MAX.to_be_bytes());
            }
        }))?;
        let (mut fields, mut records) = (self.receive()?, 0);
        fields.take(4)?;
        for _ in 0..fields.partitions()? {
            let offset = offsets.get_mut(fields.number(4)? as usize);
            let offset = offset.ok_or(io::ErrorKind::InvalidData)?;
            fields.error_code()?;
            let high_watermark = fields.number(8)?;
            fields.take(8)?;
            fields.items(4, 16)?;
            let count = count_records(fields.items(4, 1)?);
            records += count as u64;
            *offset = (*offset + count) % high_watermark.max(1);
        }
        Ok(records)
    }
}

/// The records in the complete batches of `bytes`. A broker may end with part of a batch.
fn count_records(bytes: &[u8]) -> i64 {
    let mut fields = Fields(bytes);
    let next_batch = || {
        fields.take(8).ok()?;
        let batch = fields.items(4, 1).ok()?;
        Fields(batch.get(BATCH_HEADER_BYTES - 16..)?).number(4).ok()
    };
    std::iter::from_fn(next_batch).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_and_varint_match_the_record_format() {
        // From RFC 3720, B.4.
        assert_eq!(crc32c(&[0; 32]), 0x8a91_36aa);
        assert_eq!(
            [0, 1, 63, 64, 1000].map(|n| varint(n).len()),
            [1, 1, 1, 2, 2]
        );
        assert_eq!(varint(1000), [0xd0, 0x0f]);
    }

    #[test]
    fn values_do_not_repeat() {
        let bytes = batch(0, 0, 100, 1_000);
        let distinct = std::collections::BTreeSet::from_iter(bytes.windows(4));
        assert!(distinct.len() > 99_000, "{}", distinct.len());
    }

    #[test]
    fn records_of_an_incomplete_batch_are_not_counted() {
        let bytes = [batch(0, 0, 3, 10), batch(3, 0, 70, 10)].concat();
        assert_eq!(count_records(&bytes), 73);
        assert_eq!(count_records(&bytes[..bytes.len() - 1]), 3);
    }
}
