//! Limits of authentication, authorization and quotas.

use core::time::Duration;

/// The time from accepting a connection to the end of its TLS and SASL handshakes, and the time for
/// a re-authentication. Java clients give up after 10 s by default; the rest allows for a slow KDC.
pub const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(15);

/// The minimum time between two re-authentications of a connection (KIP-368).
pub(crate) const REAUTHENTICATION_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// SASL steps that a node runs at once, each on its own thread. Further steps wait, so that a flood
/// of logins cannot take the CPU from authenticated clients.
pub const SASL_STEPS_AT_ONCE_MAX: usize = 2;

/// A client's first SCRAM message. The server stores it until the second, and echoes its nonce.
pub(crate) const SCRAM_MESSAGE_BYTES_MAX: usize = 4096;

/// The SCRAM iterations that a client performs at a server's request: about a second of CPU time.
pub(crate) const SCRAM_CLIENT_ITERATIONS_MAX: i32 = 1 << 20;

/// The compiled size of a regular expression in a principal rule.
pub(crate) const REGEX_BYTES_MAX: usize = 1 << 20;

/// The size of a key store, a trust store, a JWKS or a token response. Java's own trust store has
/// 200 KiB.
pub const CREDENTIAL_FILE_BYTES_MAX: usize = 16 << 20;

/// The certificates of a peer that are considered; Java accepts no longer chain.
#[doc(hidden)]
pub const PRESENTED_CERTIFICATES_MAX: usize = 10;

/// The signatures that one search for a certification path checks. Certificates with equal names
/// could otherwise be tried in every order.
pub(crate) const PATH_SIGNATURES_MAX: usize = 64;

/// The rounds of a key store's password hash; Java's limit.
pub const KEYSTORE_ITERATIONS_MAX: u32 = 5_000_000;

/// How often a node checks its key stores and trust stores for changes.
pub const KEYSTORE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The time for a request to an identity provider.
pub const IDENTITY_PROVIDER_TIMEOUT: Duration = Duration::from_secs(10);

/// The redirects that a download of a JWKS follows; Java's limit.
#[doc(hidden)]
pub const IDENTITY_PROVIDER_REDIRECTS_MAX: usize = 20;

/// The minimum time between two downloads of a JWKS. A token with an unknown key id causes one.
pub const JWKS_REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(5);

/// The topics for which a connection remembers its grants: at most 100 KiB. Other topics are looked
/// up in the ACLs for each request.
pub(crate) const CACHED_TOPIC_GRANTS_MAX: usize = 256;

/// The denials that one request logs. A request may name a quarter of a million resources.
pub const LOGGED_DENIALS_MAX: usize = 20;

/// The product of filters and ACLs in a DeleteAcls request. It occupies the controller for about a
/// tenth of a second.
pub(crate) const ACL_COMPARISONS_MAX: usize = 20_000_000;

/// The delegation tokens of a cluster. Every authenticated user may create them, and a renewal
/// computes an HMAC for each.
pub(crate) const DELEGATION_TOKENS_MAX: usize = 50_000;

/// The clients that a node measures separately against quotas: about 10 MiB.
pub(crate) const QUOTA_METERS_MAX: usize = 16_384;

/// The part of a client id that selects its meter. The protocol allows 32 KiB.
pub(crate) const QUOTA_CLIENT_ID_BYTES_MAX: usize = 256;

/// The throttle time that a client's earlier requests can add to its next one. It grows only if the
/// client evades its throttle times with new connections, or if its quota is lowered.
pub(crate) const QUOTA_DEBT_MAX: Duration = Duration::from_mins(5);
