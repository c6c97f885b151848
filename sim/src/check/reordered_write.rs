//! Invariant: an idempotent producer's records appear in a partition in the order in which it sent
//! them.

use std::collections::BTreeMap;

use super::{Finding, History};
use crate::event::{Contents, DeliveryGuarantee};

pub(super) const PROMISE: &str =
    "An idempotent producer's records are in a partition in the order in which it sent them.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let mut reordered = Vec::new();
    for (partition, log) in &history.logs {
        let mut last: BTreeMap<_, (u64, &i64)> = BTreeMap::new();
        for (offset, contents) in log {
            let Contents::Whole(record) = contents else {
                continue;
            };
            if history.promise(record.producer) != DeliveryGuarantee::Once {
                continue;
            }
            if let Some((before, previous)) =
                last.insert(record.producer, (record.sequence, offset))
                && before > record.sequence
            {
                let detail = format!(
                    "{record} is in {partition} at {offset}, after #{before} at {previous}"
                );
                let index_of = |offset| history.final_read_index(partition, offset);
                reordered.push(
                    Finding::new(detail)
                        .promised(index_of(*previous))
                        .seen(index_of(*offset)),
                );
            }
        }
    }
    reordered
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, *};

    #[test]
    fn record_after_a_later_sequence_number_is_reported() {
        assert_eq!(count_findings(check, vec![], log(&[0, 2, 3])), 0);
        assert_eq!(count_findings(check, vec![], log(&[0, 2, 1])), 1);
        let durable = vec![promised(DeliveryGuarantee::Durable)];
        assert_eq!(count_findings(check, durable, log(&[0, 2, 1])), 0);
    }
}
