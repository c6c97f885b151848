//! The settings and the security of the listeners that the dynamic configuration adds.

use std::sync::Arc;

use ottla_core::config::{Entries, added_listeners::added, broker_key, listeners::Listener};
use ottla_io::{Io, tls::TlsSettings};

use super::Listeners;
use crate::settings::{BrokerSettings, ListenerSettings};

/// A listener that is not in the node's file. Unlike those, it takes every security key from the
/// dynamic configuration.
pub(crate) struct AddedListener {
    pub(crate) listener: Listener,
    /// The dynamic security entries that it reads only when it opens.
    fixed: Entries,
    /// The node's settings, as if its file had only this listener, and the dynamic entries.
    settings: BrokerSettings,
}

impl AddedListener {
    /// The listeners that `dynamic` adds to the node's, and the one of the file about which its
    /// list is outdated.
    pub(crate) fn all(
        node: &BrokerSettings,
        dynamic: &Entries,
    ) -> Result<(Vec<Self>, Option<String>), String> {
        let (security, file) = (&node.security, &node.metadata.file);
        let found = added(&security.protocols, file, dynamic).map_err(|it| it.to_string())?;
        let listeners = found.listeners.into_iter();
        let listeners = listeners.map(|it| Self::new(node, dynamic, it));
        Ok((listeners.collect(), found.outdated))
    }

    fn new(node: &BrokerSettings, dynamic: &Entries, listener: Listener) -> Self {
        let mut settings = node.clone();
        settings.metadata.cluster = None;
        settings.security.protocols = [(listener.name.clone(), listener.protocol)].into();
        settings.net.listeners = vec![ListenerSettings {
            name: Arc::from(listener.name.as_str()),
            host: listener.host.clone(),
            port: listener.port,
            is_for_controllers: false,
            is_for_nodes: false,
        }];
        let (mut file, mut fixed) = (Entries::clone(&node.metadata.file), Entries::new());
        let is_read =
            |key, value| settings.security.reads(key) || settings.security.needs_java(key, value);
        for (key, value) in dynamic.iter().filter(|it| is_read(it.0, it.1)) {
            let resolved = node.security.resolve(&node.metadata.file, value);
            file.insert(key.clone(), resolved.unwrap_or_else(|| value.clone()));
            let is_tls = broker_key(key).is_some_and(|it| TlsSettings::KEYS.contains(&it.name));
            // Renewed stores are reloaded, which keeps the connections.
            if !(is_tls && key.starts_with("listener.name.") && key.contains(".keystore.")) {
                fixed.insert(key.clone(), value.clone());
            }
        }
        settings.metadata.file = file;
        Self {
            listener,
            fixed,
            settings,
        }
    }

    /// Whether the open listener `self` can go on as `wanted`.
    pub(crate) fn is_like(&self, wanted: &Self) -> bool {
        (&self.listener, &self.fixed) == (&wanted.listener, &wanted.fixed)
    }

    pub(crate) fn net(&self) -> &ListenerSettings {
        &self.settings.net.listeners[0]
    }

    /// Reads the listener's stores and keys, with the checks of a node's start.
    pub(crate) async fn secure<I: Io>(&self, io: &I) -> Result<Listeners, String> {
        let (security, file) = (&self.settings.security, &self.settings.metadata.file);
        security.reject_java(file).map_err(|it| it.to_string())?;
        let opened = Box::pin(Listeners::open(io, &self.settings)).await;
        opened.map(|(listeners, _)| listeners)
    }

    /// Applies changed stores to the result of [`AddedListener::secure`].
    pub(crate) async fn reload<I: Io>(&self, io: &I, security: &Listeners) {
        Box::pin(security.reload(io, &self.settings, &Entries::new)).await;
    }
}
