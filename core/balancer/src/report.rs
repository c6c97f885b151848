//! What a broker reports of its disks, and of the partitions that it leads.
//!
//! A report is a tagged field of BrokerHeartbeat, which Apache Kafka ignores and never sends.

use alloc::vec::Vec;

use ottla_wire::{RawTaggedField, Uuid};
use serde::{Deserialize, Serialize};

/// Far from the tags that Kafka assigns. Another format needs another tag.
const REPORT_TAG: u32 = 0x6fc0;

/// One broker's load over the last interval.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub(crate) directories: Vec<Directory>,
    /// The id of each topic, and the index and the load of its partitions.
    pub(crate) topics: Vec<(Uuid, Vec<(u32, Load)>)>,
}

/// A working log directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Directory {
    /// The directory id.
    pub id: Uuid,
    /// Whether it gets no new replicas.
    pub is_cordoned: bool,
    /// The size of its file system.
    pub total_bytes: u64,
    /// What the broker may still write there.
    pub usable_bytes: u64,
}

/// The local size of a partition, and its traffic in bytes per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Load {
    pub(crate) bytes: u64,
    pub(crate) write_rate: u64,
    pub(crate) read_rate: u64,
}

impl Directory {
    /// The bytes that fit before it is `percent` full. Negative if it is fuller.
    pub(crate) fn room_below(&self, percent: u64) -> f64 {
        let used = self.total_bytes.saturating_sub(self.usable_bytes);
        self.total_bytes as f64 * percent as f64 / 100.0 - used as f64
    }
}

impl Report {
    /// The field for a heartbeat.
    #[must_use]
    pub fn field(&self) -> RawTaggedField {
        let data = postcard::to_vec(self).expect("a vector has room for any report");
        RawTaggedField {
            tag: REPORT_TAG,
            data: data.into(),
        }
    }

    /// Removes the report from a heartbeat's fields. An invalid one counts as none.
    pub(crate) fn take(fields: &mut Vec<RawTaggedField>) -> Option<Self> {
        let at = fields.iter().position(|it| it.tag == REPORT_TAG)?;
        postcard::from_bytes(&fields.remove(at).data).ok()
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use proptest::prelude::*;

    use super::*;

    fn example() -> Report {
        let directory = Directory {
            id: Uuid([1; 16]),
            is_cordoned: true,
            total_bytes: 300,
            usable_bytes: 7,
        };
        let load = Load {
            bytes: 128,
            write_rate: 4,
            read_rate: 5,
        };
        Report {
            directories: vec![directory],
            topics: vec![(Uuid([2; 16]), vec![(3, load)])],
        }
    }

    #[test]
    fn report_has_its_golden_bytes_and_leaves_the_other_fields() {
        let field = example().field();
        let directories = [&[1, 16][..], &[1; 16], &[1, 0xac, 2, 7]].concat();
        let topics = [&[1, 16][..], &[2; 16], &[1, 3, 0x80, 1, 4, 5]].concat();
        assert_eq!(field.data, [directories, topics].concat());
        let other = RawTaggedField {
            tag: 1,
            data: vec![9].into(),
        };
        let mut fields = vec![other.clone(), field];
        assert_eq!(Report::take(&mut fields), Some(example()));
        assert_eq!(fields, [other]);
    }

    proptest! {
        #[test]
        fn damaged_report_is_removed_without_a_panic(at in 0..46_usize, byte: u8, end in 0..47_usize) {
            let mut data = example().field().data.to_vec();
            data[at] = byte;
            data.truncate(end);
            let mut fields = vec![RawTaggedField { tag: REPORT_TAG, data: data.into() }];
            let _ = Report::take(&mut fields);
            prop_assert!(fields.is_empty());
        }
    }
}
