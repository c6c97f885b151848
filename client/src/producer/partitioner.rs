//! The default partitioner, for records without an explicit partition.
//!
//! A keyed record is hashed with murmur2, as in the Java client. Records without a key stick to one
//! partition for about a batch's worth of bytes, then switch (KIP-480, KIP-794). This fills batches
//! and spreads the load evenly over time.

use std::collections::BTreeMap;

use ottla_wire::Str;

use super::murmur2::partition_for_key;
use crate::random::SmallRng;

/// Tracks the sticky partition of each topic.
#[derive(Debug)]
pub(crate) struct Partitioner {
    rng: SmallRng,
    /// Bytes after which a topic moves to another partition.
    switch_after_bytes: usize,
    sticky: BTreeMap<Str, Sticky>,
}

#[derive(Debug)]
struct Sticky {
    partition: i32,
    bytes: usize,
}

impl Partitioner {
    pub(crate) fn new(seed: u64, switch_after_bytes: usize) -> Self {
        Self {
            rng: SmallRng::new(seed),
            switch_after_bytes,
            sticky: BTreeMap::new(),
        }
    }

    /// Chooses the partition for a record of size `bytes`. `partitions` is the topic's partition
    /// count. Partitions for which `has_leader` holds are preferred, if there are any.
    pub(crate) fn choose(
        &mut self,
        topic: &Str,
        key: Option<&[u8]>,
        bytes: usize,
        partitions: i32,
        has_leader: impl Fn(i32) -> bool,
    ) -> i32 {
        if let Some(key) = key {
            return partition_for_key(key, partitions);
        }
        // Records for a leaderless partition would wait, and might expire.
        let is_usable =
            |p: i32| p < partitions && (has_leader(p) || !(0..partitions).any(&has_leader));
        match self.sticky.get_mut(topic) {
            Some(sticky)
                if sticky.bytes < self.switch_after_bytes && is_usable(sticky.partition) =>
            {
                sticky.bytes += bytes;
                sticky.partition
            }
            _ => {
                let available: Vec<i32> = (0..partitions).filter(|p| has_leader(*p)).collect();
                self.switch(topic, bytes, partitions, &available)
            }
        }
    }

    fn switch(&mut self, topic: &Str, bytes: usize, partitions: i32, available: &[i32]) -> i32 {
        let before = self.sticky.get(topic).map(|s| s.partition);
        let partition = if available.is_empty() {
            self.rng.below(usize::try_from(partitions).unwrap_or(0)) as i32
        } else {
            let others = available.iter().filter(|&&p| Some(p) != before).count();
            let at = self.rng.below(others.max(1));
            let mut others = available.iter().copied().filter(|&p| Some(p) != before);
            others.nth(at).unwrap_or(available[0])
        };
        self.sticky
            .insert(topic.detach(), Sticky { partition, bytes });
        partition
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_without_a_key_stick_until_a_batch_is_full_then_move() {
        let mut partitioner = Partitioner::new(1, 100);
        let topic = Str::from_static("t");
        let chosen: Vec<i32> = (0..40)
            .map(|_| partitioner.choose(&topic, None, 25, 3, |_| true))
            .collect();
        for four in chosen.chunks(4) {
            assert!(four.iter().all(|p| *p == four[0]), "{chosen:?}");
        }
        assert!(
            chosen
                .chunks(4)
                .zip(chosen.chunks(4).skip(1))
                .all(|(a, b)| a[0] != b[0])
        );
        assert!((0..3).all(|p| chosen.contains(&p)));
    }

    #[test]
    fn leaderless_partitions_are_skipped_while_others_have_a_leader() {
        let mut partitioner = Partitioner::new(1, 1);
        let topic = Str::from_static("t");
        for _ in 0..20 {
            assert_eq!(partitioner.choose(&topic, None, 9, 3, |p| p == 2), 2);
        }
        assert!((0..3).contains(&partitioner.choose(&topic, None, 9, 3, |_| false)));
    }

    #[test]
    fn sticky_partition_switches_when_it_loses_its_leader() {
        let mut partitioner = Partitioner::new(1, 1000);
        let topic = Str::from_static("t");
        let first = partitioner.choose(&topic, None, 9, 3, |_| true);
        assert_eq!(partitioner.choose(&topic, None, 9, 3, |_| false), first);
        let next = partitioner.choose(&topic, None, 9, 3, |p| p != first);
        assert_ne!(next, first);
        assert_eq!(partitioner.choose(&topic, None, 9, 3, |_| true), next);
    }
}
