//! Replays the corpora of the file format and security fuzz targets as regression tests.

use std::fs;
use std::path::Path;

#[path = "../fuzz/src/files.rs"]
#[expect(
    unreachable_pub,
    reason = "it is shared with the fuzz targets, where it is a module too"
)]
mod files;

#[path = "../fuzz/src/validator.rs"]
#[expect(unreachable_pub, reason = "it is shared with the fuzz target")]
mod validator;

#[path = "../fuzz/src/security.rs"]
#[expect(unreachable_pub, reason = "it is shared with the fuzz targets")]
mod security;

#[test]
fn every_corpus_input_passes() {
    for (target, _) in files::TARGETS {
        replay(target, |data| files::run(target, data));
    }
    for (target, _) in security::TARGETS {
        replay(target, |data| security::run(target, data));
    }
}

#[test]
fn consumers_can_read_every_batch_that_the_validator_accepts() {
    replay("validator", validator::run);
}

fn replay(target: &str, run: impl Fn(&[u8])) {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus");
    let inputs = fs::read_dir(corpus.join(target)).expect("each target has a corpus");
    let mut count = 0;
    for input in inputs {
        let data = fs::read(input.expect("an entry").path()).expect("a readable input");
        run(&data);
        // The corpus is small, so also try every truncation and a corruption of every byte.
        for cut in 0..data.len() {
            run(&data[..cut]);
            let mut flipped = data.clone();
            flipped[cut] ^= 0x81;
            run(&flipped);
        }
        count += 1;
    }
    assert!(count > 0, "{target} has no inputs");
}
