//! Who may use the console, and as which principal.
//!
//! | client properties | reachable from | a visitor needs | acts as |
//! | --- | --- | --- | --- |
//! | SASL PLAIN or SCRAM | anywhere | a user name and password | that user |
//! | Kerberos, OAuth or a key store | anywhere | the access token | the console's principal |
//! | no credentials | other machines | the access token | anonymous |
//! | no credentials | loopback only | nothing | anonymous |
//!
//! The console thus never lends its credentials, or its place in the network, to a stranger.

use std::sync::Arc;

use axum::http::StatusCode;
use ottla_client::{
    RequestError,
    admin::AdminError,
    security::{ClientProperties, Connector, Login, Mechanism},
};
use ottla_io::{
    Io,
    tls::{Tls, TlsError, TlsSettings},
};
use serde::Deserialize;

use super::{
    error::ApiError,
    identity::{Identity, Target},
    sessions::{digest, random_token},
};

/// Longer than any real user name or password. It bounds the memory of a session.
const CREDENTIAL_BYTES_MAX: usize = 4096;

pub(super) enum Access {
    Open(Arc<Identity>),
    Token {
        token: String,
        connector: Connector,
    },
    Password {
        mechanism: Mechanism,
        tls: Option<Tls>,
    },
}

/// The body of a sign-in request.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Credentials {
    user: String,
    password: String,
    token: String,
}

pub(super) fn takes_password(mechanism: Mechanism) -> bool {
    !matches!(mechanism, Mechanism::Gssapi | Mechanism::OauthBearer)
}

impl Access {
    pub(super) async fn new(
        target: &Target,
        properties: &ClientProperties,
        is_exposed: bool,
    ) -> Result<Self, String> {
        let protocol = properties.get("security.protocol").unwrap_or_default();
        let protocol = protocol.to_ascii_uppercase();
        let has_sasl = matches!(protocol.as_str(), "SASL_PLAINTEXT" | "SASL_SSL");
        let name = properties.get("sasl.mechanism");
        let name = name.or(properties.get("sasl.mechanisms"));
        let mechanism = name.and_then(Mechanism::parse);
        if let Some(mechanism) = mechanism.filter(|it| has_sasl && takes_password(*it)) {
            let tls = match protocol.as_str() {
                "SASL_SSL" => Some(tls(target, properties).await.map_err(|it| it.to_string())?),
                _ => None,
            };
            return Ok(Self::Password { mechanism, tls });
        }
        let connector = properties.connector(&target.io).await;
        let connector = connector.map_err(|error| error.to_string())?;
        let mut keys = TlsSettings::KEYS.iter().filter(|key| key.contains(".key"));
        let has_key = protocol == "SSL" && keys.any(|key| properties.get(key).is_some());
        if is_exposed || has_sasl || has_key {
            let token = random_token(&target.io);
            return Ok(Self::Token { token, connector });
        }
        let identity = Identity::new(target, connector, None).map_err(|it| it.to_string())?;
        Ok(Self::Open(Arc::new(identity)))
    }

    pub(super) fn token(&self) -> Option<&str> {
        match self {
            Self::Token { token, .. } => Some(token),
            _ => None,
        }
    }

    /// What the sign-in page asks for.
    pub(super) fn method(&self) -> &'static str {
        match self {
            Self::Open(_) => "none",
            Self::Token { .. } => "token",
            Self::Password { .. } => "password",
        }
    }

    /// A warning if `properties` has a password that the console does not use.
    pub(super) fn warning(&self, properties: &ClientProperties) -> Option<String> {
        let keys = ["sasl.jaas.config", "sasl.password"];
        let has_password = keys.iter().any(|key| properties.get(key).is_some());
        let text = "the console ignores the configured SASL credentials; each user signs in";
        (has_password && matches!(self, Self::Password { .. })).then(|| text.to_owned())
    }

    /// Verifies credentials. The cluster itself verifies a password.
    pub(super) async fn sign_in(
        &self,
        target: &Target,
        credentials: Credentials,
    ) -> Result<Identity, ApiError> {
        match self {
            Self::Open(_) => Err(ApiError::invalid("this console needs no sign-in")),
            // Comparing digests reveals nothing about the token through timing.
            Self::Token { token, .. } if digest(token) != digest(credentials.token.trim()) => Err(
                ApiError::new(StatusCode::UNAUTHORIZED, "the access token is wrong"),
            ),
            Self::Token { connector, .. } => {
                Identity::new(target, connector.clone(), None).map_err(ApiError::upstream)
            }
            Self::Password { mechanism, tls } => {
                authenticate(target, *mechanism, tls.clone(), credentials).await
            }
        }
    }
}

async fn tls(target: &Target, properties: &ClientProperties) -> Result<Tls, TlsError> {
    let get = |key: &str| properties.get(key).map(str::to_owned);
    let settings = TlsSettings::new(&get)?;
    Tls::new(&settings.read(target.io.disk()).await?)
}

async fn authenticate(
    target: &Target,
    mechanism: Mechanism,
    tls: Option<Tls>,
    Credentials { user, password, .. }: Credentials,
) -> Result<Identity, ApiError> {
    // PLAIN separates its fields with NUL.
    let is_valid = |it: &str| (1..=CREDENTIAL_BYTES_MAX).contains(&it.len()) && !it.contains('\0');
    if !is_valid(&user) || !is_valid(&password) {
        return Err(ApiError::invalid(format!(
            "the user name and the password need 1 to {CREDENTIAL_BYTES_MAX} bytes, without NUL"
        )));
    }
    let get = |key: &str| match key {
        "sasl.username" => Some(user.clone()),
        "sasl.password" => Some(password.clone()),
        _ => None,
    };
    let login = Login::new(&target.io, mechanism, None, &get).await;
    let connector = Connector::new(tls, Some(login.map_err(ApiError::upstream)?));
    let identity = Identity::new(target, connector, Some(user)).map_err(ApiError::upstream)?;
    match identity.reader.describe_cluster().await {
        Ok(_) => Ok(identity),
        Err(AdminError::Request(RequestError::Connect(error)))
            if error.is_authentication_failure() =>
        {
            let cause = error.handshake_failure().unwrap_or_default();
            Err(ApiError::new(StatusCode::UNAUTHORIZED, cause))
        }
        Err(error) => Err(error.into()),
    }
}
