//! Releases and replays, with a power loss after each of their steps.

use alloc::string::String;

use super::*;
use crate::{
    ids::TopicPartition,
    journal::{
        offline::{OfflineReplay, OfflineStep, Presence},
        recovery::{FileOp, Replayer, Step},
    },
    log::Listed,
};

/// A partition directory. A removal may take effect at once, but is certain only after a sync.
struct Directory<'a> {
    segment: Segment,
    journal: &'a Contents,
    names: Vec<String>,
    may_have_token: bool,
}

impl<'a> Directory<'a> {
    fn new(segment: &Segment, journal: &'a Contents) -> Self {
        let names = segment
            .token
            .iter()
            .flat_map(|it| [it.file_name(), it.copy_name()]);
        Self {
            segment: segment.clone(),
            journal,
            names: names.collect(),
            may_have_token: segment.token.is_some(),
        }
    }

    fn list(&self) -> Vec<Listed> {
        self.names
            .iter()
            .cloned()
            .map(|name| Listed { name, len: 0 })
            .collect()
    }

    fn perform(&mut self, step: Step) {
        let segment = &mut self.segment;
        match step {
            Step::SyncSegment(_) => segment.durable.clone_from(&segment.cached),
            Step::File(FileOp::Restore(_, writes)) => {
                for it in writes {
                    put(&mut segment.durable, it.position, &it.pieces.concat());
                }
            }
            Step::File(FileOp::Release(name, _)) => {
                self.names.retain(|it| *it != name);
                segment.token = None;
            }
            Step::File(FileOp::SyncDir) => self.may_have_token = !self.names.is_empty(),
            Step::Leave => assert!(!self.may_have_token, "a token outlasts its entries"),
        }
    }

    fn is_whole(&self) -> bool {
        let it = &self.segment;
        it.restored(self.journal)
            .starts_with(&it.cached[..it.acknowledged])
    }
}

fn after(ops: &[Op]) -> Model {
    let mut model = journaling();
    ops.iter().for_each(|op| model.apply(op));
    model
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn each_step_of_a_release_or_a_replay_keeps_acknowledged_bytes(
        ops in proptest::collection::vec(op(), 0..200),
    ) {
        let mut model = after(&ops);
        let journal = parse(&model.file);
        for (id, segment) in (0..).zip(&model.segments) {
            let files = Directory::new(segment, &journal).list();
            let replay = Replayer::new("t-0", &files, id == 0).steps(&journal, false).unwrap();
            for steps in [replay, model.journal.begin_release(id).steps().unwrap()] {
                let mut directory = Directory::new(segment, &journal);
                for step in steps {
                    directory.perform(step);
                    prop_assert!(directory.is_whole());
                }
                prop_assert!(!directory.may_have_token);
            }
        }
    }

    #[test]
    fn removed_tokens_are_reported_whenever_the_segment_needs_their_entries(
        ops in proptest::collection::vec(op(), 0..600),
    ) {
        let mut model = journaling();
        for op in &ops {
            model.journal.name_directory(0, "t-0");
            model.apply(op);
        }
        let (journal, it) = (parse(&model.file), &model.segments[0]);
        let names = ["00000000000000000000.log", RELEASED_FILE];
        let files = names.map(|name| Listed { name: name.into(), len: 2 });
        let defect = |dir, count: usize| Replayer::new(dir, &files[..count], true).defect(&journal);
        let is_whole = it.durable.starts_with(&it.cached[..it.acknowledged]);
        prop_assert!(is_whole || defect("t-0", 1) == Some(Defect::TokenRemoved));
        prop_assert_eq!((defect("t-0", 2), defect("t-1", 1)), (None, None));
    }

    #[test]
    fn offline_replay_gives_up_entries_only_if_the_loss_is_accepted(
        ops in proptest::collection::vec(op(), 0..200),
        [is_missing, accepts_loss, has_absent, lacks_ids] in any::<[bool; 4]>(),
    ) {
        let (model, name) = (after(&ops), TopicPartition::new("t", 0));
        let (journal, points) = (parse(&model.file), [(("t".into(), 0), 9)].into());
        let found = if is_missing { Contents::default() } else { parse(&model.file) };
        let mut replay = OfflineReplay::new(found, points, accepts_loss);
        let mut directory = Directory::new(&model.segments[0], &journal);
        for op in replay.restore(&name, "t-0", Replayer::new("t-0", &directory.list(), true)) {
            directory.perform(Step::File(op));
        }
        let is_lost = is_missing && directory.may_have_token;
        let absent = Vec::from_iter(has_absent.then_some(name));
        let (steps, result) = replay.finish(false, &Presence { absent, lacks_ids });
        prop_assert_eq!(result.is_incomplete, !accepts_loss && (is_lost || has_absent));
        let (mut is_clean, mut is_lowered, mut has_journal) = (true, false, true);
        let mut has_guard = true;
        for step in steps {
            match step {
                OfflineStep::MarkUnclean => is_clean = false,
                OfflineStep::WritePoints(points) => is_lowered = points.values().eq([&0]),
                OfflineStep::Partition(_, op) => {
                    prop_assert!(!is_clean && (is_lowered || !is_lost));
                    directory.perform(Step::File(op));
                }
                OfflineStep::RemoveJournal => has_journal = false,
                OfflineStep::RemoveGuard => has_guard = false,
            }
            prop_assert!(has_journal && has_guard || !directory.may_have_token);
            prop_assert!(directory.is_whole() || is_lost && accepts_loss);
        }
        prop_assert_eq!(has_guard, result.is_incomplete);
        prop_assert!(has_journal == has_guard || has_journal && lacks_ids && !accepts_loss);
    }
}

proptest! {
    // About one case in fifty needs the entries of a second token.
    #![proptest_config(ProptestConfig::with_cases(640))]

    #[test]
    fn earlier_copy_of_a_directory_is_reported_and_the_current_one_never_is(
        ops in proptest::collection::vec(op(), 0..300),
    ) {
        let (mut model, mut tokens) = (journaling(), Vec::from([Token::new(4)]));
        for op in &ops {
            model.journal.name_directory(0, "t-0");
            tokens.extend(model.segments[0].token);
            model.apply(op);
        }
        tokens.dedup();
        let (journal, it) = (parse(&model.file), &model.segments[0]);
        let is_whole = it.durable.starts_with(&it.cached[..it.acknowledged]);
        for token in &tokens {
            for name in [token.file_name(), Token::released_name(Some(*token))] {
                let files = [Listed { name, len: 0 }];
                let defect = Replayer::new("t-0", &files, true).defect(&journal);
                match Some(token) == tokens.last() {
                    true => prop_assert_ne!(defect, Some(Defect::Outdated)),
                    false => prop_assert!(is_whole || defect == Some(Defect::Outdated)),
                }
            }
        }
    }
}

#[test]
fn a_replay_keeps_the_tokens_of_a_missing_journal() {
    let missing = Contents::default();
    let files = Directory::new(&journaling().segments[0], &missing).list();
    let (mut replayer, mut point) = (Replayer::new("t-0", &files, true), 9);
    assert_eq!(replayer.steps(&missing, true).err(), Some(Defect::Missing));
    assert_eq!((replayer.accept_loss(&mut point), point), (9, 0));
    assert!(replayer.steps(&missing, true).unwrap().is_empty());
}

#[test]
fn a_frame_voids_a_cached_scan_and_a_running_one() {
    let mut model = after(&[Op::Write(0, 100), Op::Begin(0), Op::TakeFrame]);
    let start = model.journal.scanned().unwrap_err();
    model.journal.on_scanned(start, Contents::default());
    assert!(model.journal.scanned().is_ok());
    model.apply(&Op::EndFrame(false));
    assert!(model.journal.scanned().is_err());
    model.journal.on_scanned(start, Contents::default());
    assert!(model.journal.scanned().is_err());
}

#[test]
fn rolled_partition_acquires_its_token_with_the_second_append() {
    for is_write_late in [false, true] {
        let (mut journal, pieces) = (journaling().journal, [bytes::Bytes::from("a")]);
        for position in 0..2 {
            journal.on_write(99, (7, position), Some(&pieces));
            if position == 0 && !is_write_late {
                journal.begin_release(99);
            }
            journal.begin_segment_sync(99, 7);
            journal.end_segment_sync(99, 7, true);
            assert_eq!(journal.next_job(99).is_some(), position == 1);
        }
    }
}

#[test]
fn a_directory_was_used_if_it_has_a_record_a_later_segment_or_a_token() {
    use crate::journal::recovery::was_used;
    let segment = |base: i64, len| {
        [Listed {
            name: alloc::format!("{base:020}.log"),
            len,
        }]
    };
    assert!(!was_used(&segment(0, 0)) && !was_used(&segment(0, 1)));
    assert!(was_used(&segment(0, 2)) && was_used(&segment(1, 0)));
    let mut files = Directory::new(&journaling().segments[0], &Contents::default()).list();
    files.retain(|it| !it.name.ends_with(".log"));
    assert!(was_used(&files));
}
