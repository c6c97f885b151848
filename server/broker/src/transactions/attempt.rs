//! A tagged field of WriteTxnMarkers that lets a leader recognize a delayed version 1 marker
//! (KAFKA-19446). Kafka ignores the field.

use bytes::Buf;
use ottla_core::transaction::delayed::EPOCHS_TO_RETURN;
use ottla_wire::codec::RawTaggedField;

/// Far above the tags that Kafka assigns. Another layout needs another tag.
const TAG: u32 = 20_001;

/// One attempt to write a marker to some partitions.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Attempt {
    /// Increases within a coordinator epoch.
    pub(crate) number: u64,
    /// The leader epoch of each partition, in the order of the request.
    pub(super) leader_epochs: Vec<i32>,
}

impl Attempt {
    pub(super) fn encode(&self) -> RawTaggedField {
        let epochs = self.leader_epochs.iter().flat_map(|it| it.to_be_bytes());
        let data = self.number.to_be_bytes().into_iter().chain(epochs);
        RawTaggedField {
            tag: TAG,
            data: data.collect(),
        }
    }

    pub(crate) fn decode(fields: &[RawTaggedField]) -> Option<Self> {
        let mut data = &fields.iter().find(|it| it.tag == TAG)?.data[..];
        Some(Self {
            number: data.try_get_u64().ok()?,
            leader_epochs: std::iter::from_fn(|| data.try_get_i32().ok()).collect(),
        })
    }

    /// Whether another leader of the partition at `position` may have served a later attempt.
    pub(crate) fn is_outdated(&self, position: usize, leader_epoch: i32) -> bool {
        let sent_to = self.leader_epochs.get(position);
        sent_to.is_some_and(|it| leader_epoch.saturating_sub(*it) >= EPOCHS_TO_RETURN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempt_has_fixed_bytes_and_is_outdated_once_leadership_may_have_returned() {
        let attempt = Attempt {
            number: 7,
            leader_epochs: vec![3, 4],
        };
        let field = attempt.encode();
        assert_eq!(
            *field.data,
            [0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 3, 0, 0, 0, 4]
        );
        assert_eq!([0, 1].map(|at| attempt.is_outdated(at, 5)), [true, false]);
        assert_eq!(Attempt::decode(&[field]), Some(attempt));
    }
}
