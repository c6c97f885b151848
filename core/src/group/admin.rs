//! DescribeGroups and ListGroups.

use alloc::vec::Vec;

use bytes::Bytes;
use ottla_wire::Str;

use super::{
    classic::GroupState,
    groups::{Group, Groups, Membership},
    request::{GroupDescription, GroupError, GroupListing, ListGroups, MemberDescription},
};

/// Kafka's type name for these groups, as opposed to consumer (KIP-848) and share (KIP-932) groups.
pub(super) const CLASSIC_TYPE: &str = "classic";

impl Groups {
    pub(super) fn describe(&self, id: &Str) -> Result<GroupDescription, GroupError> {
        let group = self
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
        let listings = self.iter().map(|(id, group)| {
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
}
