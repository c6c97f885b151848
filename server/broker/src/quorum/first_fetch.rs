//! Delays a TLS controller listener on an empty or restored disk. The metadata that the node lacks
//! may revoke peers that its properties file trusts.

use std::time::Duration;

use futures_util::future::join_all;
use ottla_core::quorum::start::can_fetch_first;
use ottla_io::Io;

use super::{Quorum, duplicate::probe};

const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How often the node checks that the others still have a leader.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

impl<I: Io> Quorum<I> {
    /// Completes once the `applied` offset is current, or an election may need this node.
    pub(crate) async fn wait_for_first_fetch(&self, applied: impl Fn() -> i64 + Send + Sync) {
        if !self.shared.local.election.is_newcomer {
            return;
        }
        let caught_up = async {
            while applied() + 1 < self.first_high_watermark() {
                self.io().sleep(CATCH_UP_POLL_INTERVAL).await;
            }
        };
        let needed = async {
            while self.can_fetch_first().await {
                self.io().sleep(PROBE_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = caught_up => {}
            () = needed => {}
        }
    }

    async fn can_fetch_first(&self) -> bool {
        let (settings, voters) = (self.settings(), self.voters());
        let mut probes = Vec::new();
        for voter in voters.iter().filter(|it| it.key.id != settings.me.id) {
            let address = (voter.endpoint.host.as_str(), voter.endpoint.port);
            // Another empty voter takes this for the end of this node's log.
            if let Some(log) = self.durable_end() {
                probes.push(probe(self.io(), settings, address, voter.key, log));
            }
        }
        let responses = join_all(probes).await;
        let leaders: Vec<_> = responses.into_iter().filter_map(|it| it?.leader).collect();
        can_fetch_first(settings.me.id, &voters.keys(), &leaders)
    }
}
