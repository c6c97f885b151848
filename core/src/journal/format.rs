//! The journal's frames, and the names of token files. Integers are big-endian.
//!
//! | Part | Fields |
//! |---|---|
//! | frame, at a multiple of [`BLOCK`] | `OJNL`, version (u32), body length (u32), CRC-32 of those fields and the body (u32), body, zeros, and a [parity] sector that ends a block |
//! | entry, repeated in the body | token (u64), segment base offset (i64), file position (u32), length (u32), the appended bytes |
//!
//! The first entry has the token 0, and its bytes are the frame's [`Stamp`]. Any other entry
//! repeats bytes that its segment still has at that position for as long as its token file exists,
//! so replaying an old one is harmless. Version 1 has no stamp, and a CRC-32C of only the body.
//! A later entry with the token 0 is padding, or has a [`Claim`] in place of the base offset.
//! Its position is then the number of that directory's token, or 0 if that is unknown.

use alloc::{collections::BTreeSet, string::String, vec::Vec};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use ottla_wire::records::crc32c;

use super::parity::{self, SECTOR};
use crate::log::{FileName, FileSuffix};

/// The journal's name in a log directory. Kafka ignores files there that it does not know.
pub const JOURNAL_FILE: &str = "ottla-journal";

/// An empty subdirectory of a log directory that has a journal. Kafka rejects its name.
#[doc(hidden)]
pub const GUARD_DIR: &str = "ottla-journal-needed";

/// An empty file in a partition directory that needs no entry under its name: it is new, or its
/// loss was accepted. With a token as a suffix, that holds only up to this token.
#[doc(hidden)]
pub const RELEASED_FILE: &str = "ottla-released";

/// Frames start and end at multiples of this, so that a torn write cannot damage an earlier frame.
pub const BLOCK: usize = 4096;

const COPY_PREFIX: &str = "ottla-token-";

pub(super) const MAGIC: [u8; 4] = *b"OJNL";
const VERSION: u32 = 2;
const FRAME_HEADER_BYTES: usize = 16;
const CHECKSUM_AT: usize = 12;
pub(super) const ENTRY_HEADER_BYTES: usize = 24;
const STAMP_BYTES: usize = 53;
/// The length of a frame without entries.
pub(super) const EMPTY_FRAME_BYTES: usize = FRAME_HEADER_BYTES + ENTRY_HEADER_BYTES + STAMP_BYTES;

/// Fills the space that is allocated for later frames. Lost blocks read as zeros instead.
pub(super) const FILLER: u8 = 0xa5;

/// Identifies one process's journal file. Its tokens are the numbers that follow it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct JournalId(i64);

impl JournalId {
    /// More tokens than a process can create: each takes a sync.
    const TOKENS_MAX: i64 = 1 << 40;

    pub(super) fn new(random: u64) -> Self {
        Self((random >> 4).cast_signed() | Token::MIN)
    }

    pub(super) fn token(self, number: i64) -> Token {
        Token(self.0 + number % Self::TOKENS_MAX)
    }

    pub(super) fn number_of(self, token: Token) -> u32 {
        u32::try_from(token.0.saturating_sub(self.0)).unwrap_or(0)
    }

    pub(super) fn has_issued(self, token: Token) -> bool {
        (0..Self::TOKENS_MAX).contains(&token.0.saturating_sub(self.0))
    }
}

/// What was certain about the file when a frame was written. The fields are stored in this order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Stamp {
    pub(super) journal: JournalId,
    /// The number of this frame.
    pub(super) frame: u64,
    /// The last durable frame before it.
    pub(super) previous: u64,
    /// The segments have all entries of the frames before this one.
    pub(super) needed_from: u64,
    /// The durable length of the file.
    pub(super) file_bytes: u64,
    /// The position of the next frame with entries.
    pub(super) next: u64,
    /// The first bytes that the file durably has there, if they are known: a flag, and the bytes.
    pub(super) next_head: Option<[u8; 4]>,
}

impl Stamp {
    fn put(&self, mut out: &mut [u8]) {
        out.put_bytes(0, ENTRY_HEADER_BYTES - 4);
        out.put_u32(STAMP_BYTES as u32);
        out.put_i64(self.journal.0);
        out.put_u64(self.frame);
        out.put_u64(self.previous);
        out.put_u64(self.needed_from);
        out.put_u64(self.file_bytes);
        out.put_u64(self.next);
        out.put_u8(self.next_head.is_some().into());
        out.put_slice(&self.next_head.unwrap_or_default());
    }

    fn take(body: &mut Bytes) -> Option<Self> {
        let mut bytes = take_entry(body)?.bytes;
        // A stamp without the last four bytes knows only of filler.
        (bytes.len() >= STAMP_BYTES - 4).then(|| Self {
            journal: JournalId(bytes.get_i64()),
            frame: bytes.get_u64(),
            previous: bytes.get_u64(),
            needed_from: bytes.get_u64(),
            file_bytes: bytes.get_u64(),
            next: bytes.get_u64(),
            next_head: (bytes.get_u8() != 0).then(|| *bytes.first_chunk().unwrap_or(&[FILLER; 4])),
        })
    }
}

/// Ties entries to one partition directory. They are replayed only while the directory has the
/// file [`Token::file_name`]. It is random, so a producer cannot forge an entry inside a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Token(i64);

impl Token {
    /// Tokens are larger than any offset, so their files never hide a cleaner's `.swap` file.
    const MIN: i64 = FileName::TOKEN_MIN;
    /// The tokens of format version 1 start here. They do not identify their journal.
    const UNBOUND_MIN: i64 = 1 << 62;

    /// A token of format version 1, with 62 bits of `random`.
    #[must_use]
    pub fn new(random: u64) -> Self {
        Self((random >> 2).cast_signed() | Self::UNBOUND_MIN)
    }

    pub(super) fn is_unbound(self) -> bool {
        self.0 >= Self::UNBOUND_MIN
    }

    /// The name of the token's empty file. Kafka and Ottla 0.1 delete a `.cleaned` file when they
    /// load a log. That voids the entries, which their own changes to the log would outdate.
    #[must_use]
    pub fn file_name(self) -> String {
        FileName::ProducerSnapshot(self.0).with_suffix(FileSuffix::Cleaned)
    }

    /// The name of a second empty file, which stands in for the first if that is removed by hand.
    #[doc(hidden)]
    #[must_use]
    pub fn copy_name(self) -> String {
        alloc::format!("{COPY_PREFIX}{}", self.0)
    }

    /// The name of the [`RELEASED_FILE`] for a token, or for all tokens.
    #[doc(hidden)]
    #[must_use]
    pub fn released_name(token: Option<Self>) -> String {
        token.map_or_else(
            || RELEASED_FILE.into(),
            |it| alloc::format!("{RELEASED_FILE}-{}", it.0),
        )
    }

    /// The inverse of [`Token::released_name`].
    pub(super) fn of_released(name: &str) -> Option<Option<Self>> {
        match name.strip_prefix(RELEASED_FILE)? {
            "" => Some(None),
            suffix => Some(Some(Self(suffix.strip_prefix('-')?.parse().ok()?))),
        }
    }

    /// The tokens of a partition directory with these files. Copies count only while the guard
    /// proves that no other program has changed the log.
    #[doc(hidden)]
    pub fn all<'a>(names: impl IntoIterator<Item = &'a str>, counts_copies: bool) -> Vec<Self> {
        let of_copy = |name: &str| {
            let number = name.strip_prefix(COPY_PREFIX)?.parse().ok()?;
            (counts_copies && number >= Self::MIN).then_some(Self(number))
        };
        let tokens = names
            .into_iter()
            .filter_map(|it| Self::of_file(it).or_else(|| of_copy(it)));
        tokens.collect::<BTreeSet<_>>().into_iter().collect()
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

/// Says that a partition directory has used the journal. It is a hash of the directory's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Claim(i64);

impl Claim {
    pub(super) fn new(dir: &str) -> Self {
        let (high, low) = (crc32fast::hash(dir.as_bytes()), crc32c(dir.as_bytes()));
        Self(i64::from(high) << 32 | i64::from(low) | 1)
    }

    /// The header of the claim's entry.
    pub(super) fn header(self, token_number: u32) -> (Token, i64, u32) {
        (Token(0), self.0, token_number)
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
        frame.put_bytes(0, EMPTY_FRAME_BYTES);
    }
    frame.put_i64(token.0);
    frame.put_i64(segment);
    frame.put_u32(position);
    frame.put_u32(pieces.iter().map(|piece| piece.len() as u32).sum());
    pieces.iter().for_each(|piece| frame.put_slice(piece));
}

/// Fills in the header and the stamp of a frame, and adds its padding and parity.
pub(super) fn seal(frame: &mut BytesMut, stamp: &Stamp) {
    let mut end = frame.len().max(EMPTY_FRAME_BYTES);
    let len = sealed_len(end);
    // The body reaches into the last block, if necessary with entries of zeros.
    end += (len - BLOCK + 1)
        .saturating_sub(end)
        .next_multiple_of(ENTRY_HEADER_BYTES);
    frame.resize(len, 0);
    let (frame, sum) = frame.split_at_mut(len - SECTOR);
    let (header, body) = frame[..end].split_at_mut(FRAME_HEADER_BYTES);
    stamp.put(body);
    let mut fields = &mut header[..];
    fields.put_slice(&MAGIC);
    fields.put_u32(VERSION);
    fields.put_u32(body.len() as u32);
    let crc = checksum(header, body);
    header[CHECKSUM_AT..].copy_from_slice(&crc.to_be_bytes());
    parity::fold(sum, &frame[..end]);
}

/// The length that [`seal`] gives a frame of `len` bytes.
pub(super) fn sealed_len(len: usize) -> usize {
    (len + SECTOR).next_multiple_of(BLOCK)
}

/// Where the body ends, according to the header at the start of `bytes`.
pub(super) fn body_end(bytes: &[u8]) -> Option<usize> {
    let fields = bytes.get(..CHECKSUM_AT)?.strip_prefix(&MAGIC)?;
    Some(FRAME_HEADER_BYTES + u32::from_be_bytes(*fields.last_chunk()?) as usize)
}

/// The stored checksum of a header and its body, XOR the computed one.
pub(super) fn checksum_difference(frame: &[u8]) -> u32 {
    (&frame[CHECKSUM_AT..]).get_u32() ^ checksum(frame, &frame[FRAME_HEADER_BYTES..])
}

pub(super) fn checksum(header: &[u8], body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&header[..CHECKSUM_AT]);
    hasher.update(body);
    hasher.finalize()
}

/// An intact frame.
pub(super) struct Frame {
    /// The length, with the padding.
    pub(super) len: usize,
    pub(super) stamp: Option<Stamp>,
    entries: Bytes,
}

impl Frame {
    /// Each with the number of its token.
    pub(super) fn claims(&self) -> impl Iterator<Item = (Claim, u32)> {
        let mut body = self.entries.clone();
        let entries = core::iter::from_fn(move || take_entry(&mut body));
        entries.filter_map(|it| {
            (it.token == Token(0)).then_some((Claim(it.segment), it.position as u32))
        })
    }

    pub(super) fn into_entries(mut self) -> impl Iterator<Item = Entry> {
        let entries = core::iter::from_fn(move || take_entry(&mut self.entries));
        entries.filter(|entry| entry.token != Token(0))
    }
}

/// The frame at the start of `bytes`, if its checksum matches.
pub(super) fn parse_frame(bytes: &Bytes) -> Option<Result<Frame, UnknownVersion>> {
    let mut header = bytes.get(..FRAME_HEADER_BYTES)?.strip_prefix(&MAGIC)?;
    let (version, len, crc) = (header.get_u32(), header.get_u32(), header.get_u32());
    let body = bytes[FRAME_HEADER_BYTES..].get(..len as usize)?;
    let mut entries = bytes.slice_ref(body);
    let stamp = match version {
        1 if crc32c(body) == crc => None,
        _ if checksum(bytes, body) != crc => return None,
        VERSION => Some(Stamp::take(&mut entries)?),
        _ => return Some(Err(UnknownVersion(version))),
    };
    let len = (FRAME_HEADER_BYTES + body.len()).next_multiple_of(BLOCK);
    Some(Ok(Frame {
        len,
        stamp,
        entries,
    }))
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

/// The writes that restore a partition from the result of [`scan`](super::scan).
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
