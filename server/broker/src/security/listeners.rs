//! Builds each listener's TLS and SASL state at start-up.

use std::{collections::BTreeMap, sync::Arc};

use ottla_client::security::{Connector, Login};
use ottla_core::{
    config::{Entries, listeners::SecurityProtocol},
    security::sasl::Mechanism,
};
use ottla_io::Io;
use tracing::warn;

use super::{
    keys::ListenerKeys,
    sasl::{self, SaslListener},
    stores::TlsListener,
};
use crate::{metadata::Connectors, settings::BrokerSettings};

/// How one listener secures its connections.
pub(crate) struct ListenerSecurity {
    pub(crate) protocol: SecurityProtocol,
    pub(crate) tls: Option<TlsListener>,
    /// Also `None` for the controller listener on a node that only connects to it.
    pub(crate) sasl: Option<Arc<SaslListener>>,
}

/// The secured listeners of a node, by name.
#[derive(Default)]
pub(crate) struct Listeners(BTreeMap<String, Arc<ListenerSecurity>>);

impl Listeners {
    /// Reads the stores and keys. The error names the listener and the setting.
    pub(crate) async fn open<I: Io>(
        io: &I,
        settings: &BrokerSettings,
    ) -> Result<(Self, Connectors), String> {
        let (mut listeners, mut connectors) = (Self::default(), Connectors::default());
        let cluster = settings.metadata.cluster.as_ref();
        let replicates_on = cluster
            .filter(|it| it.roles.broker)
            .map(|it| &*it.inter_broker_listener);
        let controller = cluster.and(settings.security.controller_listener.as_deref());
        for (name, &protocol) in &settings.security.protocols {
            let is_bound = settings.net.listeners.iter().any(|it| *it.name == **name);
            let outbound = if controller == Some(name) {
                connectors.controller_protocol = protocol.id();
                Some((
                    &mut connectors.controller,
                    "sasl.mechanism.controller.protocol",
                ))
            } else if replicates_on == Some(name) {
                Some((
                    &mut connectors.inter_broker,
                    "sasl.mechanism.inter.broker.protocol",
                ))
            } else {
                None
            };
            if protocol == SecurityProtocol::Plaintext || !is_bound && outbound.is_none() {
                continue;
            }
            let open = async {
                let listener =
                    ListenerSecurity::open(io, settings, (name, protocol), is_bound).await?;
                if let Some((connector, key)) = outbound {
                    *connector = listener.connector(io, settings, name, key).await?;
                }
                Ok::<_, String>(Arc::new(listener))
            };
            let listener = open.await.map_err(|cause| {
                format!("listener {name}: {}", settings.security.explain(cause))
            })?;
            listeners.0.insert(name.clone(), listener);
        }
        Ok((listeners, connectors))
    }

    /// `None` for a plaintext listener.
    pub(crate) fn get(&self, name: &str) -> Option<Arc<ListenerSecurity>> {
        self.0.get(name).cloned()
    }

    fn with_tls(&self) -> impl Iterator<Item = &TlsListener> {
        self.0.values().filter_map(|listener| listener.tls.as_ref())
    }

    pub(crate) fn has_tls(&self) -> bool {
        self.with_tls().next().is_some()
    }

    /// Applies changed stores, and this node's dynamic configuration `dynamic`. A listener whose
    /// new stores are unusable keeps its old ones.
    pub(crate) async fn reload<I: Io>(
        &self,
        io: &I,
        settings: &BrokerSettings,
        dynamic: &(dyn Fn() -> Entries + Sync),
    ) {
        for listener in self.with_tls() {
            listener.reload(io, settings, dynamic).await;
        }
    }

    /// Checks that [`Listeners::reload`] would accept `dynamic`, for the listeners that it names.
    pub(crate) async fn validate<I: Io>(
        &self,
        io: &I,
        settings: &BrokerSettings,
        (dynamic, changed): (&Entries, &[String]),
    ) -> Result<(), String> {
        for listener in self.with_tls() {
            if changed.iter().any(|key| listener.owns(key)) {
                listener.validate(io, settings, dynamic).await?;
            }
        }
        Ok(())
    }
}

impl ListenerSecurity {
    async fn open<I: Io>(
        io: &I,
        settings: &BrokerSettings,
        (name, protocol): (&str, SecurityProtocol),
        is_bound: bool,
    ) -> Result<Self, String> {
        let (mut tls, mut sasl) = (None, None);
        if protocol.has_tls() {
            tls = Some(TlsListener::open(io, settings, (name, protocol), is_bound).await?);
        }
        if protocol.has_sasl() && is_bound {
            sasl = Some(Arc::new(SaslListener::open(io, settings, name).await?));
        }
        Ok(Self {
            protocol,
            tls,
            sasl,
        })
    }

    /// How this node connects to the same listener of other nodes. `key` names the mechanism.
    async fn connector<I: Io>(
        &self,
        io: &I,
        settings: &BrokerSettings,
        name: &str,
        key: &str,
    ) -> Result<Connector, String> {
        let tls = self.tls.as_ref().map(|listener| listener.tls.clone());
        if !self.protocol.has_sasl() {
            return Ok(Connector::new(tls, None));
        }
        let keys = ListenerKeys::new(&settings.metadata.file, name);
        let is_enabled = |it: &Mechanism| self.sasl.as_ref().is_none_or(|sasl| sasl.enables(*it));
        let mechanism = Mechanism::parse(&keys.text(key)).filter(is_enabled);
        let mechanism = mechanism.ok_or(format!("{key} must be one of sasl.enabled.mechanisms"))?;
        let module = sasl::login_module(settings, name, mechanism)?;
        let keys = keys.of_mechanism(mechanism);
        let login = Login::new(io, mechanism, Some(&module), &|key| keys.configured(key)).await;
        // Kafka also starts without credentials, and a single node never needs them.
        let login = login.inspect_err(|cause| {
            warn!(
                listener = name,
                "this node cannot authenticate to other nodes: {cause}"
            );
        });
        Ok(Connector::new(tls, login.ok()))
    }
}
