//! The requests that wait on a partition. One leaves its queue only with a reply, unless it is
//! cancelled or resumed.

use alloc::{
    collections::{BTreeMap, VecDeque},
    vec::Vec,
};

use super::{
    Acks, Answer, AppendError, AppendOptions, Appended, Isolation, Output, QueryError, Ticket,
    append::Records,
};
use crate::replication::Replication;

type Parked = (Ticket, Records, AppendOptions);

#[derive(Debug, Default)]
pub(super) struct Waiters {
    /// acks=1 appends waiting for their write, ordered by last offset.
    writes: VecDeque<(Ticket, Appended)>,
    /// acks=all appends waiting for the high watermark, ordered by last offset.
    commits: VecDeque<(Ticket, Appended)>,
    /// Appends queued by `unwritten_bytes_max`.
    parked: VecDeque<Parked>,
    reads: BTreeMap<Ticket, (i64, Isolation)>,
    /// `DeleteRecords` requests waiting for followers to reach the given log start offset.
    deletions: Vec<(i64, Ticket)>,
}

impl Waiters {
    fn appends(&mut self, acks: Acks) -> &mut VecDeque<(Ticket, Appended)> {
        match acks {
            Acks::All => &mut self.commits,
            Acks::None | Acks::Leader => &mut self.writes,
        }
    }

    /// Whether an acks=1 append waits for its write.
    pub(super) fn awaits_write(&self) -> bool {
        !self.writes.is_empty()
    }

    /// Offsets normally increase, but a duplicate has those of the original.
    pub(super) fn add_append(&mut self, acks: Acks, from: Ticket, appended: Appended) {
        let waiting = self.appends(acks);
        let at = waiting.partition_point(|it| it.1.last_offset <= appended.last_offset);
        waiting.insert(at, (from, appended));
    }

    /// Acknowledges the appends with `acks` whose records are all below `end`.
    #[inline]
    pub(super) fn acknowledge(&mut self, acks: Acks, end: i64, out: &mut Vec<Output>) {
        let waiting = self.appends(acks);
        while let Some((to, appended)) = waiting.pop_front_if(|it| it.1.last_offset < end) {
            out.push(Answer::Appended(Ok(appended)).to(to));
        }
    }

    /// Fails the appends that have a record from offset `from` on, and all parked ones.
    pub(super) fn fail_appends(&mut self, from: i64, error: AppendError, out: &mut Vec<Output>) {
        let fail = |to| Answer::Appended(Err(error)).to(to);
        for waiting in [&mut self.writes, &mut self.commits] {
            let kept = waiting.partition_point(|it| it.1.last_offset < from);
            out.extend(waiting.drain(kept..).map(|it| fail(it.0)));
        }
        out.extend(self.parked.drain(..).map(|it| fail(it.0)));
    }

    pub(super) fn uncommitted_appends(&self) -> usize {
        self.commits.len()
    }

    /// Whether a producer or a consumer waits for the high watermark.
    pub(super) fn awaits_high_watermark(&self) -> bool {
        !self.commits.is_empty() || self.reads.values().any(|it| it.1.needs_leader())
    }

    pub(super) fn park(&mut self, append: Parked) {
        self.parked.push_back(append);
    }

    /// Takes the oldest parked append, if it has at most `capacity` bytes.
    pub(super) fn unpark(&mut self, capacity: Option<usize>) -> Option<Parked> {
        self.parked.pop_front_if(|it| Some(it.1.len()) <= capacity)
    }

    pub(super) fn has_parked(&self) -> bool {
        !self.parked.is_empty()
    }

    pub(super) fn add_read(&mut self, from: Ticket, beyond: i64, isolation: Isolation) {
        self.reads.insert(from, (beyond, isolation));
    }

    pub(super) fn cancel_read(&mut self, ticket: Ticket) {
        self.reads.remove(&ticket);
    }

    pub(super) fn free_buffers(&mut self) {
        self.writes.shrink_to_fit();
        self.commits.shrink_to_fit();
        if self.reads.is_empty() {
            // An emptied map keeps its root node.
            self.reads = BTreeMap::new();
        }
    }

    pub(super) fn has_reads(&self) -> bool {
        !self.reads.is_empty()
    }

    /// Completes the reads that wait below the end offset of their isolation level.
    pub(super) fn wake_reads(&mut self, end: impl Fn(Isolation) -> i64, out: &mut Vec<Output>) {
        self.reads.retain(|&to, &mut (beyond, isolation)| {
            let is_ready = end(isolation) > beyond;
            if is_ready {
                out.push(Answer::Ready(Ok(())).to(to));
            }
            !is_ready
        });
    }

    pub(super) fn add_deletion(&mut self, from: Ticket, log_start: i64) {
        self.deletions.push((log_start, from));
    }

    /// Completes each `DeleteRecords` request once no replica that could become leader has the
    /// records.
    pub(super) fn complete_deletions(&mut self, replication: &Replication, out: &mut Vec<Output>) {
        let completed = self
            .deletions
            .extract_if(.., |(start, _)| replication.all_start_at(*start));
        out.extend(completed.map(|(start, to)| Answer::RecordsDeleted(Ok(start)).to(to)));
    }

    /// Fails all reads and `DeleteRecords` requests.
    pub(super) fn fail_queries(&mut self, error: QueryError, out: &mut Vec<Output>) {
        let reads = core::mem::take(&mut self.reads).into_keys();
        out.extend(reads.map(|to| Answer::Ready(Err(error)).to(to)));
        let deletions = self.deletions.drain(..);
        out.extend(deletions.map(|(_, to)| Answer::RecordsDeleted(Err(error)).to(to)));
    }

    /// No append waits for something that has happened.
    pub(super) fn assert_invariants(
        &self,
        written_end: i64,
        high_watermark: i64,
        unwritten_bytes: usize,
    ) {
        for (waiting, end) in [(&self.writes, written_end), (&self.commits, high_watermark)] {
            let overdue = waiting.front().filter(|it| it.1.last_offset < end);
            assert!(overdue.is_none(), "{overdue:?} still waits at offset {end}");
        }
        assert!(
            self.parked.is_empty() || unwritten_bytes > 0,
            "no write will resume the parked appends"
        );
    }

    pub(super) fn assert_empty(&self) {
        let appends = self.writes.len() + self.commits.len() + self.parked.len();
        let counts = [appends, self.reads.len(), self.deletions.len()];
        assert_eq!(counts, [0; 3], "pending appends, reads and deletions");
    }
}
