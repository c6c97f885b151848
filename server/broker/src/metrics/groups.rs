//! The metrics of the group coordinator and of share partitions, read at scrape time.

use std::{fmt, sync::Arc};

use ottla_core::limits::{METRICS_GROUP_OFFSETS_MAX, METRICS_GROUP_TOPICS_MAX, METRICS_GROUPS_MAX};
use ottla_core::telemetry::push_label;
use ottla_io::Io;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
};

use super::{Exposition, exposition::labels, lag::Commits};
use crate::{coordinator::Groups, share::Shares};

pub(crate) struct GroupMetrics<I: Io>(pub(crate) Groups<I>, pub(crate) Arc<Shares<I>>);

impl<I: Io> fmt::Debug for GroupMetrics<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupMetrics").finish_non_exhaustive()
    }
}

impl<I: Io> Collector for GroupMetrics<I> {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let census = self.0.census();
        for (name, help, column) in [
            ("groups", "Groups of this coordinator, by type and state", 0),
            ("group_members", "Members of those groups", 1),
        ] {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (&(kind, state), counts) in &census {
                let labels = [("type", kind), ("state", state)];
                ConstGauge::new(counts[column] as i64).encode(family.encode_family(&labels)?)?;
            }
        }
        let ((sessions, partitions), counters) = (self.1.sizes(), &self.1.counters);
        for (name, help, value) in [
            ("share_sessions", "Open share sessions", sessions),
            (
                "share_partitions",
                "Share partitions that this node has loaded",
                partitions,
            ),
        ] {
            ConstGauge::new(value as i64).encode(encoder.encode_descriptor(
                name,
                help,
                None,
                MetricType::Gauge,
            )?)?;
        }
        for (name, help, counter) in [
            (
                "share_records_delivered",
                "Records that share group members have acquired",
                &counters.delivered,
            ),
            (
                "share_records_redelivered",
                "Those of them that had been delivered before",
                &counters.redelivered,
            ),
            (
                "share_dead_letters",
                "Dead letters that share groups have committed",
                &counters.dead_letters,
            ),
            (
                "share_dead_letter_failures",
                "Failed attempts to write a batch of dead letters",
                &counters.dead_letter_failures,
            ),
        ] {
            counter.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)?;
        }
        Ok(())
    }
}

/// Writes the series of each group, and returns the committed offsets for their lag.
pub(super) fn write_each<I: Io>(groups: &Groups<I>, out: &mut Exposition) -> Vec<Commits> {
    let (mut rows, mut commits) = (Vec::new(), Vec::new());
    let (mut offsets_left, mut omitted_groups, mut omitted_topics) =
        (METRICS_GROUP_OFFSETS_MAX, 0, 0);
    groups.for_each_status(|group| {
        if rows.len() == METRICS_GROUPS_MAX {
            omitted_groups += 1;
            return;
        }
        let id = labels(&[("group", group.id)]);
        for (topic, offsets) in group.committed() {
            if commits.len() == METRICS_GROUP_TOPICS_MAX || offsets.len() > offsets_left {
                omitted_topics += 1;
                continue;
            }
            offsets_left -= offsets.len();
            let mut labels = id.clone();
            push_label(&mut labels, "topic", topic);
            let (topic, offsets) = (topic.clone(), offsets.collect());
            commits.push(Commits {
                labels,
                topic,
                offsets,
            });
        }
        rows.push((
            id,
            (group.kind, group.state),
            group.members,
            group.rebalances,
        ));
    });
    out.omit("groups", omitted_groups);
    out.omit("group_topics", omitted_topics);
    let mut family = out.gauges(
        "ottla_group_state",
        "1 for a group's current type and state",
    );
    for (id, (kind, state), ..) in &rows {
        family.add(&format!("{id},type=\"{kind}\",state=\"{state}\""), 1);
    }
    let mut family = out.gauges("ottla_group_size", "Members of a group");
    for (id, _, members, _) in &rows {
        family.add(id, members);
    }
    let help = "Rebalances of a group since this coordinator loaded it";
    let mut family = out.counters("ottla_group_rebalances", help);
    for (id, .., rebalances) in &rows {
        family.add(id, rebalances);
    }
    commits
}
