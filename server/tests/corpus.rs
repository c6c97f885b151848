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

#[test]
fn every_corpus_input_passes_whole_and_truncated() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../core/fuzz/corpus");
    let replay = |target: &str, run: fn(&[u8])| {
        for input in fs::read_dir(corpus.join(target)).expect("each target has a corpus") {
            let data = fs::read(input.expect("an entry").path()).expect("a readable input");
            (0..=data.len())
                .rev()
                .step_by(17)
                .for_each(|len| run(&data[..len]));
        }
    };
    replay("journal", recovery::journal);
    replay("manifest", recovery::manifest);
    replay("recording", recovery::recording);
    replay("token", credentials::token);
    replay("key_store", credentials::key_store);
    replay("certificate", credentials::certificate);
}
