//! TxnOffsetCommit, and the markers that end its transactions (KIP-447).
//!
//! A commit is verified with the transaction coordinator like any other transactional write. Its
//! member is checked afterwards, when the records are appended.

use alloc::vec::Vec;

use crate::{
    group::{
        Output, Ticket,
        appends::{Completion, Transactional},
        groups::Membership,
        request::{GroupError, OffsetCommit, Response, TxnOffsetCommit},
        shard::{GroupShard, offsets::commit_topic},
    },
    partition::{Marker, ProducerIdAndEpoch, Verification, VerificationError},
    time::Now,
};

impl GroupShard {
    pub(super) fn txn_offset_commit(
        &mut self,
        now: Now,
        ticket: Ticket,
        request: TxnOffsetCommit,
        out: &mut Vec<Output>,
    ) {
        if request.needs_verification {
            let verification = self.verifier.push(ticket, request.claim, request.commit);
            return out.extend(verification.map(Output::Verify));
        }
        self.commit_in_transaction(now, ticket, request.claim.producer, &request.commit, out);
    }

    pub(super) fn on_verified(
        &mut self,
        now: Now,
        verification: &Verification,
        result: Result<(), VerificationError>,
        out: &mut Vec<Output>,
    ) {
        let (released, next) = self.verifier.on_verified(verification, result.is_ok());
        let producer = verification.claim.producer;
        for (ticket, commit) in released {
            match result {
                Ok(()) => self.commit_in_transaction(now, ticket, producer, &commit, out),
                Err(error) => out.push(Output::Reply {
                    ticket,
                    response: Response::OffsetCommit(Err(error.into())),
                }),
            }
        }
        out.extend(next.map(Output::Verify));
    }

    fn commit_in_transaction(
        &mut self,
        now: Now,
        ticket: Ticket,
        producer: ProducerIdAndEpoch,
        request: &OffsetCommit,
        out: &mut Vec<Output>,
    ) {
        let (id, mut changes) = (request.group_id.detach(), Vec::new());
        let result = self.validate_txn_commit(request).map(|()| {
            let topics = request.topics.iter();
            topics
                .map(|topic| commit_topic(&self.config, now, &id, topic, -1, &mut changes))
                .collect()
        });
        let response = Response::OffsetCommit(result);
        if changes.is_empty() {
            return out.push(Output::Reply { ticket, response });
        }
        self.groups.get_or_create(id, now);
        self.groups.count_writes(&changes, 1);
        let kind = Some(Transactional::Offsets(producer));
        let completion = Completion::Reply(ticket, response);
        self.append_as(now, (kind, changes), completion, out);
    }

    fn validate_txn_commit(&self, request: &OffsetCommit) -> Result<(), GroupError> {
        let (member, instance, generation) = (
            &request.member_id,
            request.group_instance_id.as_ref(),
            request.generation_id,
        );
        let Some(group) = self.groups.get(&request.group_id) else {
            return match (generation, request.knows_group_id_not_found) {
                (..0, _) => Ok(()),
                (_, true) => Err(GroupError::GroupIdNotFound),
                (_, false) => Err(GroupError::IllegalGeneration),
            };
        };
        let result = match &group.membership {
            Membership::Classic(group) => {
                group.validate_offset_commit(member, instance, generation)
            }
            Membership::Modern(group) => return group.validate_commit(request, true),
        };
        match result {
            // Before KIP-447 a producer did not know the member.
            Err(GroupError::UnknownMemberId)
                if generation < 0 && member.is_empty() && instance.is_none() =>
            {
                Ok(())
            }
            // The next owner waits for the pending offset.
            Err(GroupError::RebalanceInProgress) => Ok(()),
            result => result,
        }
    }

    pub(super) fn write_marker(
        &mut self,
        now: Now,
        ticket: Ticket,
        marker: Marker,
        out: &mut Vec<Output>,
    ) {
        self.verifier.on_marker(&marker);
        let completion = Completion::Reply(ticket, Response::Marker(Ok(())));
        let kind = Some(Transactional::Marker(marker));
        self.append_as(now, (kind, Vec::new()), completion, out);
    }

    /// Applies or discards the offsets of a producer's open transaction.
    pub(super) fn end_transaction(&mut self, producer_id: i64, committed: bool) {
        for group in self.offsets.end_transaction(producer_id, committed) {
            self.remove_if_unused(&group);
        }
    }
}
