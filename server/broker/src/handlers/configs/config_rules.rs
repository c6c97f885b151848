//! Checks changes of broker configuration against the rules between keys, before they go to the
//! controller. The rules depend on the properties file, which only this broker has.

use std::collections::BTreeMap;

use ottla_core::{
    config::{Entries, Layers, rules},
    metadata::{ConfigResource, ResourceType},
};
use ottla_io::Io;
use ottla_wire::{
    Str,
    messages::{AlterConfigsRequest, IncrementalAlterConfigsRequest},
};

use super::tls_stores;
use crate::{broker::Broker, context::RequestContext};

const BROKER: i8 = ResourceType::Broker as i8;
const SET: i8 = 0;
const DELETE: i8 = 1;

/// The error message for each broker resource that was removed from a request.
pub(super) type Rejected = BTreeMap<Str, Str>;

/// Removes the broker resources that would break a rule.
pub(super) async fn screen<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    request: &mut AlterConfigsRequest,
) -> Rejected {
    let mut rejected = Rejected::new();
    for resource in request
        .resources
        .iter()
        .filter(|r| r.resource_type == BROKER)
    {
        let keys = resource
            .configs
            .iter()
            .map(|c| c.name.to_string())
            .collect();
        let change = |entries: &mut Entries| {
            let set = resource.configs.iter();
            let set = set.filter_map(|c| Some((c.name.to_string(), c.value.as_ref()?.to_string())));
            *entries = set.collect();
        };
        rejected.extend(check_all(broker, context, (&resource.resource_name, keys), change).await);
    }
    let resources = &mut request.resources;
    resources.retain(|r| r.resource_type != BROKER || !rejected.contains_key(&r.resource_name));
    rejected
}

/// As [`screen`]. No rule reads a list, so APPEND and SUBTRACT do not matter.
pub(super) async fn screen_incremental<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    request: &mut IncrementalAlterConfigsRequest,
) -> Rejected {
    let mut rejected = Rejected::new();
    for resource in request
        .resources
        .iter()
        .filter(|r| r.resource_type == BROKER)
    {
        let keys = resource
            .configs
            .iter()
            .map(|c| c.name.to_string())
            .collect();
        let change = |entries: &mut Entries| {
            for change in &resource.configs {
                match (change.config_operation, &change.value) {
                    (SET, Some(value)) => {
                        entries.insert(change.name.to_string(), value.to_string())
                    }
                    (DELETE, _) => entries.remove(change.name.as_str()),
                    _ => None,
                };
            }
        };
        rejected.extend(check_all(broker, context, (&resource.resource_name, keys), change).await);
    }
    let resources = &mut request.resources;
    resources.retain(|r| r.resource_type != BROKER || !rejected.contains_key(&r.resource_name));
    rejected
}

/// Checks a change of `keys` against the rules, and against the TLS stores that it names.
async fn check_all<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    (name, keys): (&Str, Vec<String>),
    change: impl Fn(&mut Entries),
) -> Option<(Str, Str)> {
    match check(broker, context, name, &change) {
        None if tls_stores::applies_to(broker, name) => {
            let error = Box::pin(tls_stores::check(broker, keys, change)).await?;
            Some((name.clone(), error))
        }
        broken_rule => broken_rule,
    }
}

/// Applies `change` to a copy of the resource's entries. Returns its name and the error, if any.
fn check<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    name: &Str,
    change: impl FnOnce(&mut Entries),
) -> Option<(Str, Str)> {
    let checked = broker.metadata.cache.with_broker_layers(|image, own| {
        // The broker that forwarded a request has checked it against its own file. A controller
        // that is also a broker checks cluster defaults again: admin clients may reach it directly.
        let is_own = name.is_empty() && image.broker(broker.settings.node_id).is_some();
        if context.connection.is_for_controllers && !is_own {
            return None;
        }
        let (mut before, mut entries) = (*own, own.cluster.clone());
        if !name.is_empty() {
            // The controller rejects a name that is not a broker's id.
            before.broker = image.configs(&ConfigResource::broker(name.parse().ok()?));
            entries.clone_from(before.broker);
        }
        change(&mut entries);
        let mut after: Layers<'_> = before;
        match name.is_empty() {
            true => after.cluster = &entries,
            false => after.broker = &entries,
        }
        rules::check_change(&before, &after).err()
    });
    checked.map(|error| (name.clone(), error.to_string().into()))
}
