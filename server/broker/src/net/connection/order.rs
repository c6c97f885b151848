//! Which pipelined requests must not overlap. Kafka serves one request of a connection at a time.

use ottla_wire::messages::ApiKey;

/// Clients expect these to see the effects and the results of their earlier requests. A consumer
/// that gets an end offset below the records of the previous response computes a negative lag.
const FOLLOW_OTHERS: [ApiKey; 9] = [
    ApiKey::ListOffsets,
    ApiKey::OffsetFetch,
    ApiKey::DescribeProducers,
    ApiKey::DeleteRecords,
    ApiKey::CreateTopics,
    ApiKey::CreatePartitions,
    ApiKey::DeleteTopics,
    ApiKey::DescribeConfigs,
    ApiKey::DescribeAcls,
];

/// Whether a request with the API key `next` starts only after an `earlier` one has its response.
pub(super) fn must_wait(next: Option<i16>, earlier: ApiKey) -> bool {
    let is = |api: ApiKey| next == Some(api.code());
    match is(earlier) {
        // A fetch response can be large, so only one is built at a time.
        true if earlier == ApiKey::Fetch => true,
        // The timeout of a re-authentication must not run behind a long poll.
        _ if is(ApiKey::SaslHandshake) => true,
        true => false,
        false => FOLLOW_OTHERS.into_iter().any(is),
    }
}
