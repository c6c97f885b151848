//! A SASL listener's settings, and the credentials that its logins are checked against.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use ottla_core::{
    limits::SASL_STEPS_AT_ONCE_MAX,
    security::{
        DelegationToken, KerberosRules, TokenSigner,
        jaas::{self, LoginModule},
        sasl::{
            Authenticator, Claims, Failure, GssContext, Mechanism, Reply, SaslPolicy, Verifier,
        },
        scram::{Credential, ITERATIONS_MIN, ScramMechanism},
    },
};
use ottla_io::{Io, kerberos::KerberosLogin};
use tokio::sync::Semaphore;
use tracing::warn;

use super::{jwks::Jwks, keys::ListenerKeys};
use crate::{metadata::Metadata, settings::BrokerSettings};

pub(crate) struct SaslListener {
    pub(crate) policy: Arc<SaslPolicy>,
    /// `sasl.server.max.receive.size`.
    pub(crate) frame_max: usize,
    /// `connection.failed.authentication.delay.ms`.
    pub(crate) failure_delay: Duration,
    jwks: Option<Jwks>,
    kerberos: Option<KerberosLogin>,
    /// On a controller listener, this node's own SCRAM logins. The users are in the metadata log,
    /// so controllers accept these from each other until they have elected a leader and read it.
    own_logins: BTreeMap<ScramMechanism, (String, Credential)>,
    /// Each listener has its own threads, so that clients cannot delay the logins of nodes.
    threads: Arc<Semaphore>,
}

impl SaslListener {
    pub(super) async fn open<I: Io>(
        io: &I,
        settings: &BrokerSettings,
        name: &str,
    ) -> Result<Self, String> {
        let keys = ListenerKeys::new(&settings.metadata.file, name);
        let delay_ms = keys.number("connection.failed.authentication.delay.ms");
        let mut listener = Self {
            policy: Arc::default(),
            frame_max: keys.number("sasl.server.max.receive.size") as usize,
            failure_delay: Duration::from_millis(delay_ms),
            jwks: None,
            kerberos: None,
            own_logins: BTreeMap::new(),
            threads: Arc::new(Semaphore::new(SASL_STEPS_AT_ONCE_MAX)),
        };
        let mut policy = SaslPolicy::default();
        policy.token_signer = TokenSigner::of(&settings.metadata.file);
        let invalid = "sasl.enabled.mechanisms must list some of PLAIN, SCRAM-SHA-256, \
                       SCRAM-SHA-512, OAUTHBEARER and GSSAPI";
        for mechanism in keys.list("sasl.enabled.mechanisms") {
            let mechanism = Mechanism::parse(&mechanism).ok_or(invalid)?;
            let enabled = listener
                .enable(io, settings, (name, mechanism), &mut policy)
                .await;
            enabled.map_err(|cause| format!("{mechanism} (sasl.enabled.mechanisms): {cause}"))?;
        }
        if policy.mechanisms.is_empty() {
            return Err(invalid.to_owned());
        }
        listener.policy = Arc::new(policy);
        Ok(listener)
    }

    async fn enable<I: Io>(
        &mut self,
        io: &I,
        settings: &BrokerSettings,
        (name, mechanism): (&str, Mechanism),
        policy: &mut SaslPolicy,
    ) -> Result<(), String> {
        let keys = ListenerKeys::new(&settings.metadata.file, name).of_mechanism(mechanism);
        let max_reauth = Duration::from_millis(keys.number("connections.max.reauth.ms"));
        policy
            .mechanisms
            .insert(mechanism, Some(max_reauth).filter(|it| !it.is_zero()));
        let module = login_module(settings, name, mechanism)?;
        let option = |key: &str| Some(module.option(key)?.to_owned());
        match mechanism {
            Mechanism::Plain => {
                let options = module.options.into_iter();
                let user = |(key, it): (String, _)| Some((key.strip_prefix("user_")?.into(), it));
                policy.plain_users = options.filter_map(user).collect();
            }
            Mechanism::Scram(variant) => {
                let is_controller = settings.security.controller_listener.as_deref() == Some(name);
                let login = option("username").zip(option("password"));
                if let Some((user, password)) = login.filter(|_| is_controller) {
                    let mut salt = [0; 24];
                    io.fill_random(&mut salt);
                    let own = Credential::from_password(variant, &password, &salt, ITERATIONS_MIN);
                    self.own_logins.insert(variant, (user, own));
                }
            }
            Mechanism::OauthBearer => {
                self.jwks = Some(Jwks::open(io, &keys, &option).await?);
                let (jwt, key) = (&mut policy.jwt, "sasl.oauthbearer.expected.issuer");
                jwt.issuer = keys.configured(key).filter(|issuer| !issuer.is_empty());
                jwt.audiences = keys.list("sasl.oauthbearer.expected.audience");
                jwt.clock_skew =
                    Duration::from_secs(keys.number("sasl.oauthbearer.clock.skew.seconds"));
                jwt.allows_any_audience = keys.flag("sasl.oauthbearer.allow.unverified.audience");
                if jwt.issuer.is_none() && !keys.flag("sasl.oauthbearer.allow.unverified.issuer") {
                    warn!(
                        listener = name,
                        "{key} is not set: any issuer that shares the keys is accepted"
                    );
                }
            }
            _ => {
                let key = "sasl.kerberos.principal.to.local.rules";
                let rules =
                    KerberosRules::parse(&keys.text(key)).map_err(|it| format!("{key}: {it}"))?;
                // Otherwise the library would accept tickets for every service in the keytab.
                option("principal").ok_or("the JAAS entry needs a principal")?;
                let login = KerberosLogin::new(Some(&module))?;
                login.accept()?;
                policy.kerberos = Some((rules, login.default_realm()));
                self.kerberos = Some(login);
            }
        }
        Ok(())
    }

    /// Whether `principal` may have logged in with a credential from the metadata log, before the
    /// node had loaded it.
    pub(crate) fn may_be_stored(&self, principal: &ottla_core::security::Principal) -> bool {
        let is_stored = |mechanism: &Mechanism| match mechanism {
            Mechanism::Scram(variant) => self
                .own_logins
                .get(variant)
                .is_none_or(|own| own.0 != principal.name().as_str()),
            _ => false,
        };
        principal.is_from_token() || self.policy.mechanisms.keys().any(is_stored)
    }

    pub(super) fn enables(&self, mechanism: Mechanism) -> bool {
        self.policy.mechanisms.contains_key(&mechanism)
    }

    /// Passes a token to the authenticator on another thread. `None` if that thread has panicked.
    pub(crate) async fn on_token<I: Io>(
        self: Arc<Self>,
        (io, metadata): (&I, &Metadata<I>),
        mut authenticator: Authenticator,
        token: Bytes,
    ) -> Option<(Authenticator, Result<Reply, Failure>)> {
        if let Some(jwks) = &self.jwks {
            jwks.refresh_for(io, &token).await;
        }
        let permit = Arc::clone(&self.threads).acquire_owned().await;
        let mut verifier = NodeVerifier {
            io: io.clone(),
            metadata: metadata.clone(),
            listener: self,
        };
        let step = io.spawn_compute("sasl", move || {
            let reply = authenticator.on_token(verifier.io.now(), &token, &mut verifier);
            drop(permit);
            (authenticator, reply)
        });
        step.await.ok()
    }
}

/// The login module of a mechanism: from `sasl.jaas.config`, or else from the JAAS file.
pub(super) fn login_module(
    settings: &BrokerSettings,
    listener: &str,
    mechanism: Mechanism,
) -> Result<LoginModule, String> {
    let keys = ListenerKeys::new(&settings.metadata.file, listener).of_mechanism(mechanism);
    let (key, security) = (keys.full_name("sasl.jaas.config"), &settings.security);
    let sections = [
        format!("{}.KafkaServer", listener.to_lowercase()),
        "KafkaServer".to_owned(),
    ];
    let mut sections = sections
        .iter()
        .filter_map(|it| security.jaas_file.get_key_value(it));
    let (origin, modules) = if let Some(entry) = keys.own("sasl.jaas.config") {
        let module = jaas::parse_entry(&entry).map_err(|error| format!("{key}: {error}"))?;
        let class = LoginModule::of(mechanism).class;
        if module.class != class {
            return Err(format!("{key}: the login module must be {class}"));
        }
        (key, vec![module])
    } else if let Some((name, modules)) = sections.find(|(_, modules)| !modules.is_empty()) {
        (format!("{name} in the JAAS file"), modules.clone())
    } else {
        (
            format!("set {key}, or name a JAAS file in KAFKA_OPTS"),
            Vec::new(),
        )
    };
    let module = jaas::server_module(mechanism, &modules);
    let mut module = module.map_err(|cause| format!("{origin}: {cause}"))?;
    security
        .jvm
        .complete_login(mechanism, &mut module, &|key| keys.configured(key))?;
    Ok(module)
}

struct NodeVerifier<I: Io> {
    io: I,
    metadata: Metadata<I>,
    listener: Arc<SaslListener>,
}

impl<I: Io> Verifier for NodeVerifier<I> {
    fn nonce(&mut self) -> [u8; 24] {
        let mut nonce = [0; 24];
        self.io.fill_random(&mut nonce);
        nonce
    }

    fn scram_credential(&self, user: &str, mechanism: ScramMechanism) -> Option<Credential> {
        match self.listener.own_logins.get(&mechanism) {
            Some((own, credential)) if own == user && !self.metadata.is_loaded() => {
                Some(credential.clone())
            }
            _ => self
                .metadata
                .with_credentials(|it| it.scram_credential(user, mechanism)),
        }
    }

    fn delegation_token(&self, id: &str) -> Option<DelegationToken> {
        self.metadata
            .with_credentials(|it| it.delegation_tokens().get(id).cloned())
    }

    fn verify_jwt(&self, token: &str) -> Result<Claims, String> {
        self.listener.jwks.as_ref().ok_or("no keys")?.verify(token)
    }

    fn accept_gss(&self) -> Result<Box<dyn GssContext>, String> {
        self.listener.kerberos.as_ref().ok_or("no keytab")?.accept()
    }
}
