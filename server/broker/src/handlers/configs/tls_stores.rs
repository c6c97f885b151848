//! Checks a change of this node's TLS configuration against the stores that it names (KIP-226).

use ottla_core::{config::Entries, metadata::ConfigResource};
use ottla_io::Io;
use ottla_wire::Str;

use crate::broker::Broker;

/// Whether a broker resource is this node's, and this node has TLS or SASL listeners.
pub(super) fn applies_to<I: Io>(broker: &Broker<I>, name: &str) -> bool {
    broker.settings.security.is_secured() && name.parse() == Ok(broker.settings.node_id)
}

/// Returns the error message if `change` cannot be applied, or would leave the stores unusable.
pub(super) async fn check<I: Io>(
    broker: &Broker<I>,
    keys: Vec<String>,
    change: impl FnOnce(&mut Entries),
) -> Option<Str> {
    let own = ConfigResource::broker(broker.settings.node_id);
    let mut entries = broker.metadata.cache.image().configs(&own).clone();
    change(&mut entries);
    let (settings, changed) = (
        &broker.settings,
        entries.iter().filter(|(key, _)| keys.contains(key)),
    );
    let (security, file) = (&settings.security, &settings.metadata.file);
    let named = changed
        .clone()
        .try_for_each(|(key, _)| security.check_new_key(file, key));
    if let Err(cause) = named.and_then(|()| security.check_dynamic(file, changed)) {
        return Some(cause.into());
    }
    let checked = broker
        .listeners
        .validate(&broker.io, &broker.settings, (&entries, &keys));
    checked.await.err().map(Str::from)
}
