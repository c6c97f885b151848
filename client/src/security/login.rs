//! A client's SASL credentials, and the steps of a login that may block.

use std::{
    fmt,
    sync::{Arc, Mutex},
};

use ottla_core::security::{
    Secret,
    jaas::LoginModule,
    sasl::{ClientExchange, ClientStep, Mechanism, PasswordHash},
};
use ottla_io::{Io, kerberos::KerberosLogin};

use super::{SecurityError, oauth::TokenSource};
use crate::sync::lock;

/// Why a login failed.
pub(crate) enum LoginError {
    /// One side rejected the other.
    Rejected(String),
    /// The broker, the identity provider or the KDC did not respond as needed. A retry may succeed.
    Unavailable(String),
}

enum Credentials {
    Password {
        user: String,
        password: Secret,
        is_token: bool,
    },
    Bearer(Box<TokenSource>),
    Kerberos {
        login: KerberosLogin,
        service: String,
    },
}

/// A SASL mechanism and the credentials for it.
pub struct Login {
    mechanism: Mechanism,
    credentials: Credentials,
    hash: Mutex<PasswordHash>,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Login({})", self.mechanism)
    }
}

impl Login {
    /// Reads the credentials from a JAAS login module, and the `sasl.*` keys through `get`.
    ///
    /// # Errors
    /// If a setting that the mechanism needs is missing or invalid.
    pub async fn new<I: Io>(
        io: &I,
        mechanism: Mechanism,
        module: Option<&LoginModule>,
        get: &(dyn Fn(&str) -> Option<String> + Sync),
    ) -> Result<Self, SecurityError> {
        let option = |key| Some(module?.option(key)?.to_owned());
        let missing = |what: &str| SecurityError(format!("{mechanism} needs {what}"));
        let credentials = match mechanism {
            Mechanism::OauthBearer => {
                Credentials::Bearer(Box::new(TokenSource::new(io, module, get).await?))
            }
            Mechanism::Gssapi => Credentials::Kerberos {
                login: KerberosLogin::new(module).map_err(SecurityError)?,
                service: get("sasl.kerberos.service.name")
                    .or(option("serviceName"))
                    .ok_or_else(|| missing("sasl.kerberos.service.name"))?,
            },
            _ => {
                let pair = option("username").zip(option("password"));
                let pair = pair.or_else(|| get("sasl.username").zip(get("sasl.password")));
                let what = "a username and a password in sasl.jaas.config";
                let (user, password) = pair.ok_or_else(|| missing(what))?;
                Credentials::Password {
                    user,
                    password: password.into(),
                    is_token: module.is_some_and(|module| module.flag("tokenauth")),
                }
            }
        };
        Ok(Self {
            mechanism,
            credentials,
            hash: Mutex::default(),
        })
    }

    pub(crate) fn mechanism(&self) -> Mechanism {
        self.mechanism
    }

    /// Starts an exchange with the broker `host`.
    pub(crate) async fn begin<I: Io>(
        &self,
        io: &I,
        host: &str,
    ) -> Result<ClientExchange, LoginError> {
        match (&self.credentials, self.mechanism) {
            (
                Credentials::Password {
                    user,
                    password,
                    is_token,
                },
                Mechanism::Scram(variant),
            ) => {
                let mut nonce = [0; 24];
                io.fill_random(&mut nonce);
                Ok(ClientExchange::scram(
                    variant,
                    (user, password),
                    *is_token,
                    &nonce,
                ))
            }
            (Credentials::Password { user, password, .. }, _) => {
                Ok(ClientExchange::plain(user, password))
            }
            (Credentials::Bearer(source), _) => {
                let token = source.token(io).await.map_err(LoginError::Unavailable)?;
                Ok(ClientExchange::oauth_bearer(&token, &source.extensions))
            }
            (Credentials::Kerberos { login, service }, _) => {
                let (login, service, host) = (login.clone(), service.clone(), host.to_owned());
                let context = io.spawn_compute("kerberos", move || login.initiate(&service, &host));
                let context = context.await.map_err(|_| stopped())?;
                Ok(ClientExchange::gssapi(
                    context.map_err(LoginError::Unavailable)?,
                ))
            }
        }
    }

    /// Handles the broker's token on another thread.
    pub(crate) async fn step<I: Io>(
        self: &Arc<Self>,
        io: &I,
        exchange: ClientExchange,
        token: Vec<u8>,
    ) -> Result<ClientStep, LoginError> {
        let login = Arc::clone(self);
        let step = io.spawn_compute("sasl", move || {
            exchange.step(&token, &mut lock(&login.hash))
        });
        step.await
            .map_err(|_| stopped())?
            .map_err(match self.mechanism {
                // The library contacts the KDC in a step.
                Mechanism::Gssapi => LoginError::Unavailable,
                _ => LoginError::Rejected,
            })
    }
}

fn stopped() -> LoginError {
    LoginError::Unavailable("the runtime is stopping".to_owned())
}
