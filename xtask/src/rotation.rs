//! Choices that change with the commit, so that bounded runs of CI cover everything over time, and
//! a second run of one commit repeats the first.

use std::process::Command;

use crate::process::{Failure, output, root};

/// The distance between the seeds of two commits, so that their runs of seeds do not overlap.
const SEEDS_PER_COMMIT: u64 = 10_000;

/// The first six digits of the hash of `HEAD`. Seeds then stay below those of clusters.
pub(crate) fn commit() -> Result<u64, Failure> {
    let hash = output(
        Command::new("git")
            .current_dir(root())
            .args(["rev-parse", "HEAD"]),
    )?;
    let number = u64::from_str_radix(hash.get(..6).unwrap_or_default(), 16);
    number.map_err(|_| Failure::Found(format!("{hash} is not a commit's hash")))
}

/// Parses a seed: a number, or `commit`.
pub(crate) fn seed(text: &str, usage: &'static str) -> Result<u64, Failure> {
    match text {
        "commit" => Ok(commit()? * SEEDS_PER_COMMIT),
        _ => text.parse().map_err(|_| Failure::Usage(usage)),
    }
}

/// At most `count` consecutive items, from a position that `turn` selects.
pub(crate) fn window<T: Copy>(all: &[T], count: usize, turn: u64) -> Vec<T> {
    let start = turn.checked_rem(all.len() as u64).unwrap_or(0) as usize;
    all[start..]
        .iter()
        .chain(&all[..start])
        .take(count)
        .copied()
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_wraps_around_and_repeats_no_item() {
        assert_eq!(window(&[1, 2, 3], 2, 5), [3, 1]);
        assert_eq!(window(&[1, 2, 3], 9, 1), [2, 3, 1]);
    }
}
