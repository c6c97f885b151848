//! Describing and altering configurations.

pub mod alter_configs;
mod config_rules;
mod cordons;
pub mod describe_configs;
pub mod incremental_alter_configs;
pub mod list_config_resources;
mod resources;
mod tls_stores;
