//! Drives [`ottla_core::security::stale_trust`].

use ottla_core::security::stale_trust::{EarlyPeer, Standing};
use ottla_io::Io;

use super::Broker;
use crate::context::RequestContext;

impl<I: Io> Broker<I> {
    /// Whether a listener may admit peers that the current metadata has revoked.
    pub(crate) fn has_stale_trust(&self, has_tls: bool) -> bool {
        self.metadata.raft.quorum().is_some_and(|quorum| {
            quorum.started_incomplete()
                && (!self.metadata.is_loaded() || has_tls && !quorum.has_current_stores())
        })
    }

    /// Applies the current metadata to the TLS stores, as soon as the node has it.
    pub(crate) async fn refresh_trust(&self) {
        if let Some(quorum) = self.metadata.raft.quorum() {
            quorum
                .wait_until_replayed(|| self.metadata.cache.applied_offset())
                .await;
            self.reload_tls_stores().await;
            quorum.on_current_stores();
        }
    }

    /// What the sender of a request may do.
    #[inline]
    pub(crate) fn standing(&self, context: &RequestContext) -> Standing {
        match context.connection.client.is_early {
            true => self.early_peer(context).standing(),
            false => Standing::Full,
        }
    }

    #[cold]
    fn early_peer(&self, context: &RequestContext) -> EarlyPeer {
        let client = &context.connection.client;
        let listener = self.listeners.get(&context.connection.listener);
        let sasl = listener.as_ref().and_then(|it| it.sasl.as_ref());
        let has_tls = client.protocol.has_tls();
        EarlyPeer {
            has_tls,
            has_stored_login: !client.awaits_login()
                && sasl.is_some_and(|it| it.may_be_stored(context.caller.principal())),
            has_caught_up: !self.has_stale_trust(has_tls),
            is_leader: self.metadata.raft.quorum().is_some_and(|it| it.is_leader()),
        }
    }
}
