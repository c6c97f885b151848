//! The configuration of a cluster with `secured = true`.

use std::{collections::BTreeMap, net::IpAddr};

/// The port of the listener on which tenants log in with SCRAM.
pub(super) const SASL_PORT: u16 = 9094;

/// Nodes log in to controllers with PLAIN, and authenticate again within a run. The plaintext
/// listener remains for the other clients, whose principal is a super user.
const SETTINGS: [(&str, &str); 7] = [
    ("delegation.token.secret.key", "secret"),
    (
        "authorizer.class.name",
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    ),
    ("super.users", "User:ANONYMOUS;User:node"),
    (
        "listener.security.protocol.map",
        "PLAINTEXT:PLAINTEXT,SASL:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
    ),
    (
        "listener.name.sasl.sasl.enabled.mechanisms",
        "SCRAM-SHA-256",
    ),
    (
        "listener.name.sasl.scram-sha-256.sasl.jaas.config",
        "org.apache.kafka.common.security.scram.ScramLoginModule required;",
    ),
    ("quota.window.num", "2"),
];

const CONTROLLER_SETTINGS: [(&str, &str); 4] = [
    ("sasl.mechanism.controller.protocol", "PLAIN"),
    ("listener.name.controller.sasl.enabled.mechanisms", "PLAIN"),
    (
        "listener.name.controller.plain.sasl.jaas.config",
        "org.apache.kafka.common.security.plain.PlainLoginModule required \
         username=\"node\" password=\"secret\" user_node=\"secret\";",
    ),
    (
        "listener.name.controller.plain.connections.max.reauth.ms",
        "7000",
    ),
];

/// Adds security to a node's configuration.
pub(super) fn secure(settings: &mut BTreeMap<String, String>, address: IpAddr, is_broker: bool) {
    let has_controllers = settings.contains_key("controller.listener.names");
    let controller = CONTROLLER_SETTINGS.iter().filter(|_| has_controllers);
    let added = SETTINGS.iter().chain(controller);
    settings.extend(added.map(|(key, value)| ((*key).to_owned(), (*value).to_owned())));
    for (key, value) in settings.iter_mut().filter(|_| is_broker) {
        if ["listeners", "advertised.listeners"].contains(&key.as_str()) {
            value.extend([format!(",SASL://{address}:{SASL_PORT}")]);
        }
    }
}
