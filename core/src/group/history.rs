//! Describes how a group changes from one step of its coordinator to the next, for
//! `ottla group why`.

use alloc::{
    collections::BTreeMap,
    format,
    string::{String, ToString},
    vec::Vec,
};

use ottla_wire::Str;

use super::{
    GroupShard, GroupState,
    groups::{Group, Membership},
    monitoring::{Cause, Reason},
};
use crate::time::Timestamp;

/// The members that one sentence names.
const MEMBERS_NAMED_MAX: usize = 3;

/// What a description depends on. The members are compared only when this changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Summary {
    kind: &'static str,
    state: &'static str,
    members: usize,
    /// The generation, or the group epoch.
    generation: i32,
    rebalances: u64,
}

#[derive(Clone, Debug)]
struct Member {
    host: Str,
    client_id: Str,
    /// Known only for a classic group.
    session_timeout_ms: Option<i32>,
}

/// A group at one step.
#[derive(Clone, Debug)]
pub(crate) struct GroupView {
    summary: Summary,
    members: BTreeMap<Str, Member>,
    last_rebalance: Option<(Timestamp, Cause)>,
}

impl Summary {
    fn of(group: &Group) -> Self {
        let (kind, state, members) = group.summary();
        Self {
            kind,
            state,
            members,
            generation: group.generation(),
            rebalances: group.rebalances.count(),
        }
    }

    fn generation(&self) -> String {
        match self.kind {
            "classic" => format!("generation {}", self.generation),
            _ => format!("epoch {}", self.generation),
        }
    }

    fn members(&self) -> String {
        match self.members {
            1 => "1 member".into(),
            count => format!("{count} members"),
        }
    }

    fn is_at_rest(&self) -> bool {
        matches!(self.state, "Stable" | "Empty")
    }
}

impl GroupView {
    /// `None` if the shard has no such group.
    pub(crate) fn of(shard: &GroupShard, id: &str) -> Option<Self> {
        let group = shard.groups().get(id)?;
        let member = |id: &Str, client_id: &Str, host: &Str, session_timeout_ms| {
            let (client_id, host) = (client_id.clone(), host.clone());
            let member = Member {
                host,
                client_id,
                session_timeout_ms,
            };
            (id.clone(), member)
        };
        let members = match &group.membership {
            Membership::Classic(group) => {
                let members = group.members();
                let classic = members.map(|it| {
                    let timeout = Some(it.session_timeout_ms);
                    member(&it.id, &it.client_id, &it.client_host, timeout)
                });
                classic.collect()
            }
            Membership::Modern(group) => {
                let clients = group.clients();
                clients.map(|it| member(it.0, it.1, it.2, None)).collect()
            }
        };
        Some(Self {
            summary: Summary::of(group),
            members,
            last_rebalance: group.rebalances.last().cloned(),
        })
    }

    /// Whether `view` still describes the group.
    pub(crate) fn is_current(view: Option<&Self>, shard: &GroupShard, id: &str) -> bool {
        view.map(|it| it.summary) == shard.groups().get(id).map(Summary::of)
    }

    /// The state, as a clause.
    pub(crate) fn state(&self) -> String {
        let Summary { kind, state, .. } = self.summary;
        let (generation, members) = (self.summary.generation(), self.summary.members());
        format!("the {kind} group was {state} in {generation}, with {members}")
    }

    /// When the last rebalance began, and a sentence about it.
    pub(crate) fn last_rebalance(&self, before: Option<&Self>) -> Option<(Timestamp, String)> {
        let (at, Cause(reason, id)) = self.last_rebalance.as_ref()?;
        let known = id.as_ref().and_then(|id| {
            let member = self.members.get(id);
            member.or_else(|| before?.members.get(id))
        });
        let Some(member) = id.as_ref().map(|id| name(id, known)) else {
            return Some((*at, format!("A rebalance began because {}.", reason.text())));
        };
        let why = match (reason, known.and_then(|it| it.session_timeout_ms)) {
            (Reason::MemberJoined, _) => format!("{member} joined"),
            (Reason::MemberLeft, _) => format!("{member} left"),
            (Reason::SubscriptionChanged, _) => {
                format!("{member} changed its subscription or its metadata")
            }
            (Reason::LeaderRejoined, _) => format!("the group leader, {member}, rejoined"),
            (Reason::StaticMemberReturned, _) => format!("the static {member} rejoined"),
            (Reason::SessionTimeout, Some(ms)) => {
                format!("{member} sent no heartbeat within its session timeout of {ms} ms")
            }
            (Reason::SessionTimeout, None) => {
                format!("{member} sent no heartbeat within the session timeout")
            }
            (Reason::RebalanceTimeout, _) => {
                format!("{member} did not release its partitions within its rebalance timeout")
            }
            (Reason::SyncTimeout, _) => format!("{member} sent no SyncGroup request in time"),
            (other, _) => format!("{}, which affected {member}", other.text()),
        };
        Some((*at, format!("A rebalance began because {why}.")))
    }

    /// Sentences about the step that led from `before` to this view. `is_timer` is whether its
    /// input was a timer.
    pub(crate) fn changes(
        &self,
        before: Option<&Self>,
        now: Timestamp,
        is_timer: bool,
    ) -> Vec<String> {
        let mut sentences = Vec::new();
        let (new, old) = (self.summary, before.map(|it| it.summary));
        let has_begun = new.rebalances > old.map_or(0, |it| it.rebalances);
        let cause = self.last_rebalance.as_ref().filter(|_| has_begun);
        let named = cause.and_then(|(_, cause)| cause.1.as_ref());
        if let Some(old) = old.filter(|old| old.kind != new.kind && old.members > 0) {
            let (from, to) = (old.kind, new.kind);
            sentences.push(format!(
                "The group changed from the {from} to the {to} protocol."
            ));
        }
        if has_begun {
            sentences.extend(self.last_rebalance(before).map(|(_, text)| text));
        }
        if let Some(joined) = self.members_not_in(before, named) {
            sentences.push(format!("The coordinator added {joined}."));
        }
        if let Some(gone) = before.and_then(|it| it.members_not_in(Some(self), named)) {
            sentences.push(match is_timer {
                true => format!("The coordinator removed {gone}, which did not respond in time."),
                false => format!("The coordinator removed {gone} on request."),
            });
        }
        if new.is_at_rest() && (has_begun || old.is_some_and(|old| !old.is_at_rest())) {
            let began = self.last_rebalance.as_ref().map_or(now, |(at, _)| *at);
            let (ms, state) = (now.0.saturating_sub(began.0).max(0), self.state());
            sentences.push(format!("The rebalance ended after {ms} ms: {state}."));
        }
        sentences
    }

    /// Names the members that `other` lacks, apart from `except`.
    fn members_not_in(&self, other: Option<&Self>, except: Option<&Str>) -> Option<String> {
        let is_new = |id: &Str| other.is_none_or(|it| !it.members.contains_key(id));
        self.names(
            self.members
                .keys()
                .filter(|id| is_new(id) && Some(*id) != except),
        )
    }

    /// A sentence about the rebalance that is in progress, if there is one.
    pub(crate) fn in_progress(&self, shard: &GroupShard, id: &str) -> Option<String> {
        let group = shard
            .groups()
            .get(id)
            .filter(|_| !self.summary.is_at_rest())?;
        let (members, what) = match &group.membership {
            Membership::Classic(it) if it.is(GroupState::PreparingRebalance) => {
                let absent = it.members().filter(|it| it.awaiting_join.is_none());
                (self.names(absent.map(|it| &it.id)), "to rejoin")
            }
            Membership::Classic(it) => (self.names(it.leader.iter()), "to send the assignment"),
            Membership::Modern(it) => (self.names(it.unreconciled()), "to reach the assignment"),
        };
        let start = "The recording ends during the rebalance";
        Some(match members {
            Some(members) => format!("{start}: the group waited for {members} {what}."),
            None => format!("{start}: {}.", self.state()),
        })
    }

    /// `None` if there are no members.
    fn names<'a>(&self, mut ids: impl Iterator<Item = &'a Str>) -> Option<String> {
        let named = (&mut ids).take(MEMBERS_NAMED_MAX);
        let mut names: Vec<_> = named.map(|id| name(id, self.members.get(id))).collect();
        match ids.count() {
            0 => {}
            more => names.push(more.to_string() + " more"),
        }
        (!names.is_empty()).then(|| names.join(" and "))
    }
}

fn name(id: &Str, member: Option<&Member>) -> String {
    match member {
        Some(Member {
            host, client_id, ..
        }) => format!(
            "member {id} (client {client_id} at {})",
            host.trim_start_matches('/')
        ),
        None => format!("member {id}"),
    }
}
