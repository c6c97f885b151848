//! Many open connections.

use std::fs;

use rustix::process::{Resource, getrlimit};

use super::{
    node::Node,
    steps::{Outcome, ensure, retry, timed},
    table::Figures,
    wire::{self, Request},
};
use crate::bench::protocol::Connection;

/// The file descriptors that a broker needs besides those of the measured connections.
const OTHER_DESCRIPTORS: usize = 2_000;

pub(super) fn measure(node: &mut Node, count: usize, figures: &mut Figures) -> Outcome {
    ensure_descriptors(count)?;
    node.set_baseline();
    let mut connections = Vec::new();
    let opened = timed(|| {
        for _ in 0..count {
            let mut connection = wire::connect(node.address())?;
            request_metadata(&mut connection)?;
            connections.push(connection);
        }
        Ok(())
    });
    figures.add("opening, with a request on each, ms", opened?);
    node.measure_beside(count, figures)?;
    let served = timed(|| connections.iter_mut().try_for_each(request_metadata))?;
    figures.add("another request on each, ms", served);

    let descriptors = || fs::read_dir(format!("/proc/{}/fd", node.broker.pid()));
    let closed = timed(|| {
        drop(connections);
        retry(|| {
            let left = descriptors()?.count();
            ensure(left < OTHER_DESCRIPTORS / 2, || {
                format!("the broker still has {left} file descriptors")
            })
        })
    });
    figures.add("closing, ms", closed?);
    Ok(())
}

/// Fails unless the limit on open files allows `connections`. A broker at its limit would leave
/// further ones waiting.
pub(super) fn ensure_descriptors(connections: usize) -> Outcome {
    let needed = connections + OTHER_DESCRIPTORS;
    let limit = getrlimit(Resource::Nofile).current;
    ensure(limit.is_none_or(|it| it >= needed as u64), || {
        format!("{connections} connections need a limit of {needed} open files")
    })
}

/// Sends Metadata v9 for no topics, and checks that the response lists the broker.
fn request_metadata(connection: &mut Connection) -> Outcome {
    // No topic creation, and no authorized operations.
    let request = Request::new(3, 9).count(0).raw(&[0; 3]).frame();
    let mut response = wire::call(connection, &request)?;
    response.skip_header()?;
    ensure(response.count()? == 1, || "no broker in Metadata".into())
}
