//! Checks a change of this node's listeners against the stores and keys that it names (KIP-226).

use ottla_core::{
    config::{
        Entries,
        added_listeners::{KEYS, Rejected, check_protocols_kept},
        listeners::protocol_of,
    },
    metadata::ConfigResource,
};
use ottla_io::Io;
use ottla_wire::Str;

use crate::{bind, broker::Broker, config::is_about_security, security::AddedListener};

/// Whether a broker resource is this node's.
pub(super) fn applies_to<I: Io>(broker: &Broker<I>, name: &str) -> bool {
    name.parse() == Ok(broker.settings.node_id)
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
    let checked = check_entries(broker, &entries, &keys).await;
    checked.err().map(Str::from)
}

async fn check_entries<I: Io>(
    broker: &Broker<I>,
    entries: &Entries,
    keys: &[String],
) -> Result<(), String> {
    let (io, settings) = (&broker.io, &broker.settings);
    let (security, file) = (&settings.security, &settings.metadata.file);
    let is_changed = |key: &String| keys.contains(key);
    let changes_list = KEYS.iter().any(|it| keys.iter().any(|key| key == it));
    let added = match AddedListener::all(settings, entries) {
        // A value that Kafka has stored must not block other changes.
        Err(_) if !changes_list => Vec::new(),
        Ok((_, Some(name))) if keys.iter().any(|it| it == "listeners") => {
            return Err(Rejected::OfFile(name).to_string());
        }
        added => added?.0,
    };
    if let Some(map) = entries
        .get(KEYS[1])
        .filter(|_| keys.iter().any(|it| it == KEYS[1]))
    {
        let map = Vec::from_iter(map.split(',').map(|it| it.trim().to_owned()));
        for name in security.protocols.keys() {
            protocol_of(name, &map).map_err(|it| it.to_string())?;
        }
    }
    let before = AddedListener::all(settings, &broker.metadata.own_configs());
    let listeners =
        |all: &[AddedListener]| Vec::from_iter(all.iter().map(|it| it.listener.clone()));
    let before = listeners(&before.unwrap_or_default().0);
    check_protocols_kept(&before, &listeners(&added)).map_err(|it| it.to_string())?;
    let mut with_added = security.clone();
    for it in &added {
        if changes_list || keys.iter().any(|key| is_about_security(key)) {
            it.secure(io).await?;
        }
        if before.iter().all(|open| open.port != it.listener.port) {
            bind::check(io, it.net())
                .await
                .map_err(|it| it.to_string())?;
        }
        with_added
            .protocols
            .insert(it.listener.name.clone(), it.listener.protocol);
    }
    let is_listed = |key: &String| KEYS.contains(&key.as_str());
    let changed = entries
        .iter()
        .filter(|it| is_changed(it.0) && !is_listed(it.0));
    if with_added.is_secured() {
        (changed.clone()).try_for_each(|(key, _)| with_added.check_new_key(file, key))?;
    }
    if security.is_secured() {
        security.check_dynamic(file, changed)?;
    }
    broker
        .listeners
        .validate(io, settings, (entries, keys))
        .await
}
