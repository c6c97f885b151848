//! The range assignor: each topic is divided into consecutive ranges, in the members' order.

use alloc::{vec, vec::Vec};

use super::{Problem, Unit};

/// The units of each member.
pub(super) fn assign(problem: &Problem) -> Vec<Vec<Unit>> {
    let mut assigned = vec![Vec::new(); problem.members];
    for pool in &problem.pools {
        for &source in &pool.sources {
            let (size, count, mut first) = (problem.sizes[source], pool.members.len(), 0);
            for (position, &member) in pool.members.iter().enumerate().take(size) {
                let length = size / count + usize::from(position < size % count);
                assigned[member].extend((first..first + length).map(|index| (source, index)));
                first += length;
            }
        }
    }
    assigned
}
