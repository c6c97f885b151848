//! Deprecated aliases of renamed items in `workload::raw`.

use std::time::Duration;

use crate::{
    event::TopicPartition,
    workload::raw::{AppendResult, RawClient, RawError},
};

#[deprecated(note = "use `AppendResult`")]
#[doc(hidden)]
pub type Written = AppendResult;

impl RawClient {
    #[deprecated(note = "use `pipeline_requests`")]
    #[doc(hidden)]
    pub async fn answers_in_turn(
        &mut self,
        partition: &TopicPartition,
        wait: Duration,
        count: u32,
    ) -> Result<Vec<(i32, i32)>, RawError> {
        self.pipeline_requests(partition, wait, count).await
    }
}
