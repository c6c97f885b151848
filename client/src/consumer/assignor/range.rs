//! The range assignor: splits each topic's partitions into consecutive ranges of nearly equal size.

use std::collections::BTreeMap;

use ottla_wire::Str;

use super::{Assignment, Subscription};
use crate::types::TopicPartition;

pub(super) fn assign(
    counts: &BTreeMap<Str, i32>,
    members: &BTreeMap<Str, Subscription>,
) -> Assignment {
    let mut assignment: Assignment = members.keys().map(|id| (id.clone(), Vec::new())).collect();
    // Static members sort first, by instance ID, so that a restart (which changes the member ID)
    // does not change the assignment.
    let mut ordered: Vec<(&Str, &Subscription)> = members.iter().collect();
    ordered.sort_by_key(|(id, s)| match &s.instance_id {
        Some(instance) => (0, instance, *id),
        None => (1, *id, *id),
    });
    for (topic, &count) in counts {
        let subscribers: Vec<&Str> = ordered
            .iter()
            .filter(|(_, s)| s.topics.contains(topic))
            .map(|(id, _)| *id)
            .collect();
        let Ok(subscriber_count) = i32::try_from(subscribers.len()) else {
            continue;
        };
        if subscriber_count == 0 {
            continue;
        }
        let (each, extra) = (count / subscriber_count, count % subscriber_count);
        let mut next = 0;
        for (i, subscriber) in (0..subscriber_count).zip(subscribers) {
            let run = next..next + each + i32::from(i < extra);
            next = run.end;
            if let Some(partitions) = assignment.get_mut(subscriber) {
                partitions.extend(run.map(|p| TopicPartition::new(topic.clone(), p)));
            }
        }
    }
    assignment
}
