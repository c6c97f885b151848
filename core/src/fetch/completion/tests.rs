use alloc::{vec, vec::Vec};

use proptest::prelude::*;

use super::{CompletionReason::*, *};

const RECORD_BYTES: usize = 10;
const SEGMENT_RECORDS: i64 = 4;
const MAX_WAIT_MS: u64 = 500;

fn at(ms: u64) -> Instant {
    Instant(0).after(Duration::from_millis(ms))
}

fn limits(min_bytes: usize) -> FetchLimits {
    FetchLimits {
        min_bytes,
        max_bytes: 1000,
        max_wait: Duration::from_millis(MAX_WAIT_MS),
    }
}

fn delayed(limits: FetchLimits, partitions: usize) -> DelayedFetch {
    match DelayedFetch::start(at(0), limits, partitions, false) {
        FetchStart::Delay(fetch) => fetch,
        other => panic!("{other:?}"),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fetcher {
    Consumer,
    ConsumerOfFollower,
    Follower { high_watermark: i64 },
}

/// A log of equal records and equal segments, and a fetcher's position in it.
#[derive(Clone, Copy, Debug)]
struct Model {
    fetcher: Fetcher,
    fetch_offset: i64,
    high_watermark: i64,
    log_end: i64,
    has_error: bool,
}

impl Model {
    fn new(fetcher: Fetcher, fetch_offset: i64, high_watermark: i64, log_end: i64) -> Self {
        Self {
            fetcher,
            fetch_offset,
            high_watermark,
            log_end,
            has_error: false,
        }
    }

    fn visible_end(&self) -> i64 {
        match self.fetcher {
            Fetcher::Follower { .. } => self.log_end,
            _ => self.high_watermark,
        }
    }

    fn bytes_below(&self, end: i64) -> usize {
        usize::try_from(end - self.fetch_offset).unwrap_or(0) * RECORD_BYTES
    }

    fn segment_end(&self) -> i64 {
        (self.fetch_offset / SEGMENT_RECORDS + 1) * SEGMENT_RECORDS
    }

    fn is_sealed(&self) -> bool {
        self.log_end > self.segment_end()
    }

    fn status(&self) -> Option<PartitionStatus> {
        let (isolation, fetcher_high_watermark) = match self.fetcher {
            Fetcher::Follower { high_watermark } => (Isolation::LogEnd, high_watermark),
            _ => (Isolation::ReadUncommitted, i64::MAX),
        };
        let bytes = self.bytes_below(self.visible_end().min(self.segment_end()));
        (!self.has_error).then_some(PartitionStatus {
            fetch_offset: self.fetch_offset,
            fetcher_high_watermark,
            isolation,
            is_served_by_follower: self.fetcher == Fetcher::ConsumerOfFollower,
            offsets: Offsets {
                high_watermark: self.high_watermark,
                log_end: self.log_end,
                ..Offsets::default()
            },
            visible_end: self.visible_end(),
            is_diverging: false,
            record_bytes: (bytes > 0).then_some(bytes),
        })
    }

    fn wakes(&self, wakeup: &Wakeup) -> bool {
        let end = match wakeup.isolation {
            Isolation::LogEnd => self.log_end,
            Isolation::Settled => self.high_watermark,
            // Only a leader completes a wait at a consumer's isolation level.
            _ if self.fetcher == Fetcher::ConsumerOfFollower => return false,
            _ => self.high_watermark,
        };
        self.has_error || end > wakeup.beyond
    }

    /// Whether the follower stores a record that is committed without its knowledge.
    fn follower_misses_a_commit(&self) -> bool {
        let Fetcher::Follower { high_watermark } = self.fetcher else {
            return false;
        };
        (0..self.fetch_offset).any(|offset| (high_watermark..self.high_watermark).contains(&offset))
    }
}

fn try_complete(fetch: &DelayedFetch, now: Instant, logs: &[Model]) -> Completion {
    fetch.try_complete(now, logs.iter().map(Model::status), |index| {
        logs[index].is_sealed()
    })
}

fn reason(limits: FetchLimits, logs: &[Model]) -> Option<CompletionReason> {
    match try_complete(&delayed(limits, logs.len()), at(0), logs) {
        Completion::Complete(reason) => Some(reason),
        Completion::Wait(_) => None,
    }
}

#[test]
fn fetch_without_min_bytes_or_max_wait_polls() {
    let no_wait = FetchLimits {
        max_wait: Duration::ZERO,
        ..limits(1)
    };
    for limits in [limits(0), no_wait] {
        assert_eq!(
            DelayedFetch::start(at(0), limits, 1, true),
            FetchStart::Poll
        );
    }
}

#[test]
fn empty_or_redirected_fetch_does_not_wait() {
    for (partitions, is_redirected) in [(0, false), (2, true)] {
        let start = DelayedFetch::start(at(0), limits(1), partitions, is_redirected);
        assert_eq!(start, FetchStart::Complete);
    }
}

#[test]
fn min_bytes_counts_the_visible_records_of_all_partitions() {
    let logs = [Model::new(Fetcher::Consumer, 0, 1, 3); 2];
    assert_eq!(reason(limits(20), &logs), Some(MinBytes));
    assert_eq!(reason(limits(21), &logs), None);
}

#[test]
fn fetch_waits_for_at_most_max_bytes_and_at_least_one_record() {
    let limits = |max_bytes| FetchLimits {
        max_bytes,
        ..limits(100)
    };
    let log = |end| [Model::new(Fetcher::Consumer, 0, end, end)];
    assert_eq!(reason(limits(10), &log(1)), Some(MinBytes));
    assert_eq!(reason(limits(0), &log(0)), None);
}

#[test]
fn sealed_segment_completes_a_fetch_only_if_it_has_visible_records() {
    let log = |high_watermark| [Model::new(Fetcher::Consumer, 3, high_watermark, 5)];
    assert_eq!(reason(limits(100), &log(4)), Some(SealedSegment));
    assert_eq!(reason(limits(100), &log(3)), None);
}

#[test]
fn follower_gets_only_a_high_watermark_that_it_can_use() {
    let log = |high_watermark| [Model::new(Fetcher::Follower { high_watermark }, 2, 3, 3)];
    assert_eq!(reason(limits(100), &log(1)), Some(HighWatermark));
    assert_eq!(reason(limits(100), &log(2)), None);
}

#[test]
fn error_or_divergence_completes_a_fetch() {
    let idle = Model::new(Fetcher::Consumer, 0, 0, 0).status();
    let diverging = idle.map(|idle| PartitionStatus {
        is_diverging: true,
        ..idle
    });
    for (status, reason) in [(None, Error), (diverging, Diverged)] {
        let statuses = [idle, status].into_iter();
        let completion = delayed(limits(1), 2).try_complete(at(0), statuses, |_| false);
        assert_eq!(completion, Completion::Complete(reason));
    }
}

#[test]
fn fetch_expires_at_its_deadline() {
    let fetch = delayed(limits(1), 1);
    let logs = [Model::new(Fetcher::Consumer, 0, 0, 0)];
    assert_eq!(fetch.deadline(), at(MAX_WAIT_MS));
    let wakeup = Wakeup {
        index: 0,
        beyond: 0,
        isolation: Isolation::ReadUncommitted,
    };
    assert_eq!(
        try_complete(&fetch, at(MAX_WAIT_MS - 1), &logs),
        Completion::Wait(vec![wakeup])
    );
    assert_eq!(
        try_complete(&fetch, at(MAX_WAIT_MS), &logs),
        Completion::Complete(Expired)
    );
}

#[test]
fn completed_fetch_inspects_no_further_partition_or_segment() {
    let log = Model::new(Fetcher::Consumer, 0, 1, 1);
    let statuses = (0..2).map(|index| {
        assert_eq!(index, 0);
        log.status()
    });
    let completion = delayed(limits(1), 2).try_complete(at(0), statuses, |_| unreachable!());
    assert_eq!(completion, Completion::Complete(MinBytes));
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Append,
    Commit,
    Fail,
    Sleep(u64),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        12 => Just(Event::Append),
        12 => Just(Event::Commit),
        1 => Just(Event::Fail),
        4 => (1..200_u64).prop_map(Event::Sleep),
    ]
}

/// A log whose fetcher is close to the end, so that most fetches wait.
fn log() -> impl Strategy<Value = Model> {
    (0..3, 2..10_i64, 0..3_i64, 0..2_i64, 0..4_i64).prop_map(
        |(kind, end, uncommitted, lag, known)| {
            let committed = end - uncommitted;
            let (fetcher, position) = match kind {
                0 => (Fetcher::Consumer, committed),
                1 => (Fetcher::ConsumerOfFollower, committed),
                _ => {
                    let high_watermark = [committed, committed, (committed - 1).max(0), i64::MAX];
                    let high_watermark = high_watermark[usize::try_from(known).unwrap()];
                    (Fetcher::Follower { high_watermark }, end)
                }
            };
            Model::new(fetcher, (position - lag).max(0), committed, end)
        },
    )
}

proptest! {
    /// The driver tries to complete the fetch only after a wake-up or at the deadline. The fetch
    /// still never waits once its response is due. It completes earlier only to return the rest of
    /// a sealed segment.
    #[test]
    fn fetch_completes_when_its_response_is_due_and_misses_no_wakeup(
        mut logs in proptest::collection::vec(log(), 1..4),
        min_bytes in 1..80_usize,
        events in proptest::collection::vec((event(), any::<prop::sample::Index>()), 0..40),
    ) {
        let fetch = delayed(limits(min_bytes), logs.len());
        let (mut now_ms, mut events) = (0, events.into_iter());
        let mut completion = try_complete(&fetch, at(0), &logs);
        loop {
            let visible: Vec<_> = logs.iter().map(|log| log.bytes_below(log.visible_end())).collect();
            let is_due = now_ms >= MAX_WAIT_MS
                || visible.iter().sum::<usize>() >= min_bytes
                || logs.iter().any(|log| log.has_error || log.follower_misses_a_commit());
            let Completion::Wait(wakeups) = &completion else {
                let mut logs = logs.iter().zip(visible);
                prop_assert!(is_due || logs.any(|(log, bytes)| log.is_sealed() && bytes > 0));
                break;
            };
            let is_woken = |logs: &[Model]| wakeups.iter().any(|it| logs[it.index].wakes(it));
            prop_assert!(!is_due, "the fetch waits although its response is due");
            prop_assert!(!is_woken(&logs), "the driver would spin");
            let Some((event, index)) = events.next() else { break };
            let log = index.get_mut(&mut logs);
            match event {
                Event::Append => log.log_end += 1,
                Event::Commit => log.high_watermark = log.log_end.min(log.high_watermark + 1),
                Event::Fail => log.has_error = true,
                Event::Sleep(ms) => now_ms += ms,
            }
            if is_woken(&logs) || at(now_ms) >= fetch.deadline() {
                completion = try_complete(&fetch, at(now_ms), &logs);
            }
        }
    }
}
