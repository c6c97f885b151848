//! A TLS listener's stores, and their replacement while the node runs (KIP-226).

use ottla_core::{
    config::{Entries, listeners::SecurityProtocol},
    security::PrincipalRules,
};
use ottla_io::{
    Io,
    tls::{Tls, TlsFiles, TlsSettings},
};
use tokio::sync::Mutex;
use tracing::{info, warn};

use super::keys::{self, ListenerKeys};
use crate::settings::BrokerSettings;

pub(crate) struct TlsListener {
    name: String,
    protocol: SecurityProtocol,
    pub(crate) tls: Tls,
    pub(crate) rules: PrincipalRules,
    /// The result of the last read. Only a change is acted on, so each problem is logged once.
    last_read: Mutex<Result<TlsFiles, String>>,
}

impl TlsListener {
    pub(super) async fn open<I: Io>(
        io: &I,
        settings: &BrokerSettings,
        (name, protocol): (&str, SecurityProtocol),
        is_bound: bool,
    ) -> Result<Self, String> {
        let keys = ListenerKeys::new(&settings.metadata.file, name);
        let key = "ssl.principal.mapping.rules";
        let rules = PrincipalRules::parse(&keys.text(key)).map_err(|it| format!("{key}: {it}"))?;
        let files = read(io, &keys, protocol).await?;
        let tls = decode(io, files.clone()).await?;
        if is_bound && tls.subject().is_none() {
            return Err("TLS needs ssl.keystore.location or ssl.keystore.key".to_owned());
        }
        if !tls.is_valid_at(io.now().wall.0 / 1000) {
            warn!(
                listener = name,
                "the listener's certificate has expired, or is not valid yet"
            );
        }
        Ok(Self {
            name: name.to_owned(),
            protocol,
            tls,
            rules,
            last_read: Mutex::new(Ok(files)),
        })
    }

    /// Whether `key` is one of this listener's TLS keys.
    pub(super) fn owns(&self, key: &str) -> bool {
        let key = key.strip_prefix(&keys::prefix(&self.name));
        key.is_some_and(|key| TlsSettings::KEYS.contains(&key))
    }

    pub(super) async fn reload<I: Io>(&self, io: &I, settings: &BrokerSettings, dynamic: &Entries) {
        let mut last_read = self.last_read.lock().await;
        let read = self.read(io, settings, dynamic).await;
        if read == *last_read {
            return;
        }
        last_read.clone_from(&read);
        let listener = &*self.name;
        match async { self.check(io, settings, read?).await }.await {
            Ok(new) => {
                self.tls.replace_with(&new);
                info!(listener, "reloaded the TLS stores");
            }
            Err(cause) => warn!(
                listener,
                "the listener keeps its previous TLS stores: {}",
                self.without_secrets(cause, dynamic)
            ),
        }
    }

    pub(super) async fn validate<I: Io>(
        &self,
        io: &I,
        settings: &BrokerSettings,
        dynamic: &Entries,
    ) -> Result<(), String> {
        let checked = async {
            self.check(io, settings, self.read(io, settings, dynamic).await?)
                .await
        };
        checked
            .await
            .map(drop)
            .map_err(|cause| self.without_secrets(cause, dynamic))
    }

    /// A cause may quote any value but a password, and a placeholder may stand for any secret.
    fn without_secrets(&self, cause: String, dynamic: &Entries) -> String {
        let mut quotable = dynamic
            .iter()
            .filter(|(key, _)| self.owns(key) && !key.ends_with(".password"));
        match quotable.find(|(_, value)| value.contains("${")) {
            Some((key, _)) => format!(
                "the stores are unusable; the cause is hidden because {key} has a placeholder"
            ),
            None => cause,
        }
    }

    async fn read<I: Io>(
        &self,
        io: &I,
        settings: &BrokerSettings,
        dynamic: &Entries,
    ) -> Result<TlsFiles, String> {
        let file = &settings.metadata.file;
        let mut entries = file.clone();
        for (key, value) in dynamic.iter().filter(|(key, _)| self.owns(key)) {
            let value = settings.security.resolve(file, value);
            let unresolved = || format!("{key}: config.providers cannot resolve a placeholder");
            entries.insert(key.clone(), value.ok_or_else(unresolved)?);
        }
        read(io, &ListenerKeys::new(&entries, &self.name), self.protocol).await
    }

    /// A certificate with another identity would cut off the node's peers and clients.
    async fn check<I: Io>(
        &self,
        io: &I,
        settings: &BrokerSettings,
        files: TlsFiles,
    ) -> Result<Tls, String> {
        let keys = ListenerKeys::new(&settings.metadata.file, &self.name);
        let (old, new) = (&self.tls, decode(io, files).await?);
        let names = new.alternative_names();
        let keeps_names = old
            .alternative_names()
            .iter()
            .all(|name| names.contains(name));
        let problem = if old.subject().is_some() && new.subject().is_none() {
            "the key store cannot be removed"
        } else if old.subject() != new.subject() && !keys.flag("ssl.allow.dn.changes") {
            "the new certificate has another subject, and ssl.allow.dn.changes is false"
        } else if !keeps_names && !keys.flag("ssl.allow.san.changes") {
            "the new certificate lacks an alternative name, and ssl.allow.san.changes is false"
        } else if !new.is_valid_at(io.now().wall.0 / 1000)
            && old.is_valid_at(io.now().wall.0 / 1000)
        {
            "the new certificate has expired, or is not valid yet"
        } else {
            return Ok(new);
        };
        Err(problem.to_owned())
    }
}

async fn read<I: Io>(
    io: &I,
    keys: &ListenerKeys<'_>,
    protocol: SecurityProtocol,
) -> Result<TlsFiles, String> {
    let settings = TlsSettings::new(&|key| match key {
        // A SASL listener asks for certificates only if its own key says so (KIP-684).
        "ssl.client.auth" if protocol.has_sasl() => keys.own(key),
        _ => keys.configured(key),
    });
    let files = async { settings?.read(io.disk()).await };
    files.await.map_err(|error| error.to_string())
}

async fn decode<I: Io>(io: &I, files: TlsFiles) -> Result<Tls, String> {
    let decoded = io
        .spawn_compute("tls-stores", move || Tls::new(&files))
        .await;
    let decoded = decoded.map_err(|_| "the TLS stores cannot be decoded")?;
    decoded.map_err(|error| error.to_string())
}
