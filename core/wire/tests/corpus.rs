//! Replays the fuzz corpora as regression tests.

use std::fs;
use std::path::Path;

#[path = "../../fuzz/src/lib.rs"]
#[expect(
    unreachable_pub,
    reason = "it is the library of another crate, which the fuzz targets call"
)]
mod fuzz;

#[test]
fn every_corpus_input_passes() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus");
    for (target, run) in fuzz::TARGETS {
        let inputs = fs::read_dir(corpus.join(target)).expect("each target has a corpus");
        let mut count = 0;
        for input in inputs {
            let data = fs::read(input.expect("an entry").path()).expect("a readable input");
            run(&data);
            // The corpus is small, so also try every truncation and a bit flip in every byte.
            for position in 0..data.len() {
                run(&data[..position]);
                let mut flipped = data.clone();
                flipped[position] ^= 0x81;
                run(&flipped);
            }
            count += 1;
        }
        assert!(count > 0, "{target} has no inputs");
    }
}
