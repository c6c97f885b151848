//! `ottla-clean`: binds a clean shutdown marker to the log ends of that shutdown.
//!
//! A backup of a running node has no marker. If it is copied over a stopped node, that node's
//! marker stays, and would vouch for older logs.
//!
//! | the file | the marker |
//! | --- | --- |
//! | is absent or invalid, or has another broker epoch | counts: Kafka or an earlier release wrote it |
//! | matches `recovery-point-offset-checkpoint` | counts |
//! | does not | is ignored |
//!
//! The file has a version byte, the broker epoch, the CRC-32 of that checkpoint, and its own.

use alloc::vec::Vec;

/// The file's name in a log directory.
pub const SEAL_FILE: &str = "ottla-clean";
const VERSION: u8 = 1;

fn encode(broker_epoch: i64, checksum: &[u8]) -> Vec<u8> {
    let mut file = [&[VERSION][..], &broker_epoch.to_be_bytes(), checksum].concat();
    file.extend(crc32fast::hash(&file).to_be_bytes());
    file
}

/// The file for a shutdown that has written this checkpoint.
#[must_use]
pub fn format(broker_epoch: i64, recovery_points: &[u8]) -> Vec<u8> {
    encode(
        broker_epoch,
        &crc32fast::hash(recovery_points).to_be_bytes(),
    )
}

/// Whether `file` shows that the logs were replaced after the marker of `broker_epoch` was written.
#[must_use]
pub fn is_broken(file: &[u8], broker_epoch: i64, recovery_points: &[u8]) -> bool {
    let applies = file
        .get(9..13)
        .is_some_and(|it| encode(broker_epoch, it) == file);
    applies && format(broker_epoch, recovery_points) != file
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_has_its_golden_bytes() {
        assert_eq!(
            format(7, b"0\n0\n"),
            [
                1, 0, 0, 0, 0, 0, 0, 0, 7, 227, 107, 125, 134, 126, 192, 168, 174
            ]
        );
    }

    proptest::proptest! {
        #[test]
        fn only_another_checkpoint_of_the_same_epoch_breaks_it(own: u8, found: u8, epoch in 6..9_i64) {
            let file = format(7, &[own]);
            assert!(!is_broken(&file, epoch, &[own]) && !is_broken(&[], epoch, &[found]));
            assert_eq!(is_broken(&file, epoch, &[found]), epoch == 7 && own != found);
        }
    }
}
