//! The ACLs of the metadata image, indexed by resource pattern.

use alloc::{collections::BTreeMap, sync::Arc, vec::Vec};
use core::ops::Bound;

use ottla_wire::{Str, Uuid, metadata::AccessControlEntryRecord};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::acl::{Acl, Operation, PatternType, Permission, ResourceType, WILDCARD};

/// The ACLs of one resource pattern, in order, and so grouped by principal. Never empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PatternAcls(Vec<Arc<Acl>>);

impl PatternAcls {
    #[cfg(test)]
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Acl> {
        self.0.iter().map(|acl| &**acl)
    }

    pub(crate) fn of_principal(&self, principal: &str) -> impl Iterator<Item = &Acl> {
        let start = self.0.partition_point(|acl| *acl.principal < *principal);
        let from_start = self.0[start..].iter().map(|acl| &**acl);
        from_start.take_while(move |acl| acl.principal == *principal)
    }

    fn position(&self, acl: &Acl) -> Result<usize, usize> {
        self.0.binary_search_by(|other| (**other).cmp(acl))
    }
}

type ByName = BTreeMap<Str, PatternAcls>;

/// All ACLs of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acls {
    by_id: BTreeMap<Uuid, Arc<Acl>>,
    by_pattern: BTreeMap<(ResourceType, PatternType), ByName>,
}

impl Serialize for Acls {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.by_id.serialize(to)
    }
}

impl<'de> Deserialize<'de> for Acls {
    /// Rebuilds the index.
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let mut acls = Self::default();
        for (id, acl) in Vec::<(Uuid, Acl)>::deserialize(from)? {
            acls.set(id, Some(acl));
        }
        Ok(acls)
    }
}

impl Acls {
    /// All ACLs, in the order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = (Uuid, &Acl)> {
        self.by_id.iter().map(|(id, acl)| (*id, &**acl))
    }

    /// Whether an equal ACL exists.
    #[must_use]
    pub fn contains(&self, acl: &Acl) -> bool {
        let names = self.by_pattern.get(&(acl.resource_type, acl.pattern_type));
        let pattern = names.and_then(|names| names.get(&acl.resource_name));
        pattern.is_some_and(|pattern| pattern.position(acl).is_ok())
    }

    pub(crate) fn has_id(&self, id: Uuid) -> bool {
        self.by_id.contains_key(&id)
    }

    /// The patterns that cover a resource: its name, the wildcard, and each prefix of its name.
    pub(crate) fn covering(
        &self,
        kind: ResourceType,
        name: &str,
    ) -> impl Iterator<Item = &PatternAcls> {
        let literals = self.by_pattern.get(&(kind, PatternType::LITERAL));
        let literal = |name| literals?.get(name);
        let own = literal(name).filter(|_| name != WILDCARD);
        let prefixes = self.by_pattern.get(&(kind, PatternType::PREFIXED));
        let mut upper = Bound::Included(name);
        // The greatest key up to the bound is a prefix of the name, or else every remaining prefix
        // is also a prefix of that key.
        let prefixed = core::iter::from_fn(move || {
            loop {
                let mut candidates = prefixes?.range::<str, _>((Bound::Unbounded, upper));
                let (key, pattern) = candidates.next_back()?;
                let pairs = name.bytes().zip(key.bytes());
                let common = pairs.take_while(|(one, other)| one == other).count();
                if common == key.len() {
                    upper = Bound::Excluded(&name[..common]);
                    return Some(pattern);
                }
                upper = Bound::Included(&name[..name.floor_char_boundary(common)]);
            }
        });
        own.into_iter().chain(literal(WILDCARD)).chain(prefixed)
    }

    /// Adds, replaces or removes the ACL with this id, and returns the previous one.
    pub(crate) fn set(&mut self, id: Uuid, acl: Option<Acl>) -> Option<Acl> {
        let before = self.by_id.remove(&id);
        if let Some(before) = &before {
            self.unindex(before);
        }
        if let Some(acl) = acl.map(Arc::new) {
            let names = self.by_pattern.entry((acl.resource_type, acl.pattern_type));
            let pattern = names.or_default().entry(acl.resource_name.clone());
            let pattern = pattern.or_default();
            let (Ok(at) | Err(at)) = pattern.position(&acl);
            pattern.0.insert(at, Arc::clone(&acl));
            self.by_id.insert(id, acl);
        }
        before.map(Arc::unwrap_or_clone)
    }

    /// Removes empty entries too: a pattern without ACLs must not count as protected.
    fn unindex(&mut self, acl: &Acl) -> Option<()> {
        let key = (acl.resource_type, acl.pattern_type);
        let names = self.by_pattern.get_mut(&key)?;
        let pattern = names.get_mut(&acl.resource_name)?;
        pattern.0.remove(pattern.position(acl).ok()?);
        if pattern.0.is_empty() {
            names.remove(&acl.resource_name);
        }
        if names.is_empty() {
            self.by_pattern.remove(&key);
        }
        Some(())
    }
}

impl Acl {
    pub(crate) fn from_record(record: &AccessControlEntryRecord) -> Self {
        Self {
            resource_type: ResourceType(record.resource_type),
            pattern_type: PatternType(record.pattern_type),
            resource_name: record.resource_name.detach(),
            principal: record.principal.detach(),
            host: record.host.detach(),
            operation: Operation(record.operation),
            permission: Permission(record.permission_type),
        }
    }

    /// The record that adds this ACL with an id.
    #[must_use]
    pub fn to_record(&self, id: Uuid) -> AccessControlEntryRecord {
        AccessControlEntryRecord {
            id,
            resource_type: self.resource_type.0,
            pattern_type: self.pattern_type.0,
            resource_name: self.resource_name.clone(),
            principal: self.principal.clone(),
            host: self.host.clone(),
            operation: self.operation.0,
            permission_type: self.permission.0,
            ..Default::default()
        }
    }
}
