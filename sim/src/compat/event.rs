//! Deprecated names of `event`.

use crate::event::{
    Annotation, BatchPosition, DeliveryGuarantee, Event, EventKind, IndexedSegment, NodeId,
    PartitionFiles, Persisted, Recorder, Recording, Replica, WorkloadEvent, WriteOutcome,
    first_divergence,
};

#[deprecated(note = "use `EventKind`")]
#[doc(hidden)]
pub type What = EventKind;

#[deprecated(note = "use `WorkloadEvent`")]
#[doc(hidden)]
pub type Work = WorkloadEvent;

#[deprecated(note = "use `DeliveryGuarantee`")]
#[doc(hidden)]
pub type Promise = DeliveryGuarantee;

#[deprecated(note = "use `Annotation`")]
#[doc(hidden)]
pub type Aside = Annotation;

#[deprecated(note = "use `WriteOutcome`")]
#[doc(hidden)]
pub type Survival = WriteOutcome;

#[deprecated(note = "use `Persisted`")]
#[doc(hidden)]
pub type Left = Persisted;

#[deprecated(note = "use `PartitionFiles`")]
#[doc(hidden)]
pub type Stored = PartitionFiles;

#[deprecated(note = "use `IndexedSegment`")]
#[doc(hidden)]
pub type Indexed = IndexedSegment;

#[deprecated(note = "use `BatchPosition`")]
#[doc(hidden)]
pub type PlacedBatch = BatchPosition;

#[deprecated(note = "use `first_divergence`")]
#[doc(hidden)]
#[must_use]
pub fn parting(replicas: &[Replica]) -> Option<String> {
    first_divergence(replicas)
}

impl Recorder {
    #[deprecated(note = "use `annotate`")]
    #[doc(hidden)]
    pub fn aside(&self, node: NodeId, make: impl FnOnce() -> Annotation) {
        self.annotate(node, make);
    }
}

impl Recording {
    #[deprecated(note = "use `events`")]
    #[doc(hidden)]
    #[must_use]
    pub fn kept(&self) -> &[Event] {
        self.events()
    }

    #[deprecated(note = "use `annotations`")]
    #[doc(hidden)]
    #[must_use]
    pub fn asides(&self) -> &[(usize, NodeId, Annotation)] {
        self.annotations()
    }
}

impl WorkloadEvent {
    #[deprecated(note = "use `is_simulator_only`")]
    #[doc(hidden)]
    #[must_use]
    pub fn is_seen_from_outside(&self) -> bool {
        self.is_simulator_only()
    }
}
