//! Replays the corpora of the fuzz targets that need more than `ottla-core`.

#![expect(
    clippy::disallowed_methods,
    reason = "this test runs outside the simulator"
)]

use std::{fs, path::Path};

#[path = "../../core/fuzz/src/credentials.rs"]
pub mod credentials;
#[path = "../../core/fuzz/src/recovery.rs"]
pub mod recovery;

fn inputs(target: &str) -> impl Iterator<Item = Vec<u8>> {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../core/fuzz/corpus");
    let files = fs::read_dir(corpus.join(target)).expect("each target has a corpus");
    files.map(|it| fs::read(it.expect("an entry").path()).expect("a readable input"))
}

/// A corpus that a format has left behind would keep the fuzzer out of the parser.
#[test]
fn corpora_of_checksummed_formats_pass_their_parsers() {
    for (target, run) in [
        ("journal", recovery::journal as fn(&[u8]) -> bool),
        ("manifest", recovery::manifest),
        ("recording", recovery::recording),
    ] {
        assert!(inputs(target).filter(|it| run(it)).count() >= 2, "{target}");
    }
}

#[test]
fn every_corpus_input_passes_whole_and_truncated() {
    let replay = |target: &str, run: fn(&[u8])| {
        for data in inputs(target) {
            (0..=data.len())
                .rev()
                .step_by(17)
                .for_each(|len| run(&data[..len]));
        }
    };
    replay("journal", |it| _ = recovery::journal(it));
    replay("manifest", |it| _ = recovery::manifest(it));
    replay("recording", |it| _ = recovery::recording(it));
    replay("token", credentials::token);
    replay("key_store", credentials::key_store);
    replay("certificate", credentials::certificate);
}
