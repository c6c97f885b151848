//! Whether a node may start on empty log directories, without `ottla storage format`.
//!
//! | configuration | on empty directories |
//! | --- | --- |
//! | no controller listener | founds a cluster, which no node can join |
//! | the only static voter | founds a cluster, unless it has another bootstrap server |
//! | a dynamic quorum's controller that names no other | refuses: its quorum may have grown |
//! | any other | joins, or takes part in a static quorum's first election, if it has a cluster id |

use ottla_core::config::listeners::{Listener, parse_address};

use super::{BrokerConfig, StaticValues, is_wildcard};
use crate::quorum::parse_voter;

impl BrokerConfig {
    /// Applies the module's table.
    pub(crate) fn formats_itself(&self) -> bool {
        let text = StaticValues {
            entries: &self.entries,
        };
        let own = self
            .controller_listeners
            .iter()
            .chain(&self.advertised_controller);
        let names_no_other = names_only(&text, self.node_id, own);
        // Without a configured cluster id, each node of a cluster would generate its own.
        let has_id = self.cluster_id.is_some();
        match voter_ids(&text)[..] {
            _ if self.is_alone() => true,
            _ if !self.roles.controller => has_id,
            [] => has_id && !names_no_other,
            [only] if only == self.node_id => names_no_other && (has_id || self.roles.broker),
            _ => has_id,
        }
    }
}

fn voter_ids(text: &StaticValues<'_>) -> Vec<i32> {
    let voters = text.list("controller.quorum.voters");
    voters
        .iter()
        .filter_map(|it| Some(parse_voter(it, "")?.key.id))
        .collect()
}

/// Whether all voters and bootstrap servers are evidently this node, whose controller listeners are
/// `own`. Names are not resolved, so an unknown name counts as another node.
pub(super) fn names_only<'a>(
    text: &StaticValues<'_>,
    node_id: i32,
    own: impl Iterator<Item = &'a Listener> + Clone,
) -> bool {
    let is_local = |host: &str| matches!(host, "localhost" | "127.0.0.1" | "::1");
    let is_own = |(host, port): (&str, u16)| {
        own.clone().filter(|own| own.port == port).any(|own| {
            own.host.eq_ignore_ascii_case(host)
                || is_local(host) && (is_local(&own.host) || is_wildcard(&own.host))
        })
    };
    let servers = text.list("controller.quorum.bootstrap.servers");
    voter_ids(text).iter().all(|id| *id == node_id)
        && servers
            .iter()
            .filter_map(|it| parse_address(it))
            .all(is_own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_directories_are_formatted_only_where_the_configuration_is_unambiguous() {
        assert!(BrokerConfig::single_node(&[]).unwrap().formats_itself());
        for (host, voters, servers, without_and_with_id) in [
            ("", "1@a:9093", "", [true, true]),
            ("", "1@a:9093", "a:9093", [true, true]),
            ("", "1@a:9093", "b:9093", [false, false]),
            ("", "1@a:9093,2@b:9093", "", [false, true]),
            ("a", "", "", [false, false]),
            ("a", "", "A:9093", [false, false]),
            ("0.0.0.0", "", "localhost:9093", [false, false]),
            ("0.0.0.0", "", "b:9093", [false, true]),
            ("127.0.0.2", "", "127.0.0.1:9093", [false, true]),
        ] {
            let file = format!(
                "listeners=PLAINTEXT://:9092,CONTROLLER://{host}:9093\n\
                 controller.listener.names=CONTROLLER\nnode.id=1\n\
                 controller.quorum.voters={voters}\ncontroller.quorum.bootstrap.servers={servers}\n"
            );
            let formats = ["", "ottla.cluster.id=x"].map(|id| {
                let config = BrokerConfig::from_properties(format!("{file}{id}").as_bytes(), &[]);
                config.unwrap().formats_itself()
            });
            assert_eq!(formats, without_and_with_id, "{file}");
        }
    }
}
