//! The keys whose value a controller decides by, also if a broker's file has another.

use super::{BrokerConfig, Entries, StaticValues};

/// Sorted. A broker that is not a controller reports its own values of these in DescribeConfigs.
const CONTROLLER_KEYS: [&str; 8] = [
    "auto.leader.rebalance.enable",
    "controller.quorum.auto.join.enable",
    "delegation.token.expiry.check.interval.ms",
    "delegation.token.expiry.time.ms",
    "delegation.token.max.lifetime.ms",
    "leader.imbalance.check.interval.seconds",
    "unclean.leader.election.enable",
    "unclean.leader.election.interval.ms",
];

/// Names such keys if a node without the controller role changes them.
pub(super) fn warning(config: &BrokerConfig) -> Option<String> {
    let (entries, none) = (&config.entries, Entries::new());
    let (file, defaults) = (StaticValues { entries }, StaticValues { entries: &none });
    let is_changed = |key: &&str| file.value(key) != defaults.value(key);
    let keys: Vec<_> = CONTROLLER_KEYS.into_iter().filter(is_changed).collect();
    (!config.roles.controller && !keys.is_empty()).then(|| {
        format!(
            "this node is not a controller; set these keys in the controllers' files: {}",
            keys.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_without_the_controller_role_warns_of_changed_controller_keys() {
        let warnings = |roles: &str, listeners: &str| {
            let file = format!(
                "process.roles={roles}\nnode.id=1\ncontroller.listener.names=CONTROLLER\n\
                 controller.quorum.voters=1@a:9093,2@b:9093\nlisteners={listeners}\n\
                 unclean.leader.election.enable=true\nauto.leader.rebalance.enable=true"
            );
            let file = match roles {
                "broker" => file.replace("node.id=1", "node.id=3"),
                _ => file,
            };
            warning(&BrokerConfig::from_properties(file.as_bytes(), &[]).unwrap())
        };
        let warned = warnings("broker", "PLAINTEXT://c:9092").unwrap();
        assert!(warned.ends_with("files: unclean.leader.election.enable"));
        assert_eq!(warnings("controller", "CONTROLLER://a:9093"), None);
    }
}
