use alloc::{vec, vec::Vec};

use proptest::prelude::*;

use super::*;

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
}

#[derive(Clone, Copy)]
enum Running {
    Wait(Wait, usize),
    SegmentSync(usize),
    Acquire,
}

#[derive(Clone, Debug)]
enum Op {
    Write(usize, usize),
    Begin(usize),
    End(usize, bool),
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

impl Model {
    fn new() -> Self {
        Self {
            journal: Journal::new(BYTES),
            file: Vec::new(),
            in_flight: None,
            segments: vec![Segment::default(); PARTITIONS],
            counter: 0,
        }
    }

    /// What recovery finds after a power loss now.
    fn recovered(&self, index: usize) -> Vec<u8> {
        let segment = &self.segments[index];
        let entries = scan(&Bytes::from(self.file.clone())).unwrap();
        let mut file = segment.durable.clone();
        for write in segment.token.iter().flat_map(|it| replay(&entries, *it)) {
            put(&mut file, write.position, &write.pieces.concat());
        }
        file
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
            Op::Truncate(index) if self.segments[index].running.is_none() => {
                self.release(index);
                let segment = &mut self.segments[index];
                segment.acknowledged /= 2;
                segment.cached.truncate(segment.acknowledged);
                segment.durable.truncate(segment.acknowledged);
            }
            Op::TakeFrame => {
                if let Some(frame) = self.journal.take_frame() {
                    // Until the write ends, its blocks may hold anything.
                    put(&mut self.file, frame.position, &vec![7; frame.bytes.len()]);
                    assert!(self.in_flight.replace(frame).is_none());
                }
            }
            Op::EndFrame(succeeds) => {
                if let Some(frame) = self.in_flight.take() {
                    if succeeds {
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
        self.segments[index].running = Some(match self.journal.next_job(id) {
            Some(Job::Acquire) => Running::Acquire,
            Some(Job::Flush(_)) => self.segment_sync(index),
            None => match self.journal.begin_wait(id, 0) {
                Some(wait) => Running::Wait(wait, len),
                None => self.segment_sync(index),
            },
        });
    }

    fn segment_sync(&mut self, index: usize) -> Running {
        self.journal.begin_segment_sync(index as u64, 0);
        Running::SegmentSync(self.segments[index].cached.len())
    }

    fn end(&mut self, index: usize, succeeds: bool) {
        let (id, segment) = (index as u64, &mut self.segments[index]);
        match segment.running.take() {
            Some(Running::Acquire) => {
                segment.token = succeeds.then(|| Token::new(self.counter << 2));
                self.journal.on_acquired(id, segment.token);
            }
            Some(Running::Wait(wait, len)) => match self.journal.end_wait(wait) {
                None => segment.running = Some(Running::Wait(wait, len)),
                Some(true) => segment.acknowledged = len,
                Some(false) => self.segments[index].running = Some(self.segment_sync(index)),
            },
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
            for (index, segment) in model.segments.iter().enumerate() {
                let (found, end) = (model.recovered(index), segment.acknowledged);
                prop_assert!(found.starts_with(&segment.cached[..end]), "lost a write");
                let is_current = |(at, byte): (usize, &u8)| {
                    *byte == 0 || segment.cached.get(at) == Some(byte)
                };
                prop_assert!(found.iter().enumerate().skip(end).all(is_current));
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
    format::seal(&mut frame);
    assert_eq!(&frame[..12], b"OJNL\0\0\0\x01\0\0\0\x1a");
    let entry = b"\x40\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\0\0\0\x03\0\0\0\x02ab";
    assert_eq!((&frame[16..42], frame.len()), (&entry[..], BLOCK));
    assert_eq!(scan(&frame.clone().freeze()).unwrap().len(), 1);
    frame[7] = 2;
    let error = scan(&frame.freeze()).unwrap_err();
    assert!(alloc::format!("{error}").contains("format version 2"));
}
