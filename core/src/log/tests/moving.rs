//! Copying a partition directory while the log is in use.

use alloc::{
    collections::BTreeMap,
    string::{String, ToString as _},
    vec::Vec,
};

use proptest::prelude::*;

use super::{
    fixture::{Fixture, filled},
    model::{Op, Run, op},
};
use crate::log::{
    FileName, Listed, Request, Segment,
    moving::{Copied, obsolete_files},
};

/// The destination directory and the copy progress.
#[derive(Default)]
struct Copying {
    copied: Copied,
    files: BTreeMap<String, Vec<u8>>,
}

impl Copying {
    /// Copies one immutable chunk. Returns false if there is none.
    fn copy_chunk(&mut self, from: &Fixture, rest: u64) -> bool {
        let Some(chunk) = self.copied.next_chunk(&from.log.stable_ranges(), rest) else {
            return false;
        };
        let bytes = from.disk.read(&Request {
            file: chunk.file,
            mark: None,
            at: chunk.at,
            len: chunk.len as usize,
        });
        self.put(chunk.file, chunk.at, &bytes);
        self.copied.has_copied(chunk, bytes.len() as u64);
        true
    }

    fn put(&mut self, file: FileName, at: u64, bytes: &[u8]) {
        let copy = self.files.entry(file.to_string()).or_default();
        copy.truncate(at as usize);
        assert_eq!(copy.len() as u64, at, "{file} has a gap");
        copy.extend_from_slice(bytes);
    }

    /// Copies the remainder and returns its size in bytes.
    fn finish(&mut self, from: &Fixture) -> usize {
        let listed = from.disk.list();
        let mut copied = 0;
        for (file, at) in self.copied.rest(&listed) {
            let bytes = &from.disk.bytes(&file.to_string())[at as usize..];
            self.put(file, at, bytes);
            copied += bytes.len();
        }
        for file in obsolete_files(&self.list(), &listed) {
            self.files.remove(&file.to_string());
        }
        copied
    }

    /// Simulates a final copy that timed out, after which appends resumed.
    fn time_out_final_copy(&mut self, from: &Fixture) {
        self.finish(from);
        let listed = self.list();
        for file in self.copied.keep_whole(&listed) {
            self.files.remove(&file.to_string());
        }
    }

    fn list(&self) -> Vec<Listed> {
        let listed = self.files.iter().map(|(name, bytes)| Listed {
            name: name.clone(),
            len: bytes.len() as u64,
        });
        listed.collect()
    }

    /// Asserts that the copy equals the source.
    fn check(&self, from: &Fixture) {
        let listed = from.disk.list().into_iter().map(|listed| listed.name);
        let names: Vec<String> = listed.collect();
        let copied: Vec<String> = self.files.keys().cloned().collect();
        assert_eq!(copied, names);
        for (name, bytes) in &self.files {
            assert!(bytes == from.disk.bytes(name), "{name}");
        }
    }
}

#[test]
fn little_remains_to_copy_while_writes_are_paused() {
    let mut fixture = filled(9);
    let mut copying = Copying::default();
    let written = fixture.log.size();
    while copying.copy_chunk(&fixture, 0) {}
    let (bytes, upto) = copying.copied.progress(&fixture.log);
    assert_eq!((bytes, upto), (written, fixture.log.log_end()));
    fixture.append_later();
    fixture.write();
    let active = fixture.log.segments().next_back().map(Segment::base_offset);
    let (_, upto) = copying.copied.progress(&fixture.log);
    assert_eq!(Some(upto), active);
    assert!(copying.finish(&fixture) < written as usize / 2);
    copying.check(&fixture);
}

#[test]
fn partial_copy_of_a_deleted_file_is_removed() {
    let mut fixture = filled(3);
    let mut copying = Copying::default();
    // The copy failed after these bytes, and retention deleted the file before the retry.
    copying.put(FileName::Log(0), 0, b"the first");
    fixture.disk.remove(&FileName::Log(0).to_string());
    copying.finish(&fixture);
    copying.check(&fixture);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn copy_equals_the_source_despite_appends_failures_and_retention(
        ops in prop::collection::vec(
            (op(), 0..4usize, 0..600u64, prop::bool::weighted(0.1)),
            1..60,
        ),
    ) {
        let mut run = Run::new();
        let mut copying = Copying::default();
        for (op, chunks, rest, is_late) in ops {
            // A truncation or reopen releases the files, so the copy restarts.
            if matches!(op, Op::Truncate { .. } | Op::Restart | Op::LosePower { .. }) {
                copying = Copying::default();
            }
            run.step(op);
            for _ in 0..chunks {
                copying.copy_chunk(&run.fixture, rest);
            }
            if is_late {
                copying.time_out_final_copy(&run.fixture);
            }
        }
        run.mark_written();
        copying.finish(&run.fixture);
        copying.check(&run.fixture);
    }
}
