//! ACLs, SCRAM credentials, delegation tokens and client quotas.

pub mod alter_client_quotas;
pub mod alter_user_scram_credentials;
pub mod create_acls;
pub mod delegation_tokens;
pub mod delete_acls;
pub mod describe_acls;
pub mod describe_client_quotas;
pub mod describe_user_scram_credentials;
mod no_authorizer;
pub mod sasl;
