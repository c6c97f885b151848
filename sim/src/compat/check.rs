//! Deprecated names of `check`.

use crate::{check::History, event::TopicPartition};

impl History<'_> {
    #[deprecated(note = "use `final_read_index`")]
    #[doc(hidden)]
    #[must_use]
    pub fn place(&self, partition: &TopicPartition, offset: i64) -> Option<usize> {
        self.final_read_index(partition, offset)
    }
}
