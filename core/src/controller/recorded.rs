//! What the flight recorder needs to know about the controller beyond its serialized state.

use alloc::collections::BTreeSet;

use ottla_wire::Str;

use super::{Controller, Request, leases::Leases, recovery::Recovery, writer::Histories};
use crate::security::TokenSigner;

impl Controller {
    /// The state that follows the serialized controller in a snapshot. Recordings of the first
    /// layout lack it.
    pub(crate) fn trailer(&self) -> (&Recovery, &BTreeSet<i32>, &Leases, Histories) {
        let (given_up, histories) = (self.sessions.given_up(), self.writer.histories());
        (&self.recovery, given_up, &self.leases, histories)
    }

    pub(crate) fn restore_trailer(
        &mut self,
        trailer: (Recovery, BTreeSet<i32>, Leases, Histories),
    ) {
        let (given_up, histories);
        (self.recovery, given_up, self.leases, histories) = trailer;
        self.writer.restore_histories(histories);
        for id in given_up {
            self.sessions.give_up(id);
        }
    }

    /// The offsets of the last committed record and of the last appended one.
    pub(crate) fn last_offsets(&self) -> (i64, i64) {
        (self.writer.committed(), self.writer.next_offset() - 1)
    }

    /// The token that a request names by its HMAC. A recording has the id instead of the HMAC.
    pub(crate) fn named_token(&self, request: &Request) -> Option<&Str> {
        let hmac = match request {
            Request::RenewToken(it) => &it.0.hmac,
            Request::ExpireToken(it) => &it.0.hmac,
            _ => return None,
        };
        let signer = TokenSigner::of(&self.settings.file)?;
        let mut ids = self.image().delegation_tokens().keys();
        ids.find(|id| signer.verifies(id, hmac))
    }

    /// Makes a recorded request name the token `id` under this controller's key.
    pub(crate) fn name_token(&self, request: &mut Request, id: &str) {
        let hmac = match request {
            Request::RenewToken(it) => &mut it.0.hmac,
            Request::ExpireToken(it) => &mut it.0.hmac,
            _ => return,
        };
        if let Some(signer) = TokenSigner::of(&self.settings.file) {
            *hmac = signer.hmac(id).into();
        }
    }
}
