//! Allocates blocks of producer ids.
//!
//! A restored controller has forgotten its later blocks, but the brokers' logs may still have
//! their producers. A new producer with such an id could have its first batches acknowledged as
//! duplicates, and lost. Not every restore can be recognised, but each needs an election. After the
//! first quorum epoch, the clock therefore chooses the block: there is one for each millisecond.

use alloc::vec::Vec;

use ottla_wire::metadata::ProducerIdsRecord;

use super::{
    Controller, Decision, PRODUCER_ID_BLOCK_SIZE, ProducerIdBlock, RequestError, Response, brokers,
};
use crate::time::Timestamp;

/// Keeps ids exact in JSON, and a wrong clock from using them up. It is in the year 2223.
const MILLISECONDS_MAX: i64 = 8_000_000_000_000;

impl Controller {
    pub(super) fn allocate_producer_ids(
        &self,
        now: Timestamp,
        broker_id: i32,
        broker_epoch: Option<i64>,
    ) -> Result<Decision, RequestError> {
        let registered = self.image().broker(broker_id).map(|broker| broker.epoch);
        if broker_epoch.is_some() && broker_epoch != registered {
            return Err(brokers::STALE_EPOCH);
        }
        let mut first = self.image().next_producer_id();
        if self.active_epoch() > Some(1) && !self.has_consecutive_producer_ids {
            first = first.max(now.0.clamp(0, MILLISECONDS_MAX) * PRODUCER_ID_BLOCK_SIZE);
        }
        let record = ProducerIdsRecord {
            broker_id,
            broker_epoch: registered.unwrap_or(-1),
            next_producer_id: first + PRODUCER_ID_BLOCK_SIZE,
            ..Default::default()
        };
        Ok(Decision {
            records: Vec::from([record.into()]),
            response: Response::ProducerIds(ProducerIdBlock {
                first,
                length: PRODUCER_ID_BLOCK_SIZE,
            }),
        })
    }
}
