//! DescribeGroups, ListGroups and DeleteGroups.

use alloc::vec::Vec;

use bytes::Bytes;
use ottla_wire::Str;

use super::{
    Output, Ticket,
    appends::{Change, Completion},
    classic::GroupState,
    request::{
        GroupDescription, GroupError, GroupListing, ListGroups, MemberDescription, Response,
    },
    shard::{Group, GroupShard, Membership},
    tombstones,
};
use crate::time::Now;

/// Kafka's type name for these groups, as opposed to consumer (KIP-848) and share (KIP-932) groups.
pub(super) const CLASSIC_TYPE: &str = "classic";

impl GroupShard {
    pub(super) fn describe(&self, id: &Str) -> Result<GroupDescription, GroupError> {
        let group = self
            .groups
            .get(id)
            .and_then(Group::classic)
            .ok_or(GroupError::GroupIdNotFound)?;
        let stable = group.is(GroupState::Stable);
        let protocol = if stable {
            group.protocol_name.clone().unwrap_or_default()
        } else {
            Str::new()
        };
        let members = group
            .members()
            .map(|m| MemberDescription {
                member_id: m.id.clone(),
                group_instance_id: m.group_instance_id.clone(),
                client_id: m.client_id.clone(),
                client_host: m.client_host.clone(),
                metadata: if stable {
                    m.metadata(&protocol)
                } else {
                    Bytes::new()
                },
                assignment: m.assignment.clone(),
            })
            .collect();
        Ok(GroupDescription {
            state: group.state().name(),
            protocol_type: group.protocol_type.clone().unwrap_or_default(),
            protocol,
            members,
        })
    }

    pub(super) fn list(&self, filter: &ListGroups) -> Vec<GroupListing> {
        let passes = |names: &[Str], name: &str| {
            names.is_empty() || names.iter().any(|n| n.eq_ignore_ascii_case(name))
        };
        let listings = self.groups.iter().map(|(id, group)| {
            let (protocol_type, state, group_type) = match &group.membership {
                Membership::Classic(it) => (
                    it.protocol_type.clone().unwrap_or_default(),
                    it.state().name(),
                    CLASSIC_TYPE,
                ),
                Membership::Modern(it) => (
                    Str::from_static(it.kind.name()),
                    it.state_name(),
                    it.kind.name(),
                ),
            };
            GroupListing {
                group_id: id.clone(),
                protocol_type,
                state,
                group_type,
            }
        });
        listings
            .filter(|it| passes(&filter.types, it.group_type) && passes(&filter.states, it.state))
            .collect()
    }

    /// The type, state and member count of each group.
    pub fn census(&self) -> impl Iterator<Item = (&'static str, &'static str, usize)> {
        self.groups.values().map(Group::summary)
    }

    pub(super) fn delete(&mut self, now: Now, ticket: Ticket, id: &Str, out: &mut Vec<Output>) {
        match self.groups.get(id).and_then(Group::modern) {
            Some(group) if !group.is_empty() || group.has_share_state() => {
                return reject(ticket, GroupError::NonEmptyGroup, out);
            }
            Some(_) => self.retire(now, id, out),
            None => {}
        }
        let (id, since) = match self.groups.get(id).and_then(Group::classic) {
            Some(group) => match group.state() {
                GroupState::Empty => (id.detach(), group.state_since),
                GroupState::Dead => {
                    return reject(ticket, GroupError::GroupIdNotFound, out);
                }
                _ => return reject(ticket, GroupError::NonEmptyGroup, out),
            },
            None => return reject(ticket, GroupError::GroupIdNotFound, out),
        };
        let mut changes = tombstones::of_group(&self.offsets, &self.appends, &id);
        changes.push(Change::Group {
            group: id.clone(),
            value: None,
        });
        if let Some(group) = self.groups.get_mut(&id).and_then(Group::classic_mut) {
            group.start_deletion(now.wall);
        }
        self.append_in_parts(
            now,
            changes,
            Completion::Deleted {
                ticket: Some(ticket),
                group: id,
                since,
            },
            out,
        );
    }
}

fn reject(ticket: Ticket, error: GroupError, out: &mut Vec<Output>) {
    out.push(Output::Reply {
        ticket,
        response: Response::Delete(Err(error)),
    });
}
