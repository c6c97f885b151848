//! Authentication and authorization decisions.
//!
//! | module | decides |
//! | --- | --- |
//! | [`sasl`] | whether a connection is authenticated, and as which principal |
//! | `certificates` | whether a peer's certificate is trusted |
//! | [`PrincipalRules`], [`KerberosRules`] | the principal of a certificate or a Kerberos name |
//! | [`Authorizer`] | whether a principal may perform an operation on a resource |
//!
//! Users, ACLs and delegation tokens are parts of [`crate::metadata::MetadataImage`]. Quotas are in
//! [`crate::quota`], and TLS is in `ottla-io`.

pub mod acl;
pub(crate) mod acl_index;
mod authorizer;
#[doc(hidden)]
pub mod certificates;
pub mod jaas;
pub(crate) mod java_regex;
#[doc(hidden)]
pub mod jvm;
mod kerberos_rules;
mod principal;
mod principal_rules;
pub mod sasl;
pub mod scram;
mod secret;
#[doc(hidden)]
pub mod stale_trust;
mod token;

pub use authorizer::{Authorizer, Decision, TopicGrants};
pub use kerberos_rules::KerberosRules;
pub use principal::{Caller, Principal};
pub use principal_rules::{PrincipalRules, RuleError};
pub use secret::Secret;
pub use token::{DelegationToken, TokenSigner};
