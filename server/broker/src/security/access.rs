//! Authorizes the operations of one request.

use std::sync::{
    PoisonError,
    atomic::{AtomicUsize, Ordering},
};

use ottla_core::{
    limits::LOGGED_DENIALS_MAX,
    metadata::MetadataImage,
    security::{
        Authorizer,
        acl::{CLUSTER_NAME, Operation, ResourceType},
    },
};
use prometheus_client::metrics::counter::Counter;

use crate::{context::RequestContext, metadata::MetadataCache};

/// The logger of the audit log: denials at `info`, and grants at `debug`.
const AUDIT: &str = "ottla::authorizer";

/// A resource's type and name.
pub(crate) type Resource<'a> = (ResourceType, &'a str);

/// The rights of a request's caller. Without an authorizer, everything is allowed.
///
/// A caller that holds the image must pass it, because its lock is not reentrant.
pub(crate) struct Access<'a> {
    authorizer: Option<&'a Authorizer>,
    cache: &'a MetadataCache,
    pub(crate) context: &'a RequestContext,
    denials: AtomicUsize,
    metric: &'a Counter,
}

impl<'a> Access<'a> {
    pub(crate) const CLUSTER: Resource<'static> = (ResourceType::CLUSTER, CLUSTER_NAME);

    pub(crate) fn new(
        authorizer: Option<&'a Authorizer>,
        cache: &'a MetadataCache,
        context: &'a RequestContext,
        metric: &'a Counter,
    ) -> Self {
        Self {
            authorizer,
            cache,
            context,
            denials: AtomicUsize::new(0),
            metric,
        }
    }

    pub(crate) fn cache(&self) -> &MetadataCache {
        self.cache
    }

    /// Whether the request may perform an operation. Logs a denial.
    pub(crate) fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.authorizer.is_none() || self.allows_in(&self.cache.image(), operation, resource)
    }

    /// Like [`Access::allows`], for a caller that holds the image.
    pub(crate) fn allows_in(
        &self,
        image: &MetadataImage,
        operation: Operation,
        resource: Resource<'_>,
    ) -> bool {
        let Some(authorizer) = self.authorizer else {
            return true;
        };
        let (caller, api) = (&*self.context.caller, self.context.api_key);
        let rule = authorizer.authorize(image.acls(), caller, operation, resource);
        let (principal, host, (kind, name)) = (caller.principal(), caller.host(), resource);
        if rule.is_allowed() {
            tracing::debug!(target: AUDIT, %principal, host, %api, %rule, "allowed {operation} on {kind} {name}");
            return true;
        }
        self.metric.inc();
        if self.denials.fetch_add(1, Ordering::Relaxed) < LOGGED_DENIALS_MAX {
            tracing::info!(target: AUDIT, %principal, host, %api, %rule, "denied {operation} on {kind} {name}");
        }
        false
    }

    /// Whether the caller has a right that the request does not depend on: one of several
    /// alternatives, or one that filters a list. Logs nothing.
    pub(crate) fn has(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.authorizer.is_none() || self.has_in(&self.cache.image(), operation, resource)
    }

    /// Like [`Access::has`], for a caller that holds the image.
    pub(crate) fn has_in(
        &self,
        image: &MetadataImage,
        operation: Operation,
        resource: Resource<'_>,
    ) -> bool {
        self.authorizer.is_none_or(|authorizer| {
            let rule =
                authorizer.authorize(image.acls(), &self.context.caller, operation, resource);
            rule.is_allowed()
        })
    }

    /// Whether the caller may perform the operation on any resource of a type.
    pub(crate) fn has_any(&self, operation: Operation, kind: ResourceType) -> bool {
        self.authorizer.is_none_or(|authorizer| {
            authorizer.allows_any(
                self.cache.image().acls(),
                &self.context.caller,
                operation,
                kind,
            )
        })
    }

    /// Like [`Access::allows`], with the connection's cache: for Produce and Fetch, which are never
    /// forwarded, so their caller is the connection's.
    #[inline]
    pub(crate) fn allows_topic(&self, operation: Operation, topic: &str) -> bool {
        self.authorizer.is_none() || {
            let grants = self.context.connection.client.grants.lock();
            let decide = || self.allows(operation, (ResourceType::TOPIC, topic));
            let mut grants = grants.unwrap_or_else(PoisonError::into_inner);
            grants.allows(self.cache.applied_offset(), operation, topic, decide)
        }
    }

    /// The `authorized_operations` of a topic or a group (KIP-430).
    pub(crate) fn operations(&self, image: &MetadataImage, resource: Resource<'_>) -> i32 {
        let operations = resource.0.operations().iter();
        let allowed = operations.filter(|operation| self.has_in(image, **operation, resource));
        allowed.map(|operation| operation.bit()).sum()
    }

    /// The `authorized_operations` of the cluster, which only a caller that may describe it sees.
    pub(crate) fn cluster_operations(&self, image: &MetadataImage) -> i32 {
        match self.has_in(image, Operation::DESCRIBE, Self::CLUSTER) {
            true => self.operations(image, Self::CLUSTER),
            false => 0,
        }
    }
}
