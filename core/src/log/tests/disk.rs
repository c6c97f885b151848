//! An in-memory directory that models which data survives a power loss.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::{String, ToString as _},
    vec,
    vec::Vec,
};

use bytes::Bytes;

use crate::log::{Effect, FileSuffix, Listed, Request};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Inode {
    data: Vec<u8>,
    synced: Vec<u8>,
    /// Bytes that a failed sync left only in the page cache, marked clean.
    lost: BTreeSet<usize>,
    /// A failed sync lost a truncation. Truncating to the visible length again has no effect.
    truncation_lost: bool,
}

/// Directory entries and file contents each have a current and a durable state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Disk {
    inodes: Vec<Inode>,
    names: BTreeMap<String, usize>,
    durable: BTreeMap<String, usize>,
    /// The old name of each file that was renamed since the last sync. A rename is atomic.
    renamed: BTreeMap<String, String>,
    /// Makes every file sync a no-op.
    pub(super) fails: bool,
}

impl Disk {
    fn inode(&mut self, name: &str) -> &mut Inode {
        let next = self.inodes.len();
        let at = *self.names.entry(name.into()).or_insert(next);
        if at == next {
            self.inodes.push(Inode::default());
        }
        &mut self.inodes[at]
    }

    /// The inode number, which changes when the file is replaced.
    pub(super) fn number(&self, name: &str) -> Option<usize> {
        self.names.get(name).copied()
    }

    pub(super) fn perform(&mut self, effect: &Effect) {
        match effect {
            Effect::Create(file) => {
                let inode = self.inode(&file.to_string());
                inode.data.clear();
                inode.lost.clear();
            }
            Effect::Write { file, at, pieces } => {
                let data = &mut self.inode(&file.to_string()).data;
                let bytes = pieces.concat();
                assert!(
                    data.len() as u64 >= *at,
                    "{file} has {} bytes, a write is to {at}",
                    data.len()
                );
                let end = *at as usize + bytes.len();
                data.resize(data.len().max(end), 0);
                data[*at as usize..end].copy_from_slice(&bytes);
                let lost = &mut self.inode(&file.to_string()).lost;
                lost.retain(|byte| !(*at as usize..end).contains(byte));
            }
            Effect::Sync(_) if self.fails => {}
            Effect::Sync(file) => {
                if let Some(&at) = self.names.get(&file.to_string()) {
                    let inode = &mut self.inodes[at];
                    let end = inode
                        .synced
                        .split_off(inode.data.len().min(inode.synced.len()));
                    inode.synced = inode.data.clone();
                    if inode.truncation_lost {
                        inode.synced.extend(end);
                    }
                    let len = inode.data.len();
                    for byte in inode.lost.range(..len) {
                        inode.synced[*byte] = 0;
                    }
                }
            }
            Effect::SyncDir => (self.durable, self.renamed) = (self.names.clone(), BTreeMap::new()),
            Effect::Truncate { file, len } | Effect::Recut { file, len } => {
                if let Some(&at) = self.names.get(&file.to_string()) {
                    let is_forced = matches!(effect, Effect::Recut { .. });
                    if is_forced || self.inodes[at].data.len() as u64 != *len {
                        self.inodes[at].truncation_lost = false;
                    }
                    // A shorter file is extended with zeros, as on a real file system.
                    self.inodes[at].data.resize(*len as usize, 0);
                }
            }
            Effect::Replace { file, contents } => {
                let name = file.to_string();
                self.inodes.push(Inode {
                    data: contents.to_vec(),
                    synced: contents.to_vec(),
                    ..Inode::default()
                });
                self.names.insert(name.clone(), self.inodes.len() - 1);
                self.durable.insert(name, self.inodes.len() - 1);
            }
            Effect::Delete(files) => files
                .iter()
                .for_each(|file| _ = self.names.remove(&file.to_string())),
            Effect::Remove(names) => names.iter().for_each(|name| _ = self.names.remove(name)),
            Effect::MarkAsSwap(file) => {
                self.rename(
                    file.with_suffix(FileSuffix::Cleaned),
                    file.with_suffix(FileSuffix::Swap),
                );
            }
            Effect::Swap(steps) => steps.iter().for_each(|step| self.perform(step)),
            Effect::Unmark { file, mark } => self.rename(file.with_suffix(*mark), file.to_string()),
        }
    }

    fn rename(&mut self, from: String, to: String) {
        if let Some(inode) = self.names.remove(&from) {
            self.names.insert(to.clone(), inode);
            self.renamed.insert(to, from);
        }
    }

    /// Fails a sync of every file: dirty pages are marked clean, and later syncs skip them.
    pub(super) fn fail_syncs(&mut self) {
        for inode in &mut self.inodes {
            inode.lost.extend(inode.synced.len()..inode.data.len());
            inode.truncation_lost |= inode.data.len() < inode.synced.len();
        }
    }

    pub(super) fn list(&self) -> Vec<Listed> {
        let listed = |(name, at): (&String, &usize)| Listed {
            name: name.clone(),
            len: self.inodes[*at].data.len() as u64,
        };
        self.names.iter().map(listed).collect()
    }

    pub(super) fn bytes(&self, name: &str) -> &[u8] {
        self.names
            .get(name)
            .map_or(&[], |&at| &self.inodes[at].data)
    }

    pub(super) fn bytes_mut(&mut self, name: &str) -> &mut Vec<u8> {
        &mut self.inode(name).data
    }

    pub(super) fn append_synced(&mut self, name: &str, bytes: &[u8]) {
        let inode = self.inode(name);
        inode.data.extend_from_slice(bytes);
        inode.synced.clone_from(&inode.data);
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.names.remove(name);
    }

    pub(super) fn read(&self, request: &Request) -> Bytes {
        let name = request.mark.map_or_else(
            || request.file.to_string(),
            |mark| request.file.with_suffix(mark),
        );
        let data = self.bytes(&name);
        let from = (request.at as usize).min(data.len());
        Bytes::copy_from_slice(&data[from..data.len().min(from + request.len)])
    }

    /// Simulates a power loss. Each unsynced directory entry and file is independently kept, lost
    /// or torn. `chance(n)` returns a number below `n`.
    pub(super) fn lose_power(&mut self, mut chance: impl FnMut(usize) -> usize) {
        let mut names: Vec<_> = self
            .names
            .keys()
            .chain(self.durable.keys())
            .cloned()
            .collect();
        names.sort();
        names.dedup();
        let is_lost: BTreeMap<_, _> = names
            .iter()
            .map(|name| (name.clone(), chance(2) == 0))
            .collect();
        let renamed = core::mem::take(&mut self.renamed);
        for name in names {
            let old = renamed.get(&name).and_then(|old| is_lost.get(old));
            if *old.unwrap_or(&is_lost[&name]) {
                match self.durable.get(&name) {
                    Some(&inode) => _ = self.names.insert(name, inode),
                    None => _ = self.names.remove(&name),
                }
            }
        }
        for inode in &mut self.inodes {
            let Inode { data, synced, .. } = inode;
            if data == synced {
                continue;
            }
            let common = data
                .iter()
                .zip(synced.iter())
                .take_while(|(a, b)| a == b)
                .count();
            let kept = common + chance(data.len() - common + 1);
            *data = match chance(4) {
                0 => synced.clone(),
                1 => data.clone(),
                // The length was persisted, but only some of the bytes.
                2 => [&data[..kept], &vec![0; data.len() - kept]].concat(),
                _ if kept >= synced.len() => data[..kept].to_vec(),
                _ => [&data[..kept], &synced[kept..]].concat(),
            };
            synced.clone_from(data);
        }
        self.durable = self.names.clone();
    }
}
