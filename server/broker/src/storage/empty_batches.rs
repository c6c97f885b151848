//! A consumer's read, which passes over [`empty_batches`].

use bytes::Bytes;
use ottla_core::log::{
    index::txn::AbortedTxn,
    read::{self, empty_batches},
};
use ottla_io::Io;

use super::{PartitionHandle, ReadError, ReadPlan};

/// The most reads in search of a record. Each passes a segment or a response of empty batches.
const READS_MAX: usize = 1024;

impl<I: Io> PartitionHandle<I> {
    /// Removes the empty batches from the result of a read, and reads on if nothing else is left.
    /// If no record follows or fits, the result is the last empty batch.
    pub(crate) async fn pass_empty_batches(
        &self,
        plan: &ReadPlan,
        (records, mut aborted): (Bytes, Vec<AbortedTxn>),
    ) -> Result<(Bytes, Vec<AbortedTxn>), ReadError> {
        let mut records = empty_batches::remove(records, plan.end);
        for _ in 0..READS_MAX {
            let (Some(from), Some(first)) = (empty_batches::end_of(&records), plan.plan) else {
                break;
            };
            let mut next = Box::new(plan.clone());
            self.plan_again(&mut next, &read::ReadPlan { from, ..first })?;
            let read = Box::pin(self.read_with_aborted(&next)).await?;
            if read.0.is_empty() {
                break;
            }
            (records, aborted) = (empty_batches::remove(read.0, plan.end), read.1);
        }
        Ok((records, aborted))
    }
}
