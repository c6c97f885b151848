//! What a power loss at this instant is certain to leave, for the ground truth. None of these
//! queries changes the disk or draws a random number.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use ottla_core::{
    journal::{JOURNAL_FILE, Token},
    log::{FileName, checkpoint::parse_offsets},
};

use super::{
    DiskDevice,
    journal::DurableEntries,
    state::{Change, DirectoryImages, DiskState, Inode, ROOT, usize_of},
};

/// A log segment that every power loss preserves.
pub(crate) struct SafeSegment<'a> {
    pub(crate) inode: u64,
    pub(crate) base_offset: i64,
    /// The durable bytes that no unsynced truncation removes.
    pub(crate) bytes: &'a [u8],
    /// The entries, the journal's inode and the token, if every power loss leaves both files.
    journal: Option<(&'a DurableEntries, u64, Token)>,
}

impl SafeSegment<'_> {
    /// While this stays the same, the journal only gains entries at the end of the segment.
    pub(crate) fn journal_revision(&self) -> Option<(u64, u64, Token)> {
        self.journal
            .map(|(entries, inode, token)| (entries.revision, inode, token))
    }

    /// The bytes that recovery restores from the journal at `position`, up to the end of an entry.
    pub(crate) fn journaled_at(&self, position: usize) -> Option<&[u8]> {
        let (entries, journal, token) = self.journal?;
        entries.at(journal, (token, self.base_offset, position as u64))
    }
}

fn base_offset(name: &str) -> Option<i64> {
    FileName::segment_base(name.ends_with(".log").then_some(name)?)
}

impl DiskDevice {
    /// Whether `holds` accepts one copy of the partition. For each copy it gets the safe segment
    /// that should contain the record before `end`, or else the first safe segment.
    pub(crate) fn any_safe_copy(
        &self,
        partition: &str,
        end: i64,
        mut holds: impl FnMut(SafeSegment<'_>) -> bool,
    ) -> bool {
        let state = self.lock();
        let durable: Vec<u64> = state.copies(partition, |images| &images.durable).collect();
        let mut copies = state.copies(partition, |images| &images.cached);
        copies.any(|dir| {
            durable.contains(&dir) && state.safe_segment(dir, end).is_some_and(&mut holds)
        })
    }

    /// Whether a durable checkpoint has the log of a partition start at or above `offset`.
    pub(crate) fn has_durable_log_start(&self, partition: &str, offset: i64) -> bool {
        let state = self.lock();
        let roots = state.images(ROOT).into_iter();
        let roots = roots.flat_map(|root| root.durable.values());
        let mut roots = roots.filter_map(|root| Some(&state.images(*root)?.durable));
        roots.any(|root| {
            let file = root.get("log-start-offset-checkpoint");
            let Some(Inode::File(file)) = file.and_then(|it| state.inodes.get(it)) else {
                return false;
            };
            let mut starts = parse_offsets(&file.durable).unwrap_or_default().into_iter();
            root.contains_key(partition)
                && starts.any(|((topic, index), start)| {
                    start >= offset && format!("{topic}-{index}") == partition
                })
        })
    }

    /// The durable contents of a file in a partition's directory.
    pub(crate) fn durable_file(&self, partition: &str, name: &str) -> Option<Vec<u8>> {
        let state = self.lock();
        let dir = state.copies(partition, |images| &images.durable).next()?;
        match state.inodes.get(state.images(dir)?.durable.get(name)?)? {
            Inode::File(file) => Some(file.durable.clone()),
            Inode::Directory(_) => None,
        }
    }

    /// A partition directory in which a power loss could keep two segments and lose one between
    /// them, with that segment's base offset.
    pub(crate) fn possible_segment_gap(&self) -> Option<(String, i64)> {
        let state = self.lock();
        let changed: BTreeSet<u64> = state
            .unsynced_entries
            .iter()
            .map(|(_, it)| it.directory())
            .collect();
        let roots = state.images(ROOT)?.cached.values();
        let dirs = roots
            .filter_map(|root| state.images(*root))
            .flat_map(|root| &root.cached);
        // A deleted, future or stray directory has a suffix after its partition index.
        let is_live = |name: &str| name.ends_with(|last: char| last.is_ascii_digit());
        let mut dirs = dirs.filter(|(name, dir)| changed.contains(dir) && is_live(name));
        dirs.find_map(|(name, dir)| {
            let images = state.images(*dir)?;
            if images
                .durable
                .keys()
                .any(|name| name.ends_with(".log.swap"))
            {
                // Recovery replaces the segments that the cleaner is removing.
                return None;
            }
            let bases = |entries: &BTreeMap<String, u64>| -> BTreeSet<i64> {
                entries
                    .keys()
                    .filter_map(|name| base_offset(name))
                    .collect()
            };
            let (cached, durable) = (bases(&images.cached), bases(&images.durable));
            let all = &cached | &durable;
            let is_inner = |base: &&i64| all.first() < Some(base) && Some(*base) < all.last();
            let lost = durable.difference(&cached).find(is_inner)?;
            Some((name.clone(), *lost))
        })
    }
}

impl DiskState {
    fn images(&self, inode: u64) -> Option<&DirectoryImages> {
        match self.inodes.get(&inode)? {
            Inode::Directory(images) => Some(images),
            Inode::File(_) => None,
        }
    }

    /// The directories of a partition in one image of the log directories. A future replica counts,
    /// because a move renames the old copy before the new one.
    fn copies<'a>(
        &'a self,
        partition: &'a str,
        image: fn(&DirectoryImages) -> &BTreeMap<String, u64>,
    ) -> impl Iterator<Item = u64> + 'a {
        let roots = self
            .images(ROOT)
            .into_iter()
            .flat_map(move |root| image(root).values());
        let entries = roots
            .filter_map(|root| self.images(*root))
            .flat_map(move |root| {
                let from =
                    image(root).range::<str, _>((Bound::Included(partition), Bound::Unbounded));
                from.take_while(move |(name, _)| name.starts_with(partition))
            });
        let is_copy = move |name: &str| {
            let suffix = name.strip_prefix(partition);
            suffix.is_some_and(|it| it.is_empty() || it.starts_with('.') && it.ends_with("-future"))
        };
        entries
            .filter(move |(name, _)| is_copy(name))
            .map(|(_, dir)| *dir)
    }

    fn safe_segment(&self, dir: u64, end: i64) -> Option<SafeSegment<'_>> {
        let images = self.images(dir)?;
        let mut found = None;
        for (name, inode) in images.cached.iter().rev() {
            // Recovery completes a swap.
            let name = name.strip_suffix(".swap").unwrap_or(name);
            let is_durable_as = |name: &str| images.durable.get(name) == Some(inode);
            if let Some(base) = base_offset(name)
                && (is_durable_as(name) || is_durable_as(&format!("{name}.swap")))
            {
                found = Some((base, *inode));
                if base < end {
                    break;
                }
            }
        }
        let (base_offset, inode) = found?;
        let Some(Inode::File(file)) = self.inodes.get(&inode) else {
            return None;
        };
        let truncations = file.unsynced.iter().filter_map(|(_, change)| match change {
            Change::Truncate { len } => Some(usize_of(*len)),
            Change::Write { .. } => None,
        });
        let bytes = &file.durable[..truncations.fold(file.durable.len(), usize::min)];
        Some(SafeSegment {
            inode,
            base_offset,
            bytes,
            journal: self.safe_journal(dir),
        })
    }

    /// A file's cached contents. If it is a segment with space for gathered appends, these follow
    /// as far as the journal has them durably.
    pub(super) fn with_tail(&self, dir: u64, name: &str, inode: u64) -> Option<Cow<'_, [u8]>> {
        let Inode::File(file) = self.inodes.get(&inode)? else {
            return None;
        };
        let mut bytes = Cow::Borrowed(&file.cached[..]);
        if file.allocated > bytes.len() as u64
            && let Some(base) = base_offset(name)
            && let Some((entries, journal, token)) = self.safe_journal(dir)
        {
            while let Some(entry) = entries.at(journal, (token, base, bytes.len() as u64)) {
                bytes.to_mut().extend_from_slice(entry);
            }
        }
        Some(bytes)
    }

    /// The operation number of the oldest write to a segment that a power loss may lose.
    pub(super) fn oldest_unprotected_write(&self, dir: u64, name: &str, inode: u64) -> Option<u64> {
        let (base, Inode::File(file)) = (base_offset(name)?, self.inodes.get(&inode)?) else {
            return None;
        };
        let journal = self.safe_journal(dir);
        let is_journaled = |at| {
            journal.is_some_and(|(entries, it, token)| entries.at(it, (token, base, at)).is_some())
        };
        file.unsynced
            .iter()
            .find_map(|(number, change)| match change {
                Change::Write { at, .. } if !is_journaled(*at) => Some(*number),
                _ => None,
            })
    }

    fn safe_journal(&self, dir: u64) -> Option<(&DurableEntries, u64, Token)> {
        let safe = |images: &DirectoryImages, name: &str| {
            let inode = images.cached.get(name).copied();
            inode.filter(|inode| images.durable.get(name) == Some(inode))
        };
        let images = self.images(dir)?;
        // A token file that a failed creation has left has no entries.
        let mut tokens = images
            .cached
            .keys()
            .filter_map(|name| Token::of_file(name).filter(|_| safe(images, name).is_some()));
        let token = tokens.find(|token| self.journaled.has(*token))?;
        let roots = self.images(ROOT)?.cached.values();
        let mut roots = roots.filter_map(|root| self.images(*root));
        let root = roots.find(|root| root.cached.values().any(|it| *it == dir))?;
        Some((&self.journaled, safe(root, JOURNAL_FILE)?, token))
    }
}
