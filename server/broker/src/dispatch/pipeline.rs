//! The steps around a handler: authorization first, then quotas.

use ottla_io::Io;

use super::{
    RequestError,
    authorization::Rule,
    limited::Limited,
    screen::Verdict,
    throttling::{Meter, Quota},
};
use crate::{broker::Broker, context::RequestContext};

/// What the checks have removed from a request.
pub(super) struct Checks<Q: Limited> {
    authorized: Verdict<Q>,
    admitted: Verdict<Q>,
}

impl<Q: Limited> Checks<Q> {
    /// Applies an API's authorization rule, and then its quota `K`.
    ///
    /// # Errors
    /// If this node cannot authorize the caller yet.
    #[inline]
    pub(super) fn apply<I: Io, R: Rule<Q>, K: Quota<Q>>(
        (broker, context): (&Broker<I>, &RequestContext),
        rule: &R,
        meter: Option<&mut Meter>,
        request: &mut Q,
    ) -> Result<Self, RequestError> {
        let (mut authorized, mut admitted) = (Verdict::Allowed, Verdict::Allowed);
        if let Some(authorizer) = &broker.settings.security.authorizer {
            if !R::IS_OPEN
                && !broker.metadata.is_loaded()
                && !authorizer.is_super_user(&context.caller)
            {
                let principal = context.caller.principal().to_string();
                return Err(RequestError::AclsNotLoaded { principal });
            }
            authorized = rule.apply(&broker.access(context), request);
        }
        if let Some(meter) = meter.filter(|_| authorized.proceeds()) {
            admitted = K::begin(broker, context, meter, request);
        }
        Ok(Self {
            authorized,
            admitted,
        })
    }

    /// Whether anything is left for the handler.
    #[inline]
    pub(super) fn proceeds(&self) -> bool {
        self.authorized.proceeds() && self.admitted.proceeds()
    }

    /// Adds the results of the removed entries. `None` if the connection must close.
    #[inline]
    pub(super) fn complete(self, response: Option<Q::Response>) -> Option<Q::Response> {
        self.authorized.complete(self.admitted.complete(response))
    }
}
