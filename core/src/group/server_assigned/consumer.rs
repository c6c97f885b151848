//! ConsumerGroupHeartbeat (KIP-848).

use alloc::vec::Vec;

use ottla_wire::{
    Str,
    messages::{
        ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
        consumer_group_heartbeat_response::{Assignment, TopicPartitions},
    },
};

use super::{
    GroupType, Matches, ModernGroup, Rejection, Reply, Settings,
    heartbeat::Heartbeat,
    member::{JOIN_EPOCH, update},
    records::Part,
    request::reject,
    state::{Context, Resolved},
    tasks::{listed_topics, topic_list},
};
use crate::limits::{GROUP_REGEX_BYTES_MAX, GROUP_SUBSCRIBED_TOPICS_MAX};

/// Checks a request, and extracts its common fields.
pub(super) fn parse<'a>(
    request: &'a ConsumerGroupHeartbeatRequest,
    settings: &Settings,
) -> Result<Heartbeat<'a>, Rejection> {
    let heartbeat = Heartbeat {
        group_id: &request.group_id,
        member_id: &request.member_id,
        epoch: request.member_epoch,
        instance_id: request.instance_id.as_ref(),
        rack_id: request.rack_id.as_ref(),
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        owned: request
            .topic_partitions
            .as_ref()
            .map(|list| listed_topics!(list)),
    };
    heartbeat.validate(GroupType::Consumer)?;
    let (names, regex) = (
        &request.subscribed_topic_names,
        &request.subscribed_topic_regex,
    );
    if heartbeat.epoch == JOIN_EPOCH && names.is_none() && regex.is_none() {
        reject!(
            InvalidRequest,
            "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining."
        );
    }
    check_topic_count(names.as_deref())?;
    if regex
        .as_ref()
        .is_some_and(|it| it.len() > GROUP_REGEX_BYTES_MAX)
    {
        reject!(
            InvalidRegularExpression,
            "SubscribedTopicRegex has more than {GROUP_REGEX_BYTES_MAX} bytes."
        );
    }
    let supported = || settings.assignors.iter().map(|it| it.name());
    if let Some(name) = &request.server_assignor
        && !supported().any(|it| name == it)
    {
        let supported = supported().collect::<Vec<_>>().join(", ");
        reject!(
            UnsupportedAssignor,
            "ServerAssignor {name} is not supported. Supported assignors: {supported}."
        );
    }
    Ok(heartbeat)
}

pub(super) fn check_topic_count(names: Option<&[Str]>) -> Result<(), Rejection> {
    if names.is_some_and(|names| names.len() > GROUP_SUBSCRIBED_TOPICS_MAX) {
        reject!(
            InvalidRequest,
            "A member can subscribe to at most {GROUP_SUBSCRIBED_TOPICS_MAX} topics."
        );
    }
    Ok(())
}

impl ModernGroup {
    pub(super) fn consumer_heartbeat(
        &mut self,
        (request, heartbeat): (&ConsumerGroupHeartbeatRequest, &Heartbeat<'_>),
        matched: Option<&(Str, Matches)>,
        context: &Context<'_>,
    ) -> Result<Reply, Rejection> {
        let mut accepted = self.accept(heartbeat, context)?;
        let subscription = &mut accepted.profile.subscription;
        if let Some(names) = &request.subscribed_topic_names {
            subscription.topics = self.intern(names);
        }
        update(&mut subscription.assignor, request.server_assignor.as_ref());
        update(
            &mut subscription.regex,
            request.subscribed_topic_regex.as_ref(),
        );
        subscription.regex.take_if(|regex| regex.is_empty());
        let has_changed = match (&subscription.regex, matched) {
            _ if heartbeat.is_leaving() => false,
            (Some(regex), Some((resolved, topics))) if regex == resolved => {
                self.store_matches(regex, topics, context)
            }
            (Some(regex), _) if self.is_outdated(regex, context) => {
                return Err(Rejection::UnresolvedRegex(regex.clone()));
            }
            _ => false,
        };
        // A client sends every field after an error.
        let is_full = request.rebalance_timeout_ms != -1
            && (request.subscribed_topic_names.is_some()
                || request.subscribed_topic_regex.is_some())
            && request.topic_partitions.is_some()
            && !heartbeat.is_leaving();
        let has_assignment = self.apply(heartbeat, accepted, has_changed, context) || is_full;
        let member = self
            .members
            .get(heartbeat.member_id)
            .filter(|_| has_assignment);
        Ok(Reply::ConsumerHeartbeat(ConsumerGroupHeartbeatResponse {
            member_id: Some(heartbeat.member_id.clone()),
            member_epoch: self.epoch_of(heartbeat.member_id),
            heartbeat_interval_ms: self.heartbeat_interval_ms(heartbeat, context),
            assignment: member.map(|member| Assignment {
                topic_partitions: topic_list!(TopicPartitions, member.current.assigned.keys()),
                ..Assignment::default()
            }),
            ..ConsumerGroupHeartbeatResponse::default()
        }))
    }

    /// Whether topics or ACLs may have changed since the expression was matched.
    fn is_outdated(&self, regex: &Str, context: &Context<'_>) -> bool {
        let checked = self.regexes.get(regex).and_then(|it| it.checked);
        checked.is_none_or(|(version, at)| {
            version != context.topics.version
                || context.now.monotonic.since(at) >= context.settings.regex_refresh_interval
        })
    }

    /// Returns whether the matching topics have changed.
    fn store_matches(
        &mut self,
        regex: &Str,
        Matches { topics, version }: &Matches,
        context: &Context<'_>,
    ) -> bool {
        let checked = Some((*version, context.now.monotonic));
        if let Some(known) = self
            .regexes
            .get_mut(regex)
            .filter(|it| it.topics == *topics)
        {
            known.checked = checked;
            return false;
        }
        let resolved = Resolved {
            topics: topics.clone(),
            timestamp: context.now.wall,
            checked,
        };
        self.regexes.insert(regex.clone(), resolved);
        self.changed.insert(Part::Regex(regex.clone()));
        true
    }
}
