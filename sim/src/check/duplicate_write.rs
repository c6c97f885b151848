//! Invariant: an idempotent producer's record is in the log at most once.

use std::collections::BTreeMap;

use super::{Finding, History};
use crate::event::{Contents, DeliveryGuarantee};

pub(super) const PROMISE: &str = "An idempotent producer's record is in the log at most once.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let mut duplicates = Vec::new();
    for (partition, log) in &history.logs {
        let mut first: BTreeMap<_, &i64> = BTreeMap::new();
        for (offset, contents) in log {
            if let Contents::Whole(record) = contents
                && history.promise(record.producer) == DeliveryGuarantee::Once
                && let Some(before) = first.insert(record, offset)
            {
                let detail = format!("{record} is in {partition} at {before} and at {offset}");
                let index_of = |offset| history.final_read_index(partition, offset);
                duplicates.push(
                    Finding::new(detail)
                        .promised(index_of(*before))
                        .seen(index_of(*offset)),
                );
            }
        }
    }
    duplicates
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, *};

    #[test]
    fn duplicate_record_is_reported() {
        assert_eq!(count_findings(check, vec![], log(&[0, 1, 2])), 0);
        assert_eq!(count_findings(check, vec![], log(&[0, 1, 0])), 1);
        let durable = vec![promised(DeliveryGuarantee::Durable)];
        assert_eq!(count_findings(check, durable, log(&[0, 1, 0])), 0);
    }
}
