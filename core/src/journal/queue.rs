//! Decides when each effect of a partition starts, and when the partition releases the journal.
//!
//! Effects start in order, and one change runs at a time. A sync starts when all earlier changes
//! are done, and overlaps later writes: this is the group commit. Any other change waits for the
//! syncs, because a segment that exists before its predecessor is durable leaves a gap in a crash.
//!
//! | no change runs, and the next effect is | syncs run or wait | the partition has a token | result |
//! |---|---|---|---|
//! | `Sync`, `SyncDir` | any | any | it joins the waiting syncs |
//! | `Write` | any | any | it starts, with the writes that follow |
//! | any other | yes | any | it waits |
//! | `Replace`, which changes no segment | no | any | it starts |
//! | any other | no | yes | a release starts |
//! | any other | no | no | it starts |
//!
//! A release and a [`Job`] count as syncs, and a job starts before the waiting ones. Syncs of
//! appends overlap a [background](SyncWork::is_background) job, so that no producer waits for that.

use alloc::{collections::VecDeque, vec::Vec};

use bytes::Bytes;

use super::{Job, Release};
use crate::log::{Effect, FileName};

/// The maximum bytes in one vectored write. This fills a device's queue; more would only make the
/// first append wait for the last.
const GATHERED_BYTES_MAX: usize = 4 << 20;

/// The maximum buffers in one vectored write: the kernel accepts 1024 per call.
const GATHERED_PIECES_MAX: usize = 1024;

/// A change of the files. Its id is that of its last effect.
#[derive(Debug)]
pub enum Change<Id> {
    /// Perform these writes in order.
    Writes(Id, Vec<WriteRun>),
    /// Perform this effect.
    Other(Id, Effect),
}

/// Contiguous writes to one file.
#[derive(Debug)]
pub struct WriteRun {
    /// The file to write.
    pub file: FileName,
    /// The position of the first piece.
    pub at: u64,
    /// The position after the last piece.
    pub end: u64,
    /// The data.
    pub pieces: Vec<Bytes>,
}

/// Work that may overlap writes.
#[derive(Debug)]
pub enum SyncWork<Id> {
    /// The syncs up to this effect.
    Syncs(Id, Syncs),
    /// Work for the journal.
    Job(Job),
    /// Perform the [steps](Release::steps) of a release.
    Release,
}

impl<Id> SyncWork<Id> {
    /// Whether this only moves appends that the journal has to their segment.
    #[must_use]
    pub fn is_background(&self) -> bool {
        matches!(self, Self::Job(Job::Flush(_) | Job::WriteTail))
    }
}

/// Syncs that run together.
#[derive(Debug, Default)]
pub struct Syncs {
    files: Vec<FileName>,
    has_directory: bool,
}

/// One step of [`Syncs`].
#[derive(Clone, Copy, Debug)]
pub enum SyncStep {
    /// Make the writes to this segment durable, in the journal if possible.
    Appends(i64),
    /// Sync this segment's own file.
    Segment(i64),
    /// Sync a file that is no segment.
    File(FileName),
    /// Release the journal, which syncs the directory. Without a token, only do the latter.
    Directory,
}

impl Syncs {
    /// Each file once, then the directory. A log's last effect is a directory sync, so a closed log
    /// is independent of the journal.
    pub fn steps(self) -> impl Iterator<Item = SyncStep> {
        let releases = self.has_directory;
        let files = self.files.into_iter().map(move |file| match file {
            FileName::Log(segment) if releases => SyncStep::Segment(segment),
            FileName::Log(segment) => SyncStep::Appends(segment),
            _ => SyncStep::File(file),
        });
        files.chain(releases.then_some(SyncStep::Directory))
    }
}

/// The effects of one partition that have left its output and are not complete.
#[derive(Debug)]
pub struct EffectQueue<Id> {
    is_changing: bool,
    is_syncing: bool,
    has_background: bool,
    waiting: Option<(Id, Syncs)>,
}

impl<Id: Copy> EffectQueue<Id> {
    /// A queue without effects.
    pub const IDLE: Self = Self {
        is_changing: false,
        is_syncing: false,
        has_background: false,
        waiting: None,
    };

    /// Whether nothing runs or waits.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        !self.is_changing && !self.is_syncing && !self.has_background && self.waiting.is_none()
    }

    /// Takes from `effects` what starts now. The closures are the [`Journal`](super::Journal)'s
    /// methods, so that a write during a sync does not need the journal's lock. After a background
    /// job has started, call this again for the waiting syncs.
    pub fn start(
        &mut self,
        effects: &mut VecDeque<(Id, Effect)>,
        mut begin_release: impl FnMut() -> Release,
        next_job: impl FnOnce() -> Option<Job>,
    ) -> (Option<Change<Id>>, Option<SyncWork<Id>>) {
        let mut change = None;
        while !self.is_changing
            && let Some(&(id, ref effect)) = effects.front()
        {
            match effect {
                Effect::Sync(_) | Effect::SyncDir => {
                    self.add_sync(id, effect);
                    effects.pop_front();
                }
                Effect::Write { .. } => change = Some(gather(id, effects)),
                _ if self.has_background => break,
                _ if self.is_syncing || self.waiting.is_some() => break,
                _ if needs_release(effect) && begin_release() != Release::Done => {
                    return (None, self.start_sync(|_| Some(SyncWork::Release)));
                }
                _ => change = effects.pop_front().map(|(id, it)| Change::Other(id, it)),
            }
            self.is_changing = change.is_some();
        }
        let next = |it: &mut Self| {
            let job = (!it.has_background).then(next_job).flatten();
            job.map(SyncWork::Job).or_else(|| it.next_waiting())
        };
        (change, self.start_sync(next))
    }

    /// Starts what must end before the files are paused: the waiting syncs, then a release.
    pub fn prepare_pause(
        &mut self,
        begin_release: impl FnOnce() -> Release,
    ) -> Option<SyncWork<Id>> {
        self.start_sync(|it| match it.is_idle() {
            true => (begin_release() != Release::Done).then_some(SyncWork::Release),
            false => it.next_waiting(),
        })
    }

    /// Reports the end of the [`Change`].
    pub fn on_changed(&mut self) {
        debug_assert!(self.is_changing, "no change was running");
        self.is_changing = false;
    }

    /// Reports the end of the background job.
    pub fn on_background_ended(&mut self) {
        debug_assert!(self.has_background, "no background job was running");
        self.has_background = false;
    }

    /// Reports the end of any other [`SyncWork`].
    pub fn on_synced(&mut self) {
        debug_assert!(self.is_syncing, "no sync was running");
        self.is_syncing = false;
    }

    /// Removes the syncs that have not started.
    pub fn take_waiting(&mut self) -> Option<SyncWork<Id>> {
        self.waiting.take().map(|(id, it)| SyncWork::Syncs(id, it))
    }

    /// A release waits for the background job, after whose failure it needs a replay.
    fn next_waiting(&mut self) -> Option<SyncWork<Id>> {
        let releases = self.waiting.as_ref()?.1.has_directory;
        match releases && self.has_background {
            true => None,
            false => self.take_waiting(),
        }
    }

    fn add_sync(&mut self, id: Id, effect: &Effect) {
        let (last, syncs) = self.waiting.get_or_insert_with(|| (id, Syncs::default()));
        *last = id;
        match effect {
            Effect::Sync(file) if syncs.files.contains(file) => {}
            Effect::Sync(file) => syncs.files.push(*file),
            _ => syncs.has_directory = true,
        }
    }

    fn start_sync(
        &mut self,
        next: impl FnOnce(&mut Self) -> Option<SyncWork<Id>>,
    ) -> Option<SyncWork<Id>> {
        if self.is_syncing {
            return None;
        }
        next(self).inspect(|work| match work.is_background() {
            true => self.has_background = true,
            false => self.is_syncing = true,
        })
    }
}

fn needs_release(change: &Effect) -> bool {
    !matches!(change, Effect::Replace { .. })
}

/// Takes writes from the front of the queue, and merges contiguous ones per file.
fn gather<Id: Copy>(mut last: Id, effects: &mut VecDeque<(Id, Effect)>) -> Change<Id> {
    let mut runs: Vec<WriteRun> = Vec::new();
    let (mut bytes, mut count) = (0, 0);
    while let Some((id, Effect::Write { file, at, pieces })) = effects.front_mut() {
        let size: usize = pieces.iter().map(Bytes::len).sum();
        let full = bytes + size > GATHERED_BYTES_MAX || count + pieces.len() > GATHERED_PIECES_MAX;
        if full && !runs.is_empty() {
            break;
        }
        bytes += size;
        count += pieces.len();
        last = *id;
        let pieces = core::mem::take(pieces);
        match runs.iter_mut().rev().find(|run| run.file == *file) {
            Some(run) if run.end == *at => {
                run.end += size as u64;
                run.pieces.extend(pieces);
            }
            _ => runs.push(WriteRun {
                file: *file,
                at: *at,
                end: *at + size as u64,
                pieces,
            }),
        }
        effects.pop_front();
    }
    Change::Writes(last, runs)
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use proptest::prelude::*;

    use super::*;
    use crate::journal::Token;

    fn effect(kind: u8) -> Effect {
        let (file, contents) = (FileName::Log(0), Bytes::from_static(b"a"));
        match kind {
            0 => Effect::SyncDir,
            1 => Effect::Create(FileName::Log(1)),
            2 => Effect::Truncate { file, len: 0 },
            3 => Effect::Replace {
                file: FileName::Summaries,
                contents,
            },
            4..=6 => Effect::Sync(file),
            _ => Effect::Write {
                file,
                at: kind.into(),
                pieces: vec![contents],
            },
        }
    }

    proptest! {
        #[test]
        fn effects_wait_for_earlier_ones_and_only_appends_happen_under_a_token(
            kinds in prop::collection::vec(0..10_u8, 0..40),
            schedule in prop::collection::vec(0..4_u8, 0..100),
        ) {
            let mut effects: VecDeque<_> = kinds.iter().map(|it| effect(*it)).enumerate().collect();
            let is_sync = |id: usize| matches!(kinds[id], 0 | 4..=6);
            let mut incomplete: Vec<_> = (0..kinds.len()).collect();
            let (mut queue, mut changing, mut syncing) = (EffectQueue::IDLE, None, None);
            let (mut has_token, mut is_eligible) = (true, false);
            for choice in schedule.into_iter().chain([0, 1].repeat(100)) {
                let token = Release::Token { token: Token::new(0), segment: None };
                let release = || if has_token { token } else { Release::Done };
                let job = || core::mem::take(&mut is_eligible).then_some(Job::Acquire);
                let (change, sync) = match choice {
                    3 => (None, queue.prepare_pause(release)),
                    _ => queue.start(&mut effects, release, job),
                };
                prop_assert!(choice != 3 || !queue.is_idle() || !has_token);
                if let Some(Change::Other(id, _)) = change {
                    prop_assert!(incomplete[0] == id && syncing.is_none());
                    prop_assert!(kinds[id] == 3 || !has_token);
                }
                if let Some(Change::Writes(id, _) | Change::Other(id, _)) = change {
                    prop_assert!(changing.replace(id).is_none());
                }
                if let Some(SyncWork::Syncs(id, _)) = sync {
                    prop_assert!(incomplete.iter().all(|it| *it > id || is_sync(*it)));
                }
                if let Some(sync) = sync {
                    prop_assert!(syncing.replace(sync).is_none());
                }
                if let Some(id) = changing.take_if(|_| choice == 0) {
                    incomplete.retain(|it| *it > id || is_sync(*it));
                    queue.on_changed();
                }
                match syncing.take_if(|_| choice == 1).inspect(|_| queue.on_synced()) {
                    Some(SyncWork::Syncs(id, syncs)) => {
                        let closes = incomplete.iter().any(|it| *it <= id && kinds[*it] == 0);
                        let releases = matches!(syncs.steps().last(), Some(SyncStep::Directory));
                        prop_assert_eq!(releases, closes);
                        (has_token, is_eligible) = (has_token && !closes, !has_token && !closes);
                        incomplete.retain(|it| *it > id);
                    }
                    Some(work) => has_token = matches!(work, SyncWork::Job(_)),
                    None => {}
                }
            }
            prop_assert!(incomplete.is_empty() && queue.is_idle());
        }
    }

    #[test]
    fn only_appends_and_their_syncs_overlap_a_background_job() {
        for (kind, overlaps) in [
            (0, false),
            (1, false),
            (2, false),
            (3, false),
            (4, true),
            (7, true),
        ] {
            let (mut queue, mut effects) = (EffectQueue::IDLE, VecDeque::new());
            let (release, job) = (|| Release::Done, || Some(Job::Flush(0)));
            assert!(queue.start(&mut effects, release, job).1.is_some());
            effects.push_back((0, effect(kind)));
            let (change, sync) = queue.start(&mut effects, release, job);
            assert!(!sync.as_ref().is_some_and(SyncWork::is_background));
            assert_eq!(change.is_some() || sync.is_some(), overlaps, "{kind}");
            assert!(queue.prepare_pause(release).is_none() && !queue.is_idle());
            queue.on_background_ended();
            let (change, sync) = queue.start(&mut effects, release, || None);
            assert_eq!(change.is_some() || sync.is_some(), !overlaps, "{kind}");
        }
    }
}
