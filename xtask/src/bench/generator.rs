//! A load generator that sends prebuilt batches and discards fetched bytes. It needs far less CPU
//! time than a client library, so the broker is the bottleneck.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Write as _},
    sync::mpsc,
    thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use super::{
    latencies::Latencies,
    protocol::{Connection, batch, produce_request},
};

/// The default of `max.in.flight.requests.per.connection`.
const IN_FLIGHT_MAX: usize = 5;
/// The record bytes in a request at full rate: just below the default of `max.request.size`.
const REQUEST_BYTES: usize = 960_000;
/// How long paced records wait for others, like `linger.ms=1`.
const LINGER: Duration = Duration::from_millis(1);
/// The most paced records of one partition in a request.
const PACED_BATCH_RECORDS_MAX: usize = 64;
/// One connection's response is sent while the other's is prepared.
const FETCH_CONNECTIONS: usize = 2;
/// How long a new topic's leaders may take to accept records.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// A topic whose partitions all accept records.
pub(super) struct Generator {
    topic: &'static str,
    leaders: BTreeMap<String, Vec<i32>>,
    partitions: usize,
    record_bytes: usize,
}

/// Runs `work` for each item on a thread of its own.
fn in_parallel<T: Send, R: Send>(
    items: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> io::Result<R> + Sync,
) -> io::Result<Vec<R>> {
    thread::scope(|scope| {
        let items = items.into_iter();
        let threads: Vec<_> = items.map(|item| scope.spawn(|| work(item))).collect();
        let panicked = |_| io::Error::other("a generator thread panicked");
        let threads = threads.into_iter();
        threads.map(|it| it.join().map_err(panicked)?).collect()
    })
}

impl Generator {
    /// Writes a record to each partition, and retries until all of them have a leader.
    pub(super) fn connect(
        address: &str,
        topic: &'static str,
        record_bytes: usize,
    ) -> io::Result<Self> {
        let start = Instant::now();
        let attempt = || {
            let leaders = Connection::open(address, topic)?.leaders()?;
            let generator = Self {
                partitions: leaders.values().map(Vec::len).sum(),
                topic,
                leaders,
                record_bytes,
            };
            generator.write_batches(1, |requests| requests < 1)?;
            Ok(generator)
        };
        loop {
            match attempt() {
                Err(_) if start.elapsed() < READY_TIMEOUT => thread::sleep(LINGER * 100),
                result => return result,
            }
        }
    }

    fn batch(&self, records: usize) -> Vec<u8> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now = now.map_or(0, |now| now.as_millis() as i64);
        batch(0, now, records, self.record_bytes)
    }

    /// The records of each partition in a request at full rate.
    fn records_per_batch(&self) -> usize {
        // A record has about ten bytes of framing.
        (REQUEST_BYTES / self.partitions / (self.record_bytes + 10)).max(1)
    }

    /// Produces at full rate for `time`. Returns the number of records and the time taken.
    pub(super) fn write_for(&self, time: Duration) -> io::Result<(u64, Duration)> {
        let start = std::sync::OnceLock::new();
        let goes_on = |_| start.get_or_init(Instant::now).elapsed() < time;
        let records = self.write_batches(self.records_per_batch(), goes_on)?;
        Ok((records, start.get().map_or(time, Instant::elapsed)))
    }

    /// Produces about `bytes` of records.
    pub(super) fn fill(&self, bytes: usize) -> io::Result<u64> {
        let goes_on = |requests| requests * REQUEST_BYTES < bytes;
        self.write_batches(self.records_per_batch(), goes_on)
    }

    /// Sends each leader a batch for each of its partitions, while `goes_on` accepts the number of
    /// requests that the leader has got. Returns the number of acknowledged records.
    fn write_batches(
        &self,
        records: usize,
        goes_on: impl Fn(usize) -> bool + Sync,
    ) -> io::Result<u64> {
        let batch = self.batch(records);
        let written = in_parallel(&self.leaders, |(address, partitions)| {
            let batches: Vec<_> = partitions.iter().map(|it| (*it, &batch[..])).collect();
            let request = produce_request(self.topic, &batches);
            let (mut connection, mut sent) = (Connection::open(address, self.topic)?, 0);
            while goes_on(sent) {
                if sent >= IN_FLIGHT_MAX {
                    connection.receive_acknowledgement()?;
                }
                connection.send(&request)?;
                sent += 1;
            }
            for _ in 0..sent.min(IN_FLIGHT_MAX) {
                connection.receive_acknowledgement()?;
            }
            Ok((sent * partitions.len() * records) as u64)
        });
        Ok(written?.iter().sum())
    }

    /// Reads the topic of a single broker over and over for `time`. Returns the number of records
    /// and the time taken.
    pub(super) fn read_for(&self, time: Duration) -> io::Result<(u64, Duration)> {
        let start = Instant::now();
        let addresses = self.leaders.keys().cycle().take(FETCH_CONNECTIONS);
        let read = in_parallel(addresses, |address| {
            let mut connection = Connection::open(address, self.topic)?;
            let (mut offsets, mut records) = (vec![0; self.partitions], 0);
            while start.elapsed() < time {
                records += connection.fetch(&mut offsets)?;
            }
            Ok(records)
        });
        Ok((read?.iter().sum(), start.elapsed()))
    }

    /// Reads the `stored` records of a single broker's topic once. Returns records per second.
    pub(super) fn read_once(&self, stored: u64) -> io::Result<f64> {
        let address = self.leaders.keys().next().ok_or(io::ErrorKind::NotFound)?;
        let (mut connection, start) = (Connection::open(address, self.topic)?, Instant::now());
        let (mut offsets, mut records) = (vec![0; self.partitions], 0);
        while records < stored {
            records += connection.fetch(&mut offsets)?;
        }
        Ok(records as f64 / start.elapsed().as_secs_f64())
    }

    /// Produces `rate` records a second, each to a random partition, while `goes_on` accepts the
    /// time at which the next one is due.
    pub(super) fn write_paced(
        &self,
        rate: u32,
        goes_on: impl Fn(Duration) -> bool + Sync,
    ) -> io::Result<Latencies> {
        let sizes = 1..=PACED_BATCH_RECORDS_MAX;
        let batches: Vec<_> = sizes.map(|records| self.batch(records)).collect();
        let start = Instant::now() + LINGER * 50;
        let latencies = in_parallel(&self.leaders, |(address, partitions)| {
            let records = (0..).map(|number| (number, Duration::from_secs(1) * number / rate));
            let records = records
                .take_while(|it| goes_on(it.1))
                .filter_map(|(number, due)| {
                    let hash = u64::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
                    let hash = (hash ^ hash >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 33;
                    let partition = (hash % self.partitions as u64) as i32;
                    partitions
                        .contains(&partition)
                        .then_some((start + due, partition))
                });
            pace(Connection::open(address, self.topic)?, records, &batches)
        });
        let records = latencies?.into_iter().flatten();
        Ok(records
            .map(|(due, latency)| (due - start, latency))
            .collect())
    }
}

/// One round of another program's load on the file system: writes `mib` MiB, syncs, and pauses.
pub(super) fn write_burst(file: &mut File, mib: usize, pause: Duration) -> io::Result<()> {
    let piece = vec![1; 1 << 20];
    (0..mib).try_for_each(|_| file.write_all(&piece))?;
    file.sync_data().map(|()| thread::sleep(pause))
}

/// Sends each record when it is due, or as soon after as a request may be sent. `batches[n]` has
/// `n + 1` records. Returns when each was due, and the time from then to its acknowledgement.
fn pace(
    mut connection: Connection,
    records: impl Iterator<Item = (Instant, i32)>,
    batches: &[Vec<u8>],
) -> io::Result<Vec<(Instant, Duration)>> {
    let mut reader = connection.try_clone()?;
    let (sent, in_flight) = mpsc::channel::<Vec<Instant>>();
    let (release, permits) = mpsc::channel();
    (0..IN_FLIGHT_MAX).for_each(|_| _ = release.send(()));
    let receiving = thread::spawn(move || {
        let mut latencies = Vec::new();
        for due in in_flight {
            reader.receive_acknowledgement()?;
            let now = Instant::now();
            latencies.extend(due.iter().map(|due| (*due, now - *due)));
            let _ = release.send(());
        }
        Ok(latencies)
    });
    let mut records = records.peekable();
    // There is no permit once the receiving thread has failed.
    while let (Some(&(first, _)), Ok(())) = (records.peek(), permits.recv()) {
        thread::sleep((first + LINGER).saturating_duration_since(Instant::now()));
        let (now, mut counts, mut due) = (Instant::now(), BTreeMap::new(), Vec::new());
        while let Some((at, partition)) = records
            .next_if(|(at, partition)| *at <= now && counts.get(partition) < Some(&batches.len()))
        {
            *counts.entry(partition).or_insert(0) += 1;
            due.push(at);
        }
        let counts = counts.into_iter();
        let request: Vec<_> = counts.map(|(it, n)| (it, &batches[n - 1][..])).collect();
        connection.send(&produce_request(connection.topic, &request))?;
        let _ = sent.send(due);
    }
    drop(sent);
    let panicked = |_| io::Error::other("the receiving thread panicked");
    receiving.join().map_err(panicked)?
}
