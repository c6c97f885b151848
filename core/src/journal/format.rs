//! The journal's frames, and the names of token files. Integers are big-endian.
//!
//! | Part | Fields |
//! |---|---|
//! | frame, at a multiple of [`BLOCK`] | `OJNL`, version (u32), body length (u32), CRC-32C of the body (u32), body, zeros up to the next block |
//! | entry, repeated in the body | token (u64), segment base offset (i64), file position (u32), length (u32), the appended bytes |
//!
//! Frames have no order and no generation. An entry repeats bytes that its segment still has at
//! that position for as long as its token file exists, so replaying an old one is harmless.

use alloc::{string::String, vec::Vec};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use ottla_wire::records::crc32c;

use crate::log::{FileName, FileSuffix};

/// The journal's name in a log directory. Kafka ignores files there that it does not know.
pub const JOURNAL_FILE: &str = "ottla-journal";

/// Frames start and end at multiples of this, so that a torn write cannot damage an earlier frame.
pub const BLOCK: usize = 4096;

const MAGIC: [u8; 4] = *b"OJNL";
const VERSION: u32 = 1;
pub(super) const FRAME_HEADER_BYTES: usize = 16;
pub(super) const ENTRY_HEADER_BYTES: usize = 24;

/// Ties entries to one partition directory. They are replayed only while the directory has the
/// file [`Token::file_name`]. It is random, so a producer cannot forge an entry inside a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Token(i64);

impl Token {
    /// Tokens are larger than any offset, so their files never hide a cleaner's `.swap` file.
    const MIN: i64 = 1 << 62;

    /// A token with 62 bits of `random`.
    #[must_use]
    pub fn new(random: u64) -> Self {
        Self((random >> 2).cast_signed() | Self::MIN)
    }

    /// The name of the token's empty file. Kafka and Ottla 0.1 delete a `.cleaned` file when they
    /// load a log. That voids the entries, which their own changes to the log would outdate.
    #[must_use]
    pub fn file_name(self) -> String {
        FileName::ProducerSnapshot(self.0).with_suffix(FileSuffix::Cleaned)
    }

    /// The token whose file has this name.
    #[must_use]
    pub fn of_file(name: &str) -> Option<Self> {
        match FileName::parse(name.ends_with(".cleaned").then_some(name)?)? {
            (FileName::ProducerSnapshot(token @ Self::MIN..), Some(_)) => Some(Self(token)),
            _ => None,
        }
    }
}

/// A copy of one write to a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Identifies the partition.
    pub token: Token,
    /// The segment's base offset.
    pub segment: i64,
    /// The position in the segment file.
    pub position: u64,
    /// Whole record batches.
    pub bytes: Bytes,
}

/// A later release wrote the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{JOURNAL_FILE} has format version {0}; start the release that wrote it, and stop it cleanly"
)]
pub struct UnknownVersion(u32);

/// Appends an entry to a frame, which may be empty so far.
pub(super) fn push_entry(
    frame: &mut BytesMut,
    (token, segment, position): (Token, i64, u32),
    pieces: &[Bytes],
) {
    if frame.is_empty() {
        frame.put_bytes(0, FRAME_HEADER_BYTES);
    }
    frame.put_i64(token.0);
    frame.put_i64(segment);
    frame.put_u32(position);
    frame.put_u32(pieces.iter().map(|piece| piece.len() as u32).sum());
    pieces.iter().for_each(|piece| frame.put_slice(piece));
}

/// Fills in the header of a frame that has entries, and pads it.
pub(super) fn seal(frame: &mut BytesMut) {
    let (mut header, body) = frame.split_at_mut(FRAME_HEADER_BYTES);
    header.put_slice(&MAGIC);
    header.put_u32(VERSION);
    header.put_u32(body.len() as u32);
    header.put_u32(crc32c(body));
    frame.resize(frame.len().next_multiple_of(BLOCK), 0);
}

/// The version and body of the intact frame at the start of `bytes`.
fn parse_frame(bytes: &Bytes) -> Option<(u32, Bytes)> {
    let mut header = bytes.get(..FRAME_HEADER_BYTES)?.strip_prefix(&MAGIC)?;
    let (version, len, crc) = (header.get_u32(), header.get_u32(), header.get_u32());
    let body = bytes[FRAME_HEADER_BYTES..].get(..len as usize)?;
    (crc32c(body) == crc).then(|| (version, bytes.slice_ref(body)))
}

fn take_entry(body: &mut Bytes) -> Option<Entry> {
    let mut header = body.get(..ENTRY_HEADER_BYTES)?;
    let (token, segment) = (Token(header.get_i64()), header.get_i64());
    let (position, len) = (u64::from(header.get_u32()), header.get_u32() as usize);
    body.advance(ENTRY_HEADER_BYTES);
    Some(Entry {
        token,
        segment,
        position,
        bytes: (len <= body.len()).then(|| body.split_to(len))?,
    })
}

/// The entries of all intact frames, sorted by token, segment and position. Torn and overwritten
/// frames are skipped.
///
/// # Errors
/// If the first frame has another version. Later blocks may hold remains of records, so their
/// versions prove nothing.
pub fn scan(file: &Bytes) -> Result<Vec<Entry>, UnknownVersion> {
    let (mut entries, mut at) = (Vec::new(), 0);
    while at < file.len() {
        match parse_frame(&file.slice(at..)) {
            Some((VERSION, mut body)) => {
                at += (FRAME_HEADER_BYTES + body.len()).next_multiple_of(BLOCK);
                entries.extend(core::iter::from_fn(|| take_entry(&mut body)));
            }
            Some((version, _)) if at == 0 => return Err(UnknownVersion(version)),
            _ => at += BLOCK,
        }
    }
    entries.sort_by_key(|entry| (entry.token, entry.segment, entry.position));
    Ok(entries)
}

/// Contiguous bytes that a replay writes to a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replay {
    /// The segment's base offset.
    pub segment: i64,
    /// The position of the first piece.
    pub position: u64,
    /// The data.
    pub pieces: Vec<Bytes>,
}

/// The writes that restore a partition from the result of [`scan`].
#[must_use]
pub fn replay(entries: &[Entry], token: Token) -> Vec<Replay> {
    let first = entries.partition_point(|entry| entry.token < token);
    let (mut writes, mut end) = (Vec::<Replay>::new(), 0);
    for entry in entries[first..].iter().take_while(|it| it.token == token) {
        match writes.last_mut() {
            Some(last) if (last.segment, end) == (entry.segment, entry.position) => {
                last.pieces.push(entry.bytes.clone());
            }
            _ => writes.push(Replay {
                segment: entry.segment,
                position: entry.position,
                pieces: alloc::vec![entry.bytes.clone()],
            }),
        }
        end = entry.position + entry.bytes.len() as u64;
    }
    writes
}
