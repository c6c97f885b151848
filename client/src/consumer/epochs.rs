//! The leader epochs of the records that a consumer has returned from a partition.
//!
//! A leader that lacks the consumer's epoch names the end of an earlier one. After two unclean
//! elections, that epoch may have ended sooner in what the consumer read (compare KIP-279).

/// Beyond this, the oldest epochs are forgotten.
const EPOCHS_MAX: usize = 64;

/// The first offset of each epoch. Both ascend.
#[derive(Debug, Default)]
pub(super) struct ReadEpochs(Vec<(i64, i32)>);

impl ReadEpochs {
    /// The position has moved on from `from`, to these offsets after records of these epochs.
    pub(super) fn advance(&mut self, mut from: i64, positions: impl Iterator<Item = (i64, i32)>) {
        for (offset, epoch) in positions {
            if offset > from && epoch > self.0.last().map_or(-1, |it| it.1) {
                self.0.push((from, epoch));
            }
            from = offset;
        }
        self.0.drain(..self.0.len().saturating_sub(EPOCHS_MAX));
    }

    /// Forgets the records from `offset` on.
    pub(super) fn truncate(&mut self, offset: i64) {
        self.0.retain(|it| it.0 < offset);
    }

    /// The last position that a leader may share whose log has `epoch` up to `end`. If its epoch is
    /// an earlier one, the next fetch checks that too.
    pub(super) fn shared(&self, (end, epoch): (i64, i32)) -> (i64, i32) {
        let later = self.0.iter().find(|it| epoch >= 0 && it.1 > epoch);
        let end = later.map_or(end, |it| it.0.min(end));
        let last = self.0.iter().rfind(|it| it.0 < end);
        (end, last.map_or(epoch, |it| it.1.min(epoch)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn divergence_is_where_the_leaders_epoch_ends_on_either_side() {
        let mut read = ReadEpochs::default();
        read.advance(2, [(3, 1), (16, 1), (17, 4), (24, 4), (24, 5)].into_iter());
        for (leader, shared) in [
            ((41, 2), (16, 1)),
            ((20, 4), (20, 4)),
            ((9, 2), (9, 1)),
            ((9, 0), (2, 0)),
            ((30, 4), (30, 4)),
        ] {
            assert_eq!(read.shared(leader), shared);
        }
        read.truncate(16);
        assert_eq!(read.shared((41, 2)), (41, 1));
    }
}
