mod recovery;

use alloc::{vec, vec::Vec};

use proptest::prelude::*;

use super::{parity::SECTOR, *};

const PARTITIONS: usize = 3;
const BYTES: u64 = 32 << 10;

/// One partition's segment file and what the partition was promised.
#[derive(Clone, Default)]
struct Segment {
    cached: Vec<u8>,
    durable: Vec<u8>,
    acknowledged: usize,
    token: Option<Token>,
    running: Option<Running>,
    /// The length that a running [`Job::Flush`] makes durable.
    flushing: Option<usize>,
}

#[derive(Clone, Copy)]
enum Running {
    Wait(Wait, usize),
    SegmentSync(usize),
    /// A segment sync that waits for the flush.
    AfterFlush,
    Acquire,
}

#[derive(Clone, Debug)]
enum Op {
    Write(usize, usize),
    Begin(usize),
    End(usize, bool),
    EndFlush(usize, bool),
    Truncate(usize),
    TakeFrame,
    EndFrame(bool),
}

struct Model {
    journal: Journal,
    file: Vec<u8>,
    in_flight: Option<FrameWrite>,
    segments: Vec<Segment>,
    counter: u64,
}

fn put(file: &mut Vec<u8>, position: u64, bytes: &[u8]) {
    let (start, end) = (position as usize, position as usize + bytes.len());
    file.resize(file.len().max(end), 0);
    file[start..end].copy_from_slice(bytes);
}

fn parse(file: &[u8]) -> Contents {
    Contents::parse(&Bytes::copy_from_slice(file)).unwrap()
}

impl Segment {
    fn restored(&self, journal: &Contents) -> Vec<u8> {
        let mut file = self.durable.clone();
        for write in self
            .token
            .iter()
            .flat_map(|it| replay(journal.entries(), *it))
        {
            put(&mut file, write.position, &write.pieces.concat());
        }
        file
    }
}

impl Model {
    fn new() -> Self {
        let mut journal = Journal::new(BYTES);
        Self {
            file: journal.begin_file(7).to_vec(),
            journal,
            in_flight: None,
            segments: vec![Segment::default(); PARTITIONS],
            counter: 0,
        }
    }

    /// What recovery finds after a power loss now.
    fn recovered(&self, index: usize) -> Vec<u8> {
        self.segments[index].restored(&parse(&self.file))
    }

    fn apply(&mut self, op: &Op) {
        self.counter += 1;
        match *op {
            Op::Write(index, len) => {
                let (file, bytes) = (&mut self.segments[index].cached, self.counter as u8 | 1);
                let at = (0, file.len() as u64);
                file.resize(file.len() + len, bytes);
                let pieces = [Bytes::from(vec![bytes; len])];
                self.journal.on_write(index as u64, at, Some(&pieces));
            }
            Op::Begin(index) if self.segments[index].running.is_none() => self.begin(index),
            Op::End(index, succeeds) => self.end(index, succeeds),
            Op::EndFlush(index, succeeds) => self.end_flush(index, succeeds),
            Op::Truncate(index) if self.segments[index].running.is_none() => {
                self.end_flush(index, true);
                self.release(index);
                let segment = &mut self.segments[index];
                segment.acknowledged /= 2;
                segment.cached.truncate(segment.acknowledged);
                segment.durable.truncate(segment.acknowledged);
            }
            Op::TakeFrame => {
                if let Some(frame) = self.journal.take_frame() {
                    // Until the write ends, only each block's first sector is old or new.
                    let mut random = crate::random::SplitMix(self.counter);
                    for (at, new) in (frame.position..)
                        .step_by(SECTOR)
                        .zip(frame.bytes.chunks(SECTOR))
                    {
                        match random.next_u64() % 4 {
                            0 => {}
                            1 if !at.is_multiple_of(BLOCK as u64) => {
                                put(&mut self.file, at, &[7; SECTOR])
                            }
                            _ => put(&mut self.file, at, new),
                        }
                    }
                    assert!(self.in_flight.replace(frame).is_none());
                }
            }
            Op::EndFrame(succeeds) => {
                if let Some(frame) = self.in_flight.take() {
                    // A failed write may reach the disk too.
                    if succeeds || self.counter.is_multiple_of(2) {
                        put(&mut self.file, frame.position, &frame.bytes);
                    }
                    self.journal.on_frame_written(succeeds);
                }
            }
            Op::Begin(_) | Op::Truncate(_) => {}
        }
    }

    fn begin(&mut self, index: usize) {
        let (id, len) = (index as u64, self.segments[index].cached.len());
        let is_flushing = self.segments[index].flushing.is_some();
        let job = (!is_flushing).then(|| self.journal.next_job(id)).flatten();
        if let Some(Job::Flush(_)) = job {
            self.journal.begin_flush(id);
            self.segments[index].flushing = Some(len);
        }
        self.segments[index].running = Some(match job {
            Some(Job::Acquire) => Running::Acquire,
            _ => match self.journal.begin_wait(id, 0) {
                Some(wait) => Running::Wait(wait, len),
                None => self.segment_sync(index),
            },
        });
    }

    fn segment_sync(&mut self, index: usize) -> Running {
        if self.segments[index].flushing.is_some() {
            return Running::AfterFlush;
        }
        self.journal.begin_segment_sync(index as u64, 0);
        Running::SegmentSync(self.segments[index].cached.len())
    }

    fn end_flush(&mut self, index: usize, succeeds: bool) {
        let segment = &mut self.segments[index];
        let Some(len) = segment.flushing.take() else {
            return;
        };
        self.journal.end_segment_sync(index as u64, 0, succeeds);
        if succeeds {
            segment.durable = segment.cached[..len].to_vec();
        } else {
            segment.running = None;
            self.release(index);
        }
    }

    fn end(&mut self, index: usize, succeeds: bool) {
        let (id, segment) = (index as u64, &mut self.segments[index]);
        match segment.running.take() {
            Some(Running::Acquire) => {
                segment.token = succeeds.then(|| self.journal.issue_token());
                self.journal.on_acquired(id, segment.token);
            }
            Some(Running::Wait(wait, len)) => match self.journal.end_wait(wait) {
                None => segment.running = Some(Running::Wait(wait, len)),
                Some(true) => segment.acknowledged = len,
                Some(false) => self.segments[index].running = Some(self.segment_sync(index)),
            },
            Some(Running::AfterFlush) => {
                self.segments[index].running = Some(self.segment_sync(index));
            }
            Some(Running::SegmentSync(len)) => {
                self.journal.end_segment_sync(id, 0, succeeds);
                match succeeds {
                    true => {
                        (segment.durable, segment.acknowledged) =
                            (segment.cached[..len].to_vec(), len);
                    }
                    false => self.release(index),
                }
            }
            None => {}
        }
    }

    /// Releases the token. Writes that were not acknowledged are dropped.
    fn release(&mut self, index: usize) {
        match self.journal.begin_release(index as u64) {
            Release::Replay => self.segments[index].durable = self.recovered(index),
            Release::Token {
                segment: Some(_), ..
            } => self.segments[index].durable = self.segments[index].cached.clone(),
            Release::Token { .. } | Release::Done => {}
        }
        self.journal.remove(index as u64);
        let segment = &mut self.segments[index];
        segment.token = None;
        segment.cached.truncate(segment.acknowledged);
        segment.durable.truncate(segment.acknowledged);
    }
}

fn op() -> impl Strategy<Value = Op> {
    let (index, mostly) = (|| 0..PARTITIONS, || proptest::bool::weighted(0.95));
    prop_oneof![
        20 => (index(), 1..300usize).prop_map(|(index, len)| Op::Write(index, len)),
        1 => index().prop_map(|index| Op::Write(index, 5000)),
        20 => index().prop_map(Op::Begin),
        20 => (index(), mostly()).prop_map(|(index, succeeds)| Op::End(index, succeeds)),
        6 => (index(), mostly()).prop_map(|(index, succeeds)| Op::EndFlush(index, succeeds)),
        1 => index().prop_map(Op::Truncate),
        15 => Just(Op::TakeFrame),
        15 => proptest::bool::weighted(0.8).prop_map(Op::EndFrame),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_power_loss_at_any_step_keeps_acknowledged_bytes_and_restores_no_others(
        ops in proptest::collection::vec(op(), 600),
    ) {
        let mut model = Model::new();
        for op in &ops {
            model.apply(op);
            prop_assert!(model.file.len() as u64 <= BYTES);
            let journal = parse(&model.file);
            for segment in &model.segments {
                let defect = journal.defect(segment.token.as_slice());
                prop_assert!(!defect.is_some_and(Defect::is_loss), "false alarm: {defect:?}");
                let (found, end) = (segment.restored(&journal), segment.acknowledged);
                prop_assert!(found.starts_with(&segment.cached[..end]), "lost a write");
                let is_current = |(at, byte): (usize, &u8)| {
                    *byte == 0 || segment.cached.get(at) == Some(byte)
                };
                prop_assert!(found.iter().enumerate().skip(end).all(is_current));
            }
        }
    }

    #[test]
    fn a_truncation_or_damage_that_loses_acknowledged_bytes_is_reported(
        ops in proptest::collection::vec(op(), 0..600),
        within in 0..200_usize,
    ) {
        let mut model = Model::new();
        for op in ops.iter().filter(|it| !matches!(it, Op::EndFrame(false))) {
            model.apply(op);
        }
        model.apply(&Op::EndFrame(true));
        let file = &model.file;
        prop_assert_eq!(parse(file).defect(&[model.journal.issue_token()]), None);
        for block in (0..file.len()).step_by(BLOCK) {
            let mut flipped = file.clone();
            flipped[block + within] ^= 1;
            let mut overwritten = file.clone();
            overwritten[block..block + BLOCK].fill(2);
            let files = [&file[..block], &file[..block + within], &flipped, &overwritten];
            for (kind, journal) in files.map(parse).iter().enumerate() {
                for it in &model.segments {
                    let is_whole = it.restored(journal).starts_with(&it.cached[..it.acknowledged]);
                    let defect = journal.defect(it.token.as_slice());
                    // A power loss too can undo the file's last growth.
                    let least = if kind < 2 { Defect::Torn } else { Defect::Damaged };
                    prop_assert!(is_whole || defect >= Some(least), "{kind}");
                }
            }
        }
    }
}

/// A model in which every partition has a token and no gap.
fn journaling() -> Model {
    let mut model = Model::new();
    for index in 0..PARTITIONS {
        model.apply(&Op::Write(index, 10));
        for _ in 0..3 {
            model.apply(&Op::Begin(index));
            model.apply(&Op::End(index, true));
        }
    }
    model
}

#[test]
fn one_frame_completes_the_syncs_of_all_partitions() {
    let mut model = journaling();
    for index in 0..PARTITIONS {
        model.apply(&Op::Write(index, 100));
        model.apply(&Op::Begin(index));
    }
    model.apply(&Op::TakeFrame);
    model.apply(&Op::EndFrame(true));
    for index in 0..PARTITIONS {
        model.apply(&Op::End(index, true));
        let segment = &model.segments[index];
        assert_eq!((segment.acknowledged, segment.durable.len()), (110, 10));
    }
    assert!(!model.journal.is_empty());
}

#[test]
fn an_unrestored_partition_keeps_the_file_unchanged() {
    let mut model = journaling();
    model.journal.hold(9);
    model.apply(&Op::Write(0, 100));
    assert_eq!(model.journal.begin_wait(0, 0), None);
    assert_eq!(model.journal.begin_release(9), Release::Replay);
    assert!(!model.journal.is_empty());
    model.journal.remove(9);
    assert!(model.journal.is_empty());
}

#[test]
fn a_lost_partition_keeps_its_token_and_the_file_until_it_is_removed() {
    let mut journal = Journal::new(BYTES);
    journal.mark_lost(9);
    assert_eq!(journal.begin_release(9), Release::Done);
    journal.on_write(0, (0, 0), Some(&[]));
    journal.begin_segment_sync(0, 0);
    assert_eq!(journal.next_job(0), None);
    assert!(journal.is_lost(9) && journal.has_tokens());
    journal.remove(9);
    assert!(journal.is_empty() && !journal.has_tokens());
}

#[test]
fn a_full_journal_resumes_once_its_segments_are_synced() {
    let mut model = journaling();
    let append = |model: &mut Model, index| {
        model.apply(&Op::Write(index, 10));
        for op in [
            Op::Begin(index),
            Op::TakeFrame,
            Op::EndFrame(true),
            Op::End(index, true),
            Op::EndFlush(index, true),
        ] {
            model.apply(&op);
        }
    };
    append(&mut model, 1);
    (0..20).for_each(|_| append(&mut model, 0));
    assert_eq!(model.journal.ring.lap, 1);
    model.release(1);
    (0..2).for_each(|_| append(&mut model, 0));
    assert_eq!(model.journal.ring.lap, 2);
}

#[test]
fn each_kind_of_damage_has_its_defect() {
    let mut ring = Ring::new(1 << 20);
    let mut file = ring.begin_file(JournalId::new(7)).to_vec();
    let token = ring.id.token(1);
    for position in 0..3 {
        ring.awaited = ring
            .push((token, 0, position), &[Bytes::from_static(b"a")])
            .unwrap();
        let frame = ring.take_frame().unwrap();
        put(&mut file, frame.position, &frame.bytes);
        ring.on_written(true);
    }
    let after = |harm: &dyn Fn(&mut Vec<u8>)| {
        let mut file = file.clone();
        harm(&mut file);
        parse(&file).defect(&[token])
    };
    assert_eq!(after(&|_| {}), None);
    assert_eq!(after(&Vec::clear), Some(Defect::Missing));
    let other = Journal::new(BYTES).begin_file(u64::MAX);
    assert_eq!(parse(&other).defect(&[token]), Some(Defect::Missing));
    assert_eq!(after(&|it| it.truncate(3 * BLOCK)), Some(Defect::Truncated));
    assert_eq!(after(&|it| it[3 * BLOCK..].fill(0)), Some(Defect::Damaged));
    for at in 0..=format::EMPTY_FRAME_BYTES + format::ENTRY_HEADER_BYTES {
        assert_eq!(after(&|it| it[BLOCK + at] ^= 3), Some(Defect::Damaged));
        assert_eq!(after(&|it| it[3 * BLOCK + at] ^= 3), None);
    }
    let tear = |it: &mut Vec<u8>| it[3 * BLOCK..][..2 * SECTOR].fill(format::FILLER);
    assert_eq!(after(&tear), Some(Defect::Torn));
}

#[test]
fn any_one_sector_of_the_last_frame_is_restored() {
    for len in [1, 395, 3467, 3468, 3979, 9000] {
        let mut ring = Ring::new(128 << 10);
        let mut file = ring.begin_file(JournalId::new(7)).to_vec();
        let (token, pieces) = (
            ring.id.token(1),
            [(0..len).map(|it| (it % 251) as u8).collect()],
        );
        ring.awaited = ring.push((token, 0, 0), &pieces).unwrap();
        let frame = ring.take_frame().unwrap();
        put(&mut file, frame.position, &frame.bytes);
        for at in (0..format::sealed_len(len + 117)).step_by(SECTOR) {
            let mut file = file.clone();
            file[BLOCK + at..][..SECTOR].fill(9);
            let journal = parse(&file);
            assert_eq!(
                (journal.defect(&[token]), journal.entries().len()),
                (None, 1),
                "{len} {at}"
            );
            assert_eq!(journal.entries()[0].bytes, pieces[0]);
        }
    }
}

const ENTRY: &[u8] = b"\x40\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\0\0\0\x03\0\0\0\x02ab";

#[test]
fn version_1_is_replayed_and_its_damage_is_reported() {
    let crc = ottla_wire::records::crc32c(ENTRY).to_be_bytes();
    let mut file = [b"OJNL\0\0\0\x01\0\0\0\x1a", &crc[..], ENTRY].concat();
    file.resize(2 * BLOCK, 0);
    let (journal, token) = (parse(&file), Token::new(4));
    assert_eq!(replay(journal.entries(), token)[0].pieces, [&b"ab"[..]]);
    assert_eq!(journal.defect(&[token]), None);
    file[BLOCK] = 1;
    for file in [&file[..], &file[..100], &[]] {
        assert_eq!(parse(file).defect(&[token]), Some(Defect::Unverified));
    }
}

#[test]
fn the_format_is_stable_and_a_later_version_is_rejected() {
    let token = Token::new(4);
    assert_eq!(token.file_name(), "04611686018427387905.snapshot.cleaned");
    assert_eq!(Token::of_file(&token.file_name()), Some(token));
    assert_eq!(
        Token::of_file("00000000000000000005.snapshot.cleaned"),
        None
    );
    let mut frame = bytes::BytesMut::new();
    format::push_entry(&mut frame, (token, 2, 3), &[Bytes::from_static(b"ab")]);
    let stamp = format::Stamp {
        journal: JournalId::new(16),
        frame: 5,
        previous: 4,
        needed_from: 3,
        file_bytes: 2,
        next: 1,
        next_head: Some(*b"head"),
    };
    format::seal(&mut frame, &stamp);
    let fields = [0, 0, 53, (1 << 61) + 1, 5, 4, 3, 2, 1].map(u64::to_be_bytes);
    let body = [fields.as_flattened(), b"\x01head", ENTRY].concat();
    assert_eq!(&frame[..16], b"OJNL\0\0\0\x02\0\0\0\x67\x26\xa2\xf7\xed");
    assert_eq!((&frame[16..119], frame.len()), (&body[..], BLOCK));
    assert_eq!(scan(&frame.clone().freeze()).unwrap().len(), 1);
    assert_eq!(frame[..SECTOR], frame[BLOCK - SECTOR..]);
    frame[7] = 3;
    let crc = format::checksum(&frame, &body);
    frame[12..16].copy_from_slice(&crc.to_be_bytes());
    let error = scan(&frame.freeze()).unwrap_err();
    assert!(alloc::format!("{error}").contains("format version 3"));
}
