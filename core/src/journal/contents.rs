//! Reads a journal file, and decides whether it has all entries of a token.
//!
//! Frames are written one at a time, so a crash can tear only the one after the newest intact
//! frame. The [`Stamp`] of the newest says what else the file must have.
//!
//! | The file | [`Defect`] | Is a loss |
//! |---|---|---|
//! | has no frame of the journal that issued the token | `Missing` | yes |
//! | names a directory that has neither a token nor a release | `TokenRemoved` | yes |
//! | names a directory with a later token than that one has had | `Outdated` | yes |
//! | is shorter than it durably was | `Truncated` | yes |
//! | lacks a needed frame before the newest | `Damaged` | yes |
//! | has a frame with one wrong sector after the newest | none: its parity restores it | no |
//! | has neither the former bytes nor a header there | `Damaged` | yes |
//! | has some other part of a frame there | `Torn` | no: a power loss does that |
//! | of version 1 is missing, or has a block that is no frame | `Unverified` | no: both can be normal |

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use bytes::Bytes;

use super::{
    format::{
        self, BLOCK, Claim, Entry, FILLER, Frame, JournalId, MAGIC, Stamp, Token, UnknownVersion,
    },
    parity,
};

/// Why a journal may lack acknowledged entries. Later variants are more severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[non_exhaustive]
pub enum Defect {
    /// The last frame is not intact.
    #[error(
        "the journal ends in an incomplete frame. That is normal after a power loss or on a full \
         disk; if the file was damaged instead, acknowledged records may be lost"
    )]
    Torn,
    /// Format version 1 does not show whether this is damage.
    #[error(
        "the journal of an earlier release is missing or has incomplete frames. That can be \
         normal; if the file was removed or damaged, acknowledged records may be lost"
    )]
    Unverified,
    /// A durable frame is not intact.
    #[error("the journal is damaged, so acknowledged records may be lost")]
    Damaged,
    /// The end of the file is gone.
    #[error("the journal is truncated, so acknowledged records may be lost")]
    Truncated,
    /// The file is absent, or another journal has taken its place.
    #[error("the journal is missing or was replaced, so acknowledged records may be lost")]
    Missing,
    /// Nothing shows whether the partition's entries are still valid.
    #[error(
        "the partition's token files for the journal (*.snapshot.cleaned, ottla-token-*) were \
         removed, so acknowledged records may be lost"
    )]
    TokenRemoved,
    /// The directory is an earlier copy of the one that wrote the entries.
    #[error(
        "the partition's directory is older than the journal, so acknowledged records may be lost"
    )]
    Outdated,
}

impl Defect {
    /// Whether no crash explains it, so that the partition counts as having lost its last records.
    #[must_use]
    pub fn is_loss(self) -> bool {
        self >= Self::Damaged
    }
}

/// What a journal file holds. The default stands for a missing file.
#[derive(Debug, Default)]
pub struct Contents {
    entries: Vec<Entry>,
    /// The remains of a record can look like a frame, but cannot know the journal's id.
    journals: Vec<(JournalId, Option<Defect>)>,
    /// Whether the file consists of frames and zeros.
    is_plain: bool,
    claims: BTreeSet<(Claim, u32)>,
    /// The journal of the claims.
    id: JournalId,
}

impl Contents {
    /// Reads all intact frames.
    ///
    /// # Errors
    /// If the first frame has a later version. Other blocks may hold remains of records, so their
    /// versions prove nothing.
    pub fn parse(file: &Bytes) -> Result<Self, UnknownVersion> {
        let mut stamps: BTreeMap<JournalId, BTreeMap<u64, Stamp>> = BTreeMap::new();
        let (mut entries, mut at, mut is_plain) = (Vec::new(), 0, true);
        let (mut claims, mut first_id) = (BTreeSet::new(), None);
        while at < file.len() {
            match format::parse_frame(&file.slice(at..)) {
                Some(Ok(frame)) => {
                    at += frame.len;
                    if let Some(stamp) = frame.stamp {
                        if *first_id.get_or_insert(stamp.journal) == stamp.journal {
                            claims.extend(frame.claims());
                        }
                        stamps
                            .entry(stamp.journal)
                            .or_default()
                            .insert(stamp.frame, stamp);
                    }
                    entries.extend(frame.into_entries());
                }
                Some(Err(error)) if at == 0 => return Err(error),
                _ => {
                    is_plain = is_plain && starts_with_block_of(&file[at..], 0);
                    at += BLOCK;
                }
            }
        }
        if let Some(stamps) = stamps.values_mut().max_by_key(|it| it.len())
            && let Some(frame) = repair_next(file, stamps)
        {
            claims.extend(frame.claims());
            stamps.extend(frame.stamp.map(|it| (it.frame, it)));
            entries.extend(frame.into_entries());
        }
        entries.sort_by_key(|entry| (entry.token, entry.segment, entry.position));
        Ok(Self {
            is_plain: is_plain && at == file.len() && !entries.is_empty(),
            journals: stamps
                .iter()
                .map(|(id, it)| (*id, check(file, it)))
                .collect(),
            entries,
            claims,
            id: first_id.unwrap_or_default(),
        })
    }

    /// The input for [`replay`](super::replay).
    #[must_use]
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Whether a partition directory with this name has written entries with a later token than
    /// all of `tokens`.
    pub(super) fn has_later_entries(
        &self,
        dir: &str,
        mut tokens: impl Iterator<Item = Token>,
    ) -> bool {
        let claim = Claim::new(dir);
        let latest = self
            .claims
            .range((claim, 0)..=(claim, u32::MAX))
            .next_back();
        latest.is_some_and(|(_, number)| {
            !tokens.any(|it| self.id.has_issued(it) && it >= self.id.token((*number).into()))
        })
    }

    /// A token that precedes all that this journal has issued.
    pub(super) fn unused_token(&self) -> Token {
        self.id.token(0)
    }

    /// The most severe defect for a partition that has these token files.
    #[must_use]
    pub fn defect(&self, tokens: &[Token]) -> Option<Defect> {
        let defect = |token: &Token| {
            if token.is_unbound() {
                return (!self.is_plain).then_some(Defect::Unverified);
            }
            let journal = self.journals.iter().find(|(id, _)| id.has_issued(*token));
            journal.map_or(Some(Defect::Missing), |(_, defect)| *defect)
        };
        tokens.iter().filter_map(defect).max()
    }
}

fn after(file: &Bytes, stamp: &Stamp) -> Bytes {
    file.slice(stamp.next.min(file.len() as u64) as usize..)
}

/// The frame after the newest intact one, if its parity restores it.
fn repair_next(file: &Bytes, stamps: &BTreeMap<u64, Stamp>) -> Option<Frame> {
    let newest = stamps.values().next_back()?;
    let next = Some(after(file, newest)).filter(|it| !starts_with_block_of(it, FILLER))?;
    let is_next = |it: Stamp| it.journal == newest.journal && it.frame > newest.frame;
    parity::repair(&next).filter(|frame| frame.stamp.is_some_and(is_next))
}

fn check(file: &Bytes, stamps: &BTreeMap<u64, Stamp>) -> Option<Defect> {
    let newest = stamps.values().next_back()?;
    if (file.len() as u64) < newest.file_bytes {
        return Some(Defect::Truncated);
    }
    let mut needed = stamps
        .values()
        .filter(|it| it.previous >= newest.needed_from);
    if needed.any(|it| !stamps.contains_key(&it.previous)) {
        return Some(Defect::Damaged);
    }
    let next = after(file, newest);
    // A power loss leaves each sector as it was, or as it was being written.
    let is_explained = |old| {
        [old, MAGIC, [FILLER; 4]]
            .iter()
            .any(|it| next.starts_with(it))
    };
    let is_torn = match newest.next_head {
        Some(old) if next.len() >= BLOCK && !is_explained(old) => return Some(Defect::Damaged),
        Some([FILLER, FILLER, FILLER, FILLER]) => !starts_with_block_of(&next, FILLER),
        _ => next.starts_with(&MAGIC) && format::parse_frame(&next).is_none(),
    };
    (is_torn || next.len() < BLOCK).then_some(Defect::Torn)
}

fn starts_with_block_of(bytes: &[u8], byte: u8) -> bool {
    bytes.starts_with(&[byte; BLOCK])
}

/// The entries of all intact frames, sorted by token, segment and position. Torn and overwritten
/// frames are skipped.
///
/// # Errors
/// If a later release wrote the file.
pub fn scan(file: &Bytes) -> Result<Vec<Entry>, UnknownVersion> {
    Ok(Contents::parse(file)?.entries)
}
