//! The journal entries that a power loss at this instant is certain to leave, for the ground truth.
//! They are learned from the bytes that reach the device, not from the broker.

use std::collections::BTreeMap;

use bytes::{Buf as _, Bytes};
use ottla_core::journal::{BLOCK, Token, scan};

use super::state::Change;

/// The length of a frame's header, and where it has the length of the body.
const HEADER_BYTES: u64 = 16;
const BODY_LENGTH_AT: usize = 8;

/// An entry's token, segment and position.
type Key = (Token, i64, u64);

#[derive(Clone, Default)]
pub(super) struct DurableEntries {
    /// The length and the entries of each durable write of frames, by inode and position.
    frames: BTreeMap<(u64, u64), (u64, Vec<Key>)>,
    /// The inode and the bytes of each entry.
    entries: BTreeMap<Key, (u64, Bytes)>,
    /// Counts the changes other than appends to a segment.
    pub(super) revision: u64,
}

impl DurableEntries {
    /// A change has become durable. `later` are the file's changes that have not.
    pub(super) fn on_synced(&mut self, inode: u64, change: &Change, later: &[(u64, Change)]) {
        let Change::Write { at, bytes } = change else {
            return;
        };
        if !at.is_multiple_of(BLOCK as u64) || !bytes.len().is_multiple_of(BLOCK) {
            return;
        }
        let mut keys = Vec::new();
        for entry in scan(bytes).unwrap_or_default() {
            let key = (entry.token, entry.segment, entry.position);
            let last = self
                .entries
                .range((key.0, key.1, 0)..=(key.0, key.1, u64::MAX))
                .next_back();
            let end = last.map_or(0, |(key, (_, bytes))| key.2 + bytes.len() as u64);
            self.revision += u64::from(end > entry.position);
            self.entries.insert(key, (inode, entry.bytes));
            keys.push(key);
        }
        if !keys.is_empty() {
            // The filler that follows the frame is not part of it.
            let len = HEADER_BYTES + u64::from((&bytes[BODY_LENGTH_AT..]).get_u32());
            self.frames.insert((inode, *at), (len, keys));
            later.iter().for_each(|(_, it)| self.on_change(inode, it));
        }
    }

    /// A change may reach the device from now on, and destroy the frames that it overlaps.
    pub(super) fn on_change(&mut self, inode: u64, change: &Change) {
        let (start, end) = match change {
            Change::Write { at, bytes } => (*at, at + bytes.len() as u64),
            Change::Truncate { len } => (*len, u64::MAX),
        };
        while let Some((&(_, at), (len, _))) =
            self.frames.range((inode, 0)..(inode, end)).next_back()
            && at + len > start
        {
            for key in self.frames.remove(&(inode, at)).unwrap_or_default().1 {
                self.entries.remove(&key);
                self.revision += 1;
            }
        }
    }

    pub(super) fn has(&self, token: Token) -> bool {
        let range = (token, i64::MIN, 0)..=(token, i64::MAX, 0);
        self.entries.range(range).next().is_some()
    }

    /// The bytes that a replay of the journal with this inode writes at `position` of a segment,
    /// up to the end of one entry.
    pub(super) fn at(&self, journal: u64, (token, segment, position): Key) -> Option<&[u8]> {
        let range = (token, segment, 0)..=(token, segment, position);
        let (&(.., start), (inode, bytes)) = self.entries.range(range).next_back()?;
        let rest = bytes.get(usize::try_from(position - start).ok()?..)?;
        (*inode == journal && !rest.is_empty()).then_some(rest)
    }
}
