//! The quota usage of a node's clients, shared by all connections.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use ottla_core::{
    config::Entries,
    quota::{ClientLimits, Usage, Window},
};

use super::keys::ListenerKeys;
use crate::{context::RequestContext, metadata::MetadataCache};

pub(crate) struct Quotas(Mutex<Usage>);

impl Quotas {
    pub(crate) fn new(file: &Entries) -> Self {
        let keys = ListenerKeys::new(file, "");
        let window = |prefix: &str| Window {
            samples: keys.number(&format!("{prefix}.num")) as u32,
            sample: Duration::from_secs(keys.number(&format!("{prefix}.size.seconds")).max(1)),
        };
        let usage = Usage::new(window("quota.window"), window("controller.quota.window"));
        Self(Mutex::new(usage))
    }

    pub(crate) fn usage(&self) -> MutexGuard<'_, Usage> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The quotas of a request's user and client id. `None` if the cluster has no quota, and before
    /// the login, when a stranger could use up the quota of any client id.
    #[inline]
    pub(crate) fn limits(cache: &MetadataCache, context: &RequestContext) -> Option<ClientLimits> {
        (cache.has_quotas() && !context.connection.client.awaits_login()).then(|| {
            let client_id = context.client_id.clone().unwrap_or_default();
            let user = context.caller.principal().name();
            ClientLimits::resolve(&cache.image(), user, &client_id)
        })
    }
}
