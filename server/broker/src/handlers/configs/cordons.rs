//! Checks the directories that a request adds to `cordoned.log.dirs`. Only their own broker knows
//! their paths, and a mistyped path would let the intended directory fill up.

use std::{collections::BTreeSet, time::Duration};

use ottla_core::{config::rules::CORDONED_LOG_DIRS as KEY, metadata::ConfigResource};
use ottla_io::Io;
use ottla_wire::{ErrorCode, Str, messages::IncrementalAlterConfigsRequest};

use super::resources::{BROKER, SET};
use crate::{broker::Broker, context::RequestContext};

/// The change is stored by then, and later heartbeats still report it.
const REGISTRATION_WAIT_MAX: Duration = Duration::from_secs(5);

/// Checks the list that a request sets or appends for the broker resource `name`.
pub(super) fn check<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    name: &str,
    list: &str,
) -> Option<(ErrorCode, Str)> {
    // The forwarding broker has checked the list, and the controller rejects other names.
    let id: i32 = name.parse().ok().filter(|_| !context.is_forwarded)?;
    let mut added = items(list).filter(|it| !it.is_empty());
    if id == broker.settings.node_id && !context.connection.is_for_controllers {
        // Kafka compares the text, so it could not load another spelling of a path.
        let log_dirs = &broker.settings.storage.log_dirs;
        let is_known = |name: &str| name == "*" || log_dirs.iter().any(|it| it.as_os_str() == name);
        let unknown = added.find(|it| !is_known(it))?;
        let known: Vec<_> = log_dirs.iter().map(|it| it.to_string_lossy()).collect();
        let message = format!(
            "All entries in {KEY} must be present in log.dirs or log.dir. {unknown} is not one of: {}",
            known.join(", ")
        );
        return Some((ErrorCode::InvalidRequest, message.into()));
    }
    let image = broker.metadata.cache.image();
    let current = image.config(&ConfigResource::broker(id), KEY);
    let is_new = |name: &str| !items(current.unwrap_or_default()).any(|it| it == name);
    let message = format!(
        "When updating {KEY} via controllers or another broker, the new value must be a subset of \
         the current configuration value."
    );
    added
        .any(is_new)
        .then(|| (ErrorCode::InvalidConfig, message.into()))
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim)
}

/// The list that a request sets for this broker.
pub(super) fn own_list<I: Io>(
    broker: &Broker<I>,
    request: &IncrementalAlterConfigsRequest,
) -> Option<Str> {
    let is_own = |name: &Str| name.parse() == Ok(broker.settings.node_id);
    let mut resources = request.resources.iter().filter(|_| !request.validate_only);
    let own = resources.find(|it| it.resource_type == BROKER && is_own(&it.resource_name))?;
    let change = own
        .configs
        .iter()
        .find(|it| *it.name == *KEY && it.config_operation == SET)?;
    change.value.clone()
}

/// Waits until the controller has registered the directories of `list`, so that a topic that is
/// created after the response avoids them.
pub(super) async fn wait_until_registered<I: Io>(broker: &Broker<I>, list: &str) {
    let (id, mut changes) = (broker.settings.node_id, broker.metadata.cache.watch_image());
    let is_registered = || {
        let image = broker.metadata.cache.image();
        let stored = image
            .config(&ConfigResource::broker(id), KEY)
            .unwrap_or_default();
        BTreeSet::from_iter(items(stored)) == BTreeSet::from_iter(items(list))
            && image
                .cordon_change(id, &broker.storage.cordoned_directories())
                .is_none()
    };
    let registered = async { while !is_registered() && changes.changed().await.is_ok() {} };
    broker.io.timeout(REGISTRATION_WAIT_MAX, registered).await;
}
