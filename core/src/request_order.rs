//! Which pipelined requests of one connection may overlap.
//!
//! Kafka serves one request at a time, so clients may expect a request to see the effects and the
//! results of their earlier ones. For example, a consumer that gets an end offset below the records
//! of the previous response computes a negative lag. A request therefore waits unless it is listed
//! here.

use ottla_wire::messages::ApiKey;

/// Whether a request starts while an `earlier` one has no response yet. `next` is `None` for an API
/// that [`ApiKey`] lacks. Requests always start, and get their responses, in order.
#[must_use]
pub fn may_overlap(earlier: ApiKey, next: Option<ApiKey>) -> bool {
    match next {
        // A fetch response can be large, so only one is built at a time.
        Some(ApiKey::Fetch) => earlier != ApiKey::Fetch,
        // The timeout of a re-authentication must not run behind a long poll.
        Some(ApiKey::SaslHandshake) | None => false,
        Some(next) => next == earlier || is_independent(next),
    }
}

/// The requests that a delay harms, and whose results depend on no pending request: they carry
/// their own epochs and sequence numbers, or are allowed to be stale.
fn is_independent(api: ApiKey) -> bool {
    use ApiKey as A;
    let of_clients = [
        A::Produce,
        A::Metadata,
        A::ApiVersions,
        A::FindCoordinator,
        A::Heartbeat,
        A::LeaveGroup,
        A::OffsetCommit,
        A::ConsumerGroupHeartbeat,
        A::ShareGroupHeartbeat,
        A::StreamsGroupHeartbeat,
        A::ShareFetch,
        A::ShareAcknowledge,
    ];
    // The tasks of a node share its connections.
    let of_nodes = [
        A::Vote,
        A::BeginQuorumEpoch,
        A::EndQuorumEpoch,
        A::BrokerHeartbeat,
        A::AlterPartition,
        A::AssignReplicasToDirs,
        A::AllocateProducerIds,
        A::Envelope,
        A::AddPartitionsToTxn,
        A::WriteTxnMarkers,
        A::InitializeShareGroupState,
        A::ReadShareGroupState,
        A::ReadShareGroupStateSummary,
        A::WriteShareGroupState,
        A::DeleteShareGroupState,
    ];
    of_clients.contains(&api) || of_nodes.contains(&api)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_that_can_observe_an_earlier_one_waits_for_it() {
        use ApiKey as A;
        for (earlier, next) in [
            (A::Fetch, A::ListOffsets),
            (A::Fetch, A::Fetch),
            (A::Produce, A::EndTxn),
            (A::OffsetCommit, A::OffsetFetch),
            (A::CreateTopics, A::IncrementalAlterConfigs),
            (A::CreateAcls, A::DeleteAcls),
            (
                A::AlterUserScramCredentials,
                A::DescribeUserScramCredentials,
            ),
            (A::SaslHandshake, A::SaslHandshake),
        ] {
            assert!(!may_overlap(earlier, Some(next)), "{earlier:?} {next:?}");
        }
        assert!(!may_overlap(A::Metadata, None));
    }

    #[test]
    fn writes_and_heartbeats_do_not_wait_behind_a_long_poll() {
        for next in [ApiKey::Produce, ApiKey::Heartbeat, ApiKey::Vote] {
            assert!(may_overlap(ApiKey::Fetch, Some(next)), "{next:?}");
        }
        assert!(may_overlap(ApiKey::ListOffsets, Some(ApiKey::ListOffsets)));
    }
}
