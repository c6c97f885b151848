//! The queue of transactional writes that wait for their coordinator's confirmation.

use std::sync::{Arc, Mutex};

use ottla_core::partition::{Claim, TopicPartition, Verification, VerificationError};
use ottla_io::lock;
use tokio::sync::mpsc;

type Verdict = Result<(), VerificationError>;

/// One partition's question to a transaction coordinator.
pub(crate) struct VerificationJob {
    pub(crate) partition: TopicPartition,
    pub(crate) claim: Claim,
    pub(crate) report: Box<dyn FnOnce(Verdict) + Send>,
}

/// Each job has a request that waits for it, which bounds the queue. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Verifications {
    sender: mpsc::UnboundedSender<VerificationJob>,
    receiver: Arc<Mutex<Option<mpsc::UnboundedReceiver<VerificationJob>>>>,
}

impl Default for Verifications {
    fn default() -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        Self {
            sender,
            receiver: Arc::new(Mutex::new(Some(receiver))),
        }
    }
}

impl Verifications {
    /// Queues a job. Another task calls `report`.
    pub(crate) fn start(
        &self,
        partition: &TopicPartition,
        verification: Verification,
        report: impl FnOnce(Verification, Verdict) + Send + 'static,
    ) {
        let job = VerificationJob {
            partition: partition.clone(),
            claim: verification.claim.clone(),
            report: Box::new(move |response| {
                let verdict = verification.result(response);
                report(verification, verdict);
            }),
        };
        // The receiver is gone only when the broker has stopped.
        let _ = self.sender.send(job);
    }

    /// Only the first caller gets the jobs.
    pub(crate) fn take_receiver(&self) -> Option<mpsc::UnboundedReceiver<VerificationJob>> {
        lock(&self.receiver).take()
    }
}
