//! Code that AlterConfigs and IncrementalAlterConfigs share.

use std::collections::BTreeMap;

use ottla_core::metadata::ResourceType;
use ottla_wire::Str;

pub(super) const BROKER: i8 = ResourceType::Broker as i8;

/// The position of each resource in a request. The response keeps that order.
pub(super) fn request_order<'a>(
    resources: impl Iterator<Item = (i8, &'a Str)>,
) -> BTreeMap<(i8, Str), usize> {
    let mut request_order = BTreeMap::new();
    for (at, (kind, name)) in resources.enumerate() {
        request_order.entry((kind, name.clone())).or_insert(at);
    }
    request_order
}

/// The operation of IncrementalAlterConfigs that replaces a value.
pub(super) const SET: i8 = 0;
