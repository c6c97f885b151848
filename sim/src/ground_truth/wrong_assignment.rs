//! Invariant: a SyncGroup response carries an assignment that the group leader sent for that
//! generation. An older one may leave partitions without an owner until some later rebalance.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ottla_wire::{
    Decoder, Message, Str,
    messages::{RequestHeader, ResponseHeader, SyncGroupRequest, SyncGroupResponse},
};

use crate::{comparisons, probes::Exchange};

pub(super) const NAME: &str = "wrong_assignment";
pub(super) const PROMISE: &str =
    "A member gets an assignment that the group leader sent for its generation.";

/// The coordinator computes the assignments of these groups while they are consumer groups.
const MIGRATING_GROUPS: [&str; 2] = ["subscribers", "copiers"];

/// A group and one of its generations.
type Generation = (Str, i32);

#[derive(Default)]
pub(super) struct Assignments {
    /// A static member takes over the assignment of another member id, so ids are not compared.
    sent: BTreeMap<Generation, BTreeSet<Bytes>>,
    /// By connection and correlation id.
    requests: BTreeMap<(u64, i32), Generation>,
}

impl Assignments {
    /// Returns the violation, if the frame is one. A frame that does not decode is not.
    pub(super) fn on_frame(
        &mut self,
        connection: u64,
        is_response: bool,
        Exchange {
            api,
            version,
            correlation_id,
        }: Exchange,
        frame: Bytes,
    ) -> Option<String> {
        let mut decoder = Decoder::new(frame);
        if !is_response {
            RequestHeader::decode(&mut decoder, api.request_header_version(version)).ok()?;
            let request = SyncGroupRequest::decode(&mut decoder, version).ok()?;
            if MIGRATING_GROUPS.contains(&request.group_id.as_str()) {
                return None;
            }
            let generation = (request.group_id, request.generation_id);
            let assignments = request.assignments.into_iter().map(|it| it.assignment);
            self.sent
                .entry(generation.clone())
                .or_default()
                .extend(assignments);
            self.requests
                .insert((connection, correlation_id), generation);
            return None;
        }
        let generation = self.requests.remove(&(connection, correlation_id))?;
        ResponseHeader::decode(&mut decoder, api.response_header_version(version)).ok()?;
        let response = SyncGroupResponse::decode(&mut decoder, version).ok()?;
        let is_valid =
            response.error_code != 0 || self.sent.get(&generation)?.contains(&response.assignment);
        comparisons::add(NAME, (response.error_code == 0).into());
        let (group, number) = generation;
        (!is_valid).then(|| {
            format!(
                "a member of {group} got an assignment that no leader sent for generation {number}"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use ottla_wire::messages::{ApiKey, sync_group_request::SyncGroupRequestAssignment};

    use super::*;

    #[test]
    fn assignment_of_another_generation_is_a_violation() {
        let mut assignments = Assignments::default();
        let mut sync = |generation_id, sent: &'static str, received: &'static str| {
            let exchange = Exchange {
                api: ApiKey::SyncGroup,
                version: 0,
                correlation_id: 1,
            };
            let request = SyncGroupRequest {
                generation_id,
                assignments: vec![SyncGroupRequestAssignment {
                    assignment: sent.into(),
                    ..Default::default()
                }],
                ..Default::default()
            };
            let response = SyncGroupResponse {
                assignment: received.into(),
                ..Default::default()
            };
            let request = [
                RequestHeader::default().to_bytes(1).unwrap(),
                request.to_bytes(0).unwrap(),
            ];
            let response = [
                ResponseHeader::default().to_bytes(0).unwrap(),
                response.to_bytes(0).unwrap(),
            ];
            assert_eq!(
                assignments.on_frame(7, false, exchange, request.concat().into()),
                None
            );
            assignments.on_frame(7, true, exchange, response.concat().into())
        };
        assert_eq!(sync(1, "a", "a"), None);
        assert!(sync(2, "b", "a").is_some());
    }
}
