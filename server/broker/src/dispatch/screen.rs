//! Rejects a request, or some of its entries, before its handler runs.

use std::{collections::BTreeMap, mem};

use ottla_wire::{ErrorCode, Str, messages::*};

use super::limited::{Limited, Rejection};
use crate::context::RequestContext;

/// What remains of a request after a check.
pub(super) enum Verdict<Q: Limited> {
    /// All of it.
    Allowed,
    /// Nothing. Without a response, the connection closes.
    Rejected(Option<Box<Q::Response>>),
    /// Some entries. The function adds the results of the others to the handler's response.
    Partly(Box<Q::Response>, fn(&mut Q::Response, Q::Response)),
}

impl<Q: Limited> Verdict<Q> {
    /// Whether the handler must run.
    pub(super) fn proceeds(&self) -> bool {
        !matches!(self, Self::Rejected(_))
    }

    /// Combines the rejected part with the response to the rest, if there is any.
    pub(super) fn complete(self, rest: Option<Q::Response>) -> Option<Q::Response> {
        match self {
            Self::Allowed => rest,
            Self::Rejected(response) => response.map(|response| *response),
            Self::Partly(rejected, merge) => rest.map(|mut response| {
                merge(&mut response, *rejected);
                response
            }),
        }
    }
}

fn error_response<Q: Limited>(
    context: &RequestContext,
    request: Q,
    code: ErrorCode,
) -> Option<Q::Response> {
    let message = match code {
        ErrorCode::ThrottlingQuotaExceeded => {
            "The client has exceeded its controller_mutation_rate."
        }
        ErrorCode::UnknownTopicId | ErrorCode::UnknownTopicOrPartition => {
            "The topic does not exist."
        }
        ErrorCode::InvalidRequest => "The entry names no topic.",
        _ => "Authorization failed.",
    };
    Q::reject(&mut Rejection::of_decoded(
        context,
        request,
        (code, Str::from_static(message)),
    ))
}

/// Rejects the whole request.
pub(super) fn deny<Q: Limited + Default>(
    context: &RequestContext,
    request: &mut Q,
    code: ErrorCode,
) -> Verdict<Q> {
    Verdict::Rejected(error_response(context, mem::take(request), code).map(Box::new))
}

/// Removes the entries for which `check` returns an error.
pub(super) fn screen<Q: Entries>(
    context: &RequestContext,
    request: &mut Q,
    mut check: impl FnMut(&Q::Entry) -> Option<ErrorCode>,
) -> Verdict<Q> {
    let mut rejected: BTreeMap<i16, Q> = BTreeMap::new();
    for entry in mem::take(request.entries()) {
        match check(&entry) {
            None => request.entries().push(entry),
            Some(code) => rejected
                .entry(code as i16)
                .or_default()
                .entries()
                .push(entry),
        }
    }
    let responses = rejected.into_iter();
    let responses = responses.filter_map(|(code, part)| error_response(context, part, code.into()));
    let response = responses.reduce(|mut all, more| {
        Q::merge(&mut all, more);
        all
    });
    match response.map(Box::new) {
        None => Verdict::Allowed,
        response if request.entries().is_empty() => Verdict::Rejected(response),
        Some(response) => Verdict::Partly(response, Q::merge),
    }
}

/// A request whose entries each name a resource, and each get their own result.
pub(super) trait Entries: Limited + Default {
    type Entry;

    fn entries(&mut self) -> &mut Vec<Self::Entry>;
    fn name(entry: &Self::Entry) -> &str;
    fn merge(response: &mut Self::Response, more: Self::Response);
}

macro_rules! entries {
    ($($request:ident.$list:ident: $entry:ty $([$name:ident])? => $results:ident;)*) => {$(
        impl Entries for $request {
            type Entry = $entry;

            fn entries(&mut self) -> &mut Vec<$entry> {
                &mut self.$list
            }

            fn name(entry: &$entry) -> &str {
                (*entry)$(.$name)?.as_str()
            }

            fn merge(response: &mut Self::Response, more: Self::Response) {
                response.$results.extend(more.$results);
            }
        }
    )*};
}

entries! {
    AlterConfigsRequest.resources: alter_configs_request::AlterConfigsResource [resource_name] => responses;
    CreatePartitionsRequest.topics: create_partitions_request::CreatePartitionsTopic [name] => results;
    CreateTopicsRequest.topics: create_topics_request::CreatableTopic [name] => topics;
    DeleteGroupsRequest.groups_names: Str => results;
    DeleteRecordsRequest.topics: delete_records_request::DeleteRecordsTopic [name] => topics;
    DescribeConfigsRequest.resources: describe_configs_request::DescribeConfigsResource [resource_name] => results;
    DescribeGroupsRequest.groups: Str => groups;
    ConsumerGroupDescribeRequest.group_ids: Str => groups;
    ShareGroupDescribeRequest.group_ids: Str => groups;
    StreamsGroupDescribeRequest.group_ids: Str => groups;
    DescribeShareGroupOffsetsRequest.groups: describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup [group_id] => groups;
    DescribeProducersRequest.topics: describe_producers_request::TopicRequest [name] => topics;
    DescribeTransactionsRequest.transactional_ids: Str => transaction_states;
    FindCoordinatorRequest.coordinator_keys: Str => coordinators;
    IncrementalAlterConfigsRequest.resources: incremental_alter_configs_request::AlterConfigsResource [resource_name] => responses;
    ListOffsetsRequest.topics: list_offsets_request::ListOffsetsTopic [name] => topics;
    OffsetForLeaderEpochRequest.topics: offset_for_leader_epoch_request::OffsetForLeaderTopic [topic] => topics;
}

impl Entries for DeleteTopicsRequest {
    type Entry = delete_topics_request::DeleteTopicState;

    /// Moves the names of versions before 6 to the list of later versions.
    fn entries(&mut self) -> &mut Vec<Self::Entry> {
        self.topics
            .extend(self.topic_names.drain(..).map(|name| Self::Entry {
                name: Some(name),
                ..Default::default()
            }));
        &mut self.topics
    }

    fn name(entry: &Self::Entry) -> &str {
        entry.name.as_deref().unwrap_or_default()
    }

    fn merge(response: &mut Self::Response, more: Self::Response) {
        response.responses.extend(more.responses);
    }
}
