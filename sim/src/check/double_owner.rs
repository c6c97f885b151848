//! Invariant: within one generation of a group, a partition is assigned to one member.

use std::collections::BTreeMap;

use super::{Finding, History};
use crate::event::WorkloadEvent;

pub(super) const PROMISE: &str =
    "Within one generation of a group, a partition is assigned to one member.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let mut owners = BTreeMap::new();
    let mut doubles = Vec::new();
    for (index, work) in history.work.iter().enumerate() {
        let WorkloadEvent::Assigned {
            group,
            consumer,
            generation,
            partitions,
        } = work
        else {
            continue;
        };
        for partition in partitions.iter().filter(|_| *generation >= 0) {
            let (owner, first) = *owners
                .entry((group, generation, partition))
                .or_insert((consumer, index));
            if !history.is_same_member(*owner, *consumer) {
                let detail = format!(
                    "{partition} belongs to consumers {owner} and {consumer} in generation {generation} of {group}"
                );
                doubles.push(Finding::new(detail).promised(first).seen(index));
            }
        }
    }
    doubles
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, check};
    use crate::event::WorkloadEvent;

    #[test]
    fn replacement_of_a_static_member_is_not_a_second_owner() {
        let named = |consumer, instance: &str| WorkloadEvent::Named {
            consumer,
            instance: instance.into(),
        };
        let owners = |other| {
            let names = vec![named(1, "a"), named(2, other)];
            [names, vec![assigned(1, 4, &[0]), assigned(2, 4, &[0])]].concat()
        };
        assert_eq!(count_findings(check, owners("a"), vec![]), 0);
        assert_eq!(count_findings(check, owners("b"), vec![]), 1);
    }

    #[test]
    fn two_owners_in_one_generation_are_reported() {
        let one = || vec![assigned(1, 4, &[0]), assigned(2, 4, &[1])];
        assert_eq!(count_findings(check, one(), vec![]), 0);
        assert_eq!(
            count_findings(check, one(), vec![assigned(2, 5, &[0, 1])]),
            0
        );
        assert_eq!(
            count_findings(check, one(), vec![assigned(2, 4, &[0, 1])]),
            1
        );
    }
}
