//! Builds a very large partition, and measures single operations on it.
//!
//! Writing a terabyte would take too long, so the segments are sparse files. Each starts with one
//! batch that is almost as long as the segment and whose payload is a hole. Small batches with
//! valid checksums, offsets and timestamps follow it. Everything that a broker reads to start,
//! append, fetch or look up a timestamp is realistic: file names, lengths, indexes and the
//! requested batches.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    net::TcpStream,
    os::unix::fs::FileExt,
    path::Path,
    time::{Instant, SystemTime, UNIX_EPOCH},
};

use super::{clients::TOPIC, connection_pool::quantile, protocol::batch};
use crate::{broker::Broker, process::Failure};

/// Number of small single-record batches in a segment.
const SMALL_BATCHES: i64 = 255;

/// Number of offsets in a segment.
const OFFSETS: i64 = SMALL_BATCHES + 1;

/// Value size of a small record.
const VALUE_BYTES: usize = 1000;

/// Kafka's `log.segment.bytes`, minus space for appends to the last segment.
const SEGMENT_BYTES: u64 = (1 << 30) - (4 << 20);

/// Kafka's `log.index.interval.bytes`.
const INDEX_INTERVAL: u64 = 4096;

/// A producer snapshot without producers: its version, the CRC-32C of the rest, and a count.
const EMPTY_SNAPSHOT: [u8; 10] = [0, 1, 0x48, 0x67, 0x4b, 0xc7, 0, 0, 0, 0];

/// Repetitions of each operation.
const ITERATIONS: i64 = 1000;

/// Stops a broker, writes `segments` segments of 1 GiB into its partition, and restarts it. This
/// first start may do more work than later ones.
pub(super) fn fill(mut broker: Broker, segments: u32) -> Result<Broker, Failure> {
    let failed = |error: io::Error| Failure::Start("a stored partition".into(), error);
    broker.end().map_err(Failure::Found)?;
    write_segments(&broker.data, segments).map_err(failed)?;
    broker.respawn()
}

/// Writes `segments` segments into the empty partition of a stopped broker, whose log directory is
/// `data`. Returns the log end offset.
pub(super) fn write_segments(data: &Path, segments: u32) -> io::Result<i64> {
    let dir = data.join(format!("{TOPIC}-0"));
    let end = i64::from(segments) * OFFSETS;
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now = now.map_or(0, |now| now.as_millis() as i64);
    for at in 0..i64::from(segments) {
        segment(&dir, at * OFFSETS, now - end)?;
    }
    checkpoints(data, &dir, end)?;
    Ok(end)
}

/// Updates the empty partition's checkpoints and producer snapshot to the log end offset `end`.
fn checkpoints(data: &Path, dir: &Path, end: i64) -> io::Result<()> {
    for name in [
        "recovery-point-offset-checkpoint",
        "replication-offset-checkpoint",
    ] {
        let text = fs::read_to_string(data.join(name))?;
        let (old, new) = (format!("{TOPIC} 0 0\n"), format!("{TOPIC} 0 {end}\n"));
        fs::write(data.join(name), text.replace(&old, &new))?;
    }
    // Epoch 0 starts at offset 0. Without the entry, recovery would read the whole log to find it.
    fs::write(dir.join("leader-epoch-checkpoint"), "0\n1\n0 0\n")?;
    fs::write(dir.join(format!("{end:020}.snapshot")), EMPTY_SNAPSHOT)
}

/// Writes one segment. Each record's timestamp is `epoch` plus its offset, in milliseconds.
fn segment(dir: &Path, base: i64, epoch: i64) -> io::Result<()> {
    let file = |suffix: &str| File::create(dir.join(format!("{base:020}.{suffix}")));
    let log = file("log")?;
    let small = batch(0, 0, 1, VALUE_BYTES).len() as u64;
    let first = SEGMENT_BYTES - small * SMALL_BATCHES as u64;
    // The batch length counts the bytes after the length field.
    let mut hole = batch(base, epoch + base, 1, 0);
    hole[8..12].copy_from_slice(&(first as u32 - 12).to_be_bytes());
    log.write_all_at(&hole, 0)?;
    let (mut position, mut since) = (first, first);
    let (mut offsets, mut times) = (Vec::new(), Vec::new());
    for offset in base + 1..base + OFFSETS {
        let batch = batch(offset, epoch + offset, 1, VALUE_BYTES);
        log.write_all_at(&batch, position)?;
        let relative = (offset - base) as u32;
        let last = offset + 1 == base + OFFSETS;
        if since > INDEX_INTERVAL {
            offsets.extend([relative, position as u32].map(u32::to_be_bytes).concat());
            since = 0;
        }
        if since == 0 || last {
            times.extend((epoch + offset).to_be_bytes());
            times.extend(relative.to_be_bytes());
        }
        since += batch.len() as u64;
        position += batch.len() as u64;
    }
    file("index")?.write_all(&offsets)?;
    file("timeindex")?.write_all(&times)
}

/// Returns the median latency in milliseconds of four operations: fetching the latest record,
/// fetching a random record, looking up a random timestamp, and appending.
pub(super) fn operations(address: &str) -> Result<Vec<(&'static str, f64)>, Failure> {
    let failed =
        |error: io::Error| Failure::Start("operations on a stored partition".into(), error);
    let mut client = Client::connect(address).map_err(failed)?;
    let (end, newest) = client.ends().map_err(failed)?;
    // Pick offsets in the second half of a segment. A lookup near the start would read the sparse
    // batch.
    let random_offset = |iteration: i64| {
        let segment = iteration
            .wrapping_mul(0x5851_f42d_4c95_7f2d)
            .rem_euclid(end / OFFSETS);
        segment * OFFSETS + OFFSETS / 2 + iteration % (OFFSETS / 2)
    };
    let mut measure =
        |name, operation: &dyn Fn(&mut Client, i64) -> io::Result<()>| -> io::Result<_> {
            let mut latencies = Vec::new();
            // The first pass is a warm-up. It opens files, and a larger partition has more of them.
            for iteration in (0..ITERATIONS).chain(0..ITERATIONS) {
                let start_time = Instant::now();
                operation(&mut client, iteration)?;
                latencies.push(start_time.elapsed().as_secs_f64() * 1e3);
            }
            let mut latencies = latencies.split_off(ITERATIONS as usize);
            latencies.sort_by(f64::total_cmp);
            Ok((name, quantile(&latencies, 0.5)))
        };
    let medians: io::Result<_> = (|| {
        Ok(vec![
            measure("newest", &|client, _| client.fetch(end - 1))?,
            measure("old", &|client, iteration| {
                client.fetch(random_offset(iteration))
            })?,
            measure("by time", &|client, iteration| {
                let expected = random_offset(iteration);
                let found = client.offset_of(newest - (end - 1 - expected))?;
                expect(
                    found == expected,
                    "timestamp lookup returned the wrong offset",
                )
            })?,
            measure("append", &|client, _| client.append())?,
        ])
    })();
    medians.map_err(failed)
}

/// The partition's high watermark.
pub(super) fn end_offset(address: &str) -> io::Result<i64> {
    Client::connect(address)?.offset_of(-1)
}

/// Fetches the last record of each of the first `segments` segments, and checks its offset.
pub(super) fn fetch_from_each(address: &str, segments: u32) -> io::Result<()> {
    let mut client = Client::connect(address)?;
    (1..=i64::from(segments)).try_for_each(|count| client.fetch(count * OFFSETS - 1))
}

fn expect(condition: bool, message: &str) -> io::Result<()> {
    condition
        .then_some(())
        .ok_or_else(|| io::Error::other(message.to_owned()))
}

/// A minimal client for partition 0, using non-flexible protocol versions.
struct Client(TcpStream);

impl Client {
    fn connect(address: &str) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        Ok(Self(stream))
    }

    /// Sends a request. `before` holds the fields before the topic array, and `partition` the
    /// fields after the partition index. Returns the response bytes after the partition index.
    fn request(
        &mut self,
        api: [u8; 4],
        before: &[u8],
        partition: &[u8],
        skip: usize,
    ) -> io::Result<Vec<u8>> {
        let topic = [&(TOPIC.len() as u16).to_be_bytes()[..], TOPIC.as_bytes()].concat();
        // Correlation ID 1, null client ID, and one topic with partition 0.
        let one = 1_u32.to_be_bytes();
        let parts = [
            &api[..],
            &one,
            &[0xff; 2],
            before,
            &one,
            &topic,
            &one,
            &[0; 4],
            partition,
        ];
        let request = parts.concat();
        self.0.write_all(&(request.len() as u32).to_be_bytes())?;
        self.0.write_all(&request)?;
        let mut len = [0; 4];
        self.0.read_exact(&mut len)?;
        let mut response = vec![0; u32::from_be_bytes(len) as usize];
        self.0.read_exact(&mut response)?;
        let response = response.split_off((skip + 12 + topic.len() + 4).min(response.len()));
        expect(
            response.starts_with(&[0, 0]),
            "the broker returned an error",
        )?;
        Ok(response)
    }

    /// Sends ListOffsets v1. Returns the timestamp and offset.
    fn list(&mut self, time: i64) -> io::Result<(i64, i64)> {
        let response = self.request([0, 2, 0, 1], &[0xff; 4], &time.to_be_bytes(), 0)?;
        Ok((number(&response, 2)?, number(&response, 10)?))
    }

    fn offset_of(&mut self, time: i64) -> io::Result<i64> {
        Ok(self.list(time)?.1)
    }

    /// Returns the log end offset and the timestamp of the last record.
    fn ends(&mut self) -> io::Result<(i64, i64)> {
        let end = self.list(-1)?.1;
        let response = self.fetch_raw(end - 1)?;
        // Skip the error code, high watermark, last stable offset, aborted transactions and length.
        // Then read the max timestamp from the batch header.
        Ok((end, number(&response, 26 + 35)?))
    }

    /// Sends Fetch v4 for one batch.
    fn fetch_raw(&mut self, offset: i64) -> io::Result<Vec<u8>> {
        let limits = [0_u32, 1, 1].map(u32::to_be_bytes).concat();
        let before = [&[0xff; 4][..], &limits, &[0]].concat();
        let partition = [&offset.to_be_bytes()[..], &1_u32.to_be_bytes()].concat();
        self.request([0, 1, 0, 4], &before, &partition, 4)
    }

    fn fetch(&mut self, offset: i64) -> io::Result<()> {
        let response = self.fetch_raw(offset)?;
        expect(
            number(&response, 26)? == offset,
            "fetch returned the wrong batch",
        )
    }

    /// Sends Produce v3 with acks=1.
    fn append(&mut self) -> io::Result<()> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let batch = batch(0, now.map_or(0, |now| now.as_millis() as i64), 1, 100);
        let records = [&(batch.len() as u32).to_be_bytes()[..], &batch].concat();
        let before = [&[0xff; 2][..], &[0, 1], &10_000_u32.to_be_bytes()].concat();
        self.request([0, 0, 0, 3], &before, &records, 0).map(drop)
    }
}

fn number(bytes: &[u8], at: usize) -> io::Result<i64> {
    let number = bytes.get(at..).and_then(<[u8]>::first_chunk);
    let number = number.copied().map(i64::from_be_bytes);
    number.ok_or_else(|| io::Error::other("truncated response"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_has_the_configured_length_and_its_index_points_at_batches() {
        let dir = std::env::temp_dir().join(format!("ottla-stored-{}", std::process::id()));
        fs::create_dir_all(&dir).expect("a directory");
        segment(&dir, 512, 1_000_000).expect("the segment is written");
        let read = |suffix| fs::read(dir.join(format!("{:020}.{suffix}", 512)));
        let offsets = read("index").expect("it exists");
        let log = File::open(dir.join(format!("{:020}.log", 512))).expect("it exists");
        assert_eq!(
            log.metadata().expect("metadata is readable").len(),
            SEGMENT_BYTES
        );
        for entry in offsets.chunks(8) {
            let [relative, position] =
                [0, 4].map(|at| u32::from_be_bytes(*entry[at..].first_chunk().expect("a number")));
            let mut offset = [0; 8];
            log.read_exact_at(&mut offset, position.into())
                .expect("the position is in the file");
            assert_eq!(i64::from_be_bytes(offset), 512 + i64::from(relative));
        }
        assert!(offsets.len() > 300);
        fs::remove_dir_all(&dir).expect("it exists");
    }
}
