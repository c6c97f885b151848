//! The last record of each key in the dirty section.
//!
//! The map holds whole keys, so it cannot confuse two. It numbers the records in the order of their
//! insertion, and sets a bit for each that a later one supersedes. Copying the dirty section then
//! needs no lookups.

use alloc::vec::Vec;
use core::hash::{BuildHasher as _, Hasher as _};

use foldhash::fast::FixedState;
use hashbrown::HashTable;

/// Keys are stored in blocks of at most this size, so that the map grows without copying them.
const BLOCK_BYTES_MAX: usize = 1 << POSITION_BITS;
/// An entry's address has the position within its block in these bits, and the block above them.
const POSITION_BITS: u32 = 20;
const BLOCKS_MAX: usize = 1 << (u32::BITS - POSITION_BITS);
/// An entry has the number of the key's last record and the key's length, and then the key.
const ENTRY_HEADER_BYTES: usize = 8;

#[derive(Debug)]
pub(super) struct KeyMap {
    hasher: FixedState,
    addresses: HashTable<u32>,
    blocks: Vec<Vec<u8>>,
    block_bytes: usize,
    superseded: Vec<u64>,
    records: u32,
    bytes_max: usize,
}

fn entry(blocks: &[Vec<u8>], address: u32) -> &[u8] {
    &blocks[(address >> POSITION_BITS) as usize][address as usize % BLOCK_BYTES_MAX..]
}

fn number_at(entry: &[u8], at: usize) -> u32 {
    entry[at..]
        .first_chunk()
        .copied()
        .map_or(0, u32::from_ne_bytes)
}

fn key_at(blocks: &[Vec<u8>], address: u32) -> &[u8] {
    let entry = entry(blocks, address);
    &entry[ENTRY_HEADER_BYTES..][..number_at(entry, 4) as usize]
}

fn hash(state: &FixedState, key: &[u8]) -> u64 {
    let mut hasher = state.build_hasher();
    hasher.write(key);
    hasher.finish()
}

impl KeyMap {
    /// Allocates nothing yet. `seed` keeps producers from choosing keys that collide.
    pub(super) fn new(bytes_max: usize, seed: u64) -> Self {
        Self {
            hasher: FixedState::with_seed(seed),
            addresses: HashTable::new(),
            blocks: Vec::new(),
            block_bytes: 0,
            superseded: Vec::new(),
            records: 0,
            bytes_max,
        }
    }

    /// The memory in use.
    pub(super) fn bytes(&self) -> usize {
        self.addresses.allocation_size() + self.block_bytes + 8 * self.superseded.capacity()
    }

    /// The first key always fits, so that every pass makes progress.
    fn can_allocate(&self, bytes: usize) -> bool {
        self.blocks.is_empty() || self.bytes() + bytes <= self.bytes_max
    }

    /// Adds the next record, which supersedes no other if `key` is `None`. Returns false, and
    /// changes nothing, if the map is full.
    pub(super) fn push(&mut self, key: Option<&[u8]>) -> bool {
        let words = self.records as usize / 64 + 1;
        if words > self.superseded.len() {
            let grows = self.superseded.len() == self.superseded.capacity();
            if self.records > u32::MAX - 128 || grows && !self.can_allocate(16 * words.max(2)) {
                return false;
            }
            self.superseded.push(0);
        }
        if let Some(key) = key {
            let hash = hash(&self.hasher, key);
            match self.find(hash, key) {
                Some(address) => self.supersede(address),
                None if self.insert(hash, key) => {}
                None => return false,
            }
        }
        self.records += 1;
        true
    }

    fn find(&self, hash: u64, key: &[u8]) -> Option<u32> {
        let is_key = |address: &u32| key_at(&self.blocks, *address) == key;
        self.addresses.find(hash, is_key).copied()
    }

    fn supersede(&mut self, address: u32) {
        let earlier = number_at(entry(&self.blocks, address), 0);
        self.superseded[earlier as usize / 64] |= 1 << (earlier % 64);
        let block = &mut self.blocks[(address >> POSITION_BITS) as usize];
        block[address as usize % BLOCK_BYTES_MAX..][..4]
            .copy_from_slice(&self.records.to_ne_bytes());
    }

    fn insert(&mut self, key_hash: u64, key: &[u8]) -> bool {
        let len = ENTRY_HEADER_BYTES + key.len();
        let has_space = self
            .blocks
            .last()
            .is_some_and(|it| it.capacity() - it.len() >= len);
        let block_bytes = (self.bytes_max / 64).min(BLOCK_BYTES_MAX).max(len);
        let block_bytes = if has_space { 0 } else { block_bytes };
        // A full table doubles, and both exist for a moment.
        let is_table_full = self.addresses.len() == self.addresses.capacity();
        let table_bytes = if is_table_full {
            2 * self.addresses.allocation_size()
        } else {
            0
        };
        if !self.can_allocate(block_bytes + table_bytes)
            || !has_space && self.blocks.len() == BLOCKS_MAX
        {
            return false;
        }
        if !has_space {
            self.blocks.push(Vec::with_capacity(block_bytes));
            self.block_bytes += block_bytes;
        }
        let index = self.blocks.len() - 1;
        let block = &mut self.blocks[index];
        let address = (index << POSITION_BITS | block.len()) as u32;
        block.extend_from_slice(&self.records.to_ne_bytes());
        block.extend_from_slice(&(key.len() as u32).to_ne_bytes());
        block.extend_from_slice(key);
        let rehash = |address: &u32| hash(&self.hasher, key_at(&self.blocks, *address));
        self.addresses.insert_unique(key_hash, address, rehash);
        true
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.find(hash(&self.hasher, key), key).is_some()
    }

    /// Whether a later record has the key of the record with this number.
    pub(super) fn is_superseded(&self, number: u64) -> bool {
        let word = self.superseded.get((number / 64) as usize);
        word.is_some_and(|word| word & 1 << (number % 64) != 0)
    }
}
