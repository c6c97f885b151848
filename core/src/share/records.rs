//! The `__share_group_state` records, in Kafka's format: snapshots, and updates to the last one.

use alloc::vec::Vec;

use ottla_wire::{
    EncodeError,
    share::{
        CoordinatorKey, ShareSnapshotKey, ShareSnapshotValue, ShareUpdateKey, ShareUpdateValue,
        share_snapshot_value, share_update_value,
    },
};

use super::{ShareKey, StateBatch, StoredState};
use crate::{
    coordinator::{Record, unversioned, versioned},
    time::Timestamp,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// The snapshot epoch, the write time and the whole state.
    Snapshot(i32, Timestamp, StoredState),
    /// The epoch of the last snapshot, and what has changed.
    Update(i32, StoredState),
    Tombstone,
}

macro_rules! encode_batches {
    ($schema:ident, $state:expr) => {
        $state
            .batches
            .iter()
            .map(|it| $schema::StateBatch {
                first_offset: it.first,
                last_offset: it.last,
                delivery_state: it.state as i8,
                delivery_count: it.delivery_count,
                ..Default::default()
            })
            .collect()
    };
}

macro_rules! decode_state {
    ($value:expr, $state_epoch:expr) => {
        StoredState {
            state_epoch: $state_epoch,
            leader_epoch: $value.leader_epoch,
            start_offset: $value.start_offset,
            complete_count: $value.delivery_complete_count,
            batches: $value
                .state_batches
                .iter()
                .filter_map(|it| {
                    StateBatch::parse(
                        (it.first_offset, it.last_offset),
                        it.delivery_state,
                        it.delivery_count,
                    )
                })
                .collect::<Vec<_>>(),
        }
    };
}

pub(super) fn encode(key: &ShareKey, change: &Change) -> Result<Record, EncodeError> {
    let ShareKey {
        group: group_id,
        topic_id,
        partition,
    } = key.clone();
    let key = match change {
        Change::Update(..) => CoordinatorKey::ShareUpdate(ShareUpdateKey {
            group_id,
            topic_id,
            partition,
        }),
        _ => CoordinatorKey::ShareSnapshot(ShareSnapshotKey {
            group_id,
            topic_id,
            partition,
        }),
    };
    let value = match change {
        Change::Snapshot(snapshot_epoch, at, state) => Some(versioned(
            &ShareSnapshotValue {
                snapshot_epoch: *snapshot_epoch,
                state_epoch: state.state_epoch,
                leader_epoch: state.leader_epoch,
                start_offset: state.start_offset,
                delivery_complete_count: state.complete_count,
                create_timestamp: at.0,
                write_timestamp: at.0,
                state_batches: encode_batches!(share_snapshot_value, state),
                ..ShareSnapshotValue::default()
            },
            0,
        )?),
        Change::Update(snapshot_epoch, state) => Some(versioned(
            &ShareUpdateValue {
                snapshot_epoch: *snapshot_epoch,
                leader_epoch: state.leader_epoch,
                start_offset: state.start_offset,
                delivery_complete_count: state.complete_count,
                state_batches: encode_batches!(share_update_value, state),
                ..ShareUpdateValue::default()
            },
            0,
        )?),
        Change::Tombstone => None,
    };
    Ok(Record {
        key: key.to_bytes()?,
        value,
    })
}

pub(super) fn parse(record: &Record) -> Option<(ShareKey, Change)> {
    let (group, topic_id, partition, is_snapshot) =
        match CoordinatorKey::decode(record.key.clone()).ok()? {
            CoordinatorKey::ShareSnapshot(key) => (key.group_id, key.topic_id, key.partition, true),
            CoordinatorKey::ShareUpdate(key) => (key.group_id, key.topic_id, key.partition, false),
        };
    let change = match (&record.value, is_snapshot) {
        (None, _) => Change::Tombstone,
        (Some(bytes), true) => {
            let value: ShareSnapshotValue = unversioned(bytes)?;
            Change::Snapshot(
                value.snapshot_epoch,
                Timestamp(value.write_timestamp),
                decode_state!(value, value.state_epoch),
            )
        }
        (Some(bytes), false) => {
            let value: ShareUpdateValue = unversioned(bytes)?;
            Change::Update(value.snapshot_epoch, decode_state!(value, 0))
        }
    };
    Some((
        ShareKey {
            group: group.detach(),
            topic_id,
            partition,
        },
        change,
    ))
}
