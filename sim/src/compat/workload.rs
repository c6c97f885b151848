//! Deprecated names of `workload`.

#[deprecated(note = "use `faulty_producer`")]
#[doc(hidden)]
pub mod forger {
    use crate::workload::faulty_producer::FaultyProducerPlan;

    #[deprecated(note = "use `FaultyProducerPlan`")]
    #[doc(hidden)]
    pub type ForgerPlan = FaultyProducerPlan;
}

#[deprecated(note = "use `malformed_client`")]
#[doc(hidden)]
pub mod hostile {
    use tokio::sync::watch;

    use crate::{
        event::Recorder,
        io::SimIo,
        random::SimRandom,
        workload::{faulty_producer::FaultyProducerPlan, malformed_client},
    };

    #[deprecated(note = "use `malformed_client::run`")]
    #[doc(hidden)]
    pub async fn attack(
        io: SimIo,
        recorder: Recorder,
        plan: FaultyProducerPlan,
        random: SimRandom,
        stop: watch::Receiver<bool>,
    ) {
        malformed_client::run(io, recorder, plan, random, stop).await;
    }
}

#[deprecated(note = "use `list_offsets`")]
#[doc(hidden)]
pub mod timer {
    use tokio::sync::watch;

    pub use crate::workload::list_offsets::look_up;
    use crate::{
        event::{Recorder, TopicPartition, WorkloadEvent},
        io::SimIo,
        random::SimRandom,
        workload::list_offsets,
    };

    #[deprecated(note = "use `list_offsets::run`")]
    #[doc(hidden)]
    pub async fn look(
        io: SimIo,
        recorder: Recorder,
        bootstrap: String,
        partitions: Vec<TopicPartition>,
        random: SimRandom,
        stop: watch::Receiver<bool>,
    ) {
        list_offsets::run(io, recorder, bootstrap, partitions, random, stop).await;
    }

    #[deprecated(note = "use `list_offsets::request_event`")]
    #[doc(hidden)]
    #[must_use]
    pub fn asked(partition: &TopicPartition, time: i64) -> WorkloadEvent {
        list_offsets::request_event(partition, time)
    }
}
