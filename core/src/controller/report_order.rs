//! Rejects an AssignReplicasToDirs request that arrives after a later one of its broker.
//!
//! A request that has timed out may still arrive. It could then depose a leader that relies on its
//! lease again, or bring back a replica that has since been reported as lost. So each request names
//! the controller's epoch and has a rising number. After a success, no earlier one is accepted.
//!
//! Kafka's brokers do not number their requests, and its controllers ignore the field.

use alloc::collections::BTreeMap;

use bytes::Bytes;
use ottla_wire::{RawTaggedField, messages::AssignReplicasToDirsRequest};

use super::RequestError;
use crate::metadata::MetadataImage;

/// The tag of [`ReportOrder::field`], far from the tags that Kafka assigns.
const REPORT_ORDER_TAG: u32 = 0x6f7b;

/// The latest report of each broker, in one epoch of the active controller.
#[derive(Debug)]
pub struct ReportOrder {
    epoch: i32,
    /// The broker epoch and the number, by broker id.
    latest: BTreeMap<i32, (i64, u64)>,
}

impl ReportOrder {
    /// The order of a controller that has just become active in `epoch`.
    #[must_use]
    pub fn new(epoch: i32) -> Self {
        let latest = BTreeMap::new();
        Self { epoch, latest }
    }

    /// The request's field for a process's report `number`, to the controller of `epoch`.
    #[must_use]
    pub fn field(epoch: i32, number: u64) -> RawTaggedField {
        let data = [&epoch.to_be_bytes()[..], &number.to_be_bytes()].concat();
        RawTaggedField {
            tag: REPORT_ORDER_TAG,
            data: Bytes::from(data),
        }
    }

    /// Records a request that the controller is about to decide on with `image`.
    ///
    /// # Errors
    /// NOT_CONTROLLER if a later report has arrived, or may have reached another controller.
    pub fn admit(
        &mut self,
        image: &MetadataImage,
        request: &AssignReplicasToDirsRequest,
    ) -> Result<(), RequestError> {
        let (id, broker_epoch) = (request.broker_id, request.broker_epoch);
        let is_registered = image.broker(id).is_some_and(|it| it.epoch == broker_epoch);
        // The controller itself rejects a stale broker epoch.
        let Some((epoch, number)) = position(request).filter(|_| is_registered) else {
            return Ok(());
        };
        let latest = self.latest.get(&id).filter(|it| it.0 == broker_epoch);
        if epoch != self.epoch || latest.is_some_and(|it| number <= it.1) {
            return Err(RequestError::not_controller());
        }
        self.latest.insert(id, (broker_epoch, number));
        Ok(())
    }
}

/// The controller epoch and the number of a request that has them.
fn position(request: &AssignReplicasToDirsRequest) -> Option<(i32, u64)> {
    let mut fields = request.unknown_tagged_fields.iter();
    let field = fields.find(|it| it.tag == REPORT_ORDER_TAG)?;
    let (epoch, number) = field.data.split_first_chunk()?;
    let number = u64::from_be_bytes(*number.first_chunk()?);
    Some((i32::from_be_bytes(*epoch), number))
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use ottla_wire::metadata::RegisterBrokerRecord;

    use super::*;
    use crate::metadata::MetadataDelta;

    const EPOCH: i32 = 7;

    fn image_with(brokers: &[(i32, i64)]) -> MetadataImage {
        let mut image = MetadataImage::default();
        for &(broker_id, broker_epoch) in brokers {
            let record = RegisterBrokerRecord {
                broker_id,
                broker_epoch,
                ..Default::default()
            };
            let replayed = image.replay(&record.into(), &mut MetadataDelta::default());
            replayed.unwrap();
        }
        image
    }

    fn report(broker: (i32, i64), position: Option<(i32, u64)>) -> AssignReplicasToDirsRequest {
        let field = position.map(|(epoch, number)| ReportOrder::field(epoch, number));
        AssignReplicasToDirsRequest {
            broker_id: broker.0,
            broker_epoch: broker.1,
            unknown_tagged_fields: Vec::from_iter(field),
            ..Default::default()
        }
    }

    #[test]
    fn only_a_brokers_latest_report_to_this_controller_is_admitted() {
        let (image, mut order) = (image_with(&[(1, 10), (2, 20)]), ReportOrder::new(EPOCH));
        for (broker, position, is_admitted) in [
            ((1, 10), Some((EPOCH, 5)), true),
            ((1, 10), Some((EPOCH, 5)), false),
            ((1, 10), Some((EPOCH, 4)), false),
            ((2, 20), Some((EPOCH, 1)), true),
            ((1, 10), Some((EPOCH - 1, 6)), false),
            ((1, 10), Some((EPOCH + 1, 6)), false),
            ((1, 10), None, true),
            ((1, 10), Some((EPOCH, 6)), true),
        ] {
            let result = order.admit(&image, &report(broker, position));
            assert_eq!(result.is_ok(), is_admitted, "{broker:?} {position:?}");
        }
    }

    #[test]
    fn restarted_broker_has_new_numbers_and_its_earlier_process_changes_nothing() {
        let mut order = ReportOrder::new(EPOCH);
        let mut admits = |registered, broker_epoch, number| {
            let request = report((1, broker_epoch), Some((EPOCH, number)));
            let image = image_with(&[(1, registered)]);
            order.admit(&image, &request).is_ok()
        };
        assert!(admits(10, 10, 9));
        assert!(admits(11, 11, 2));
        assert!(admits(11, 10, 10));
        assert!(!admits(11, 11, 1));
        assert!(admits(11, 11, 3));
    }
}
