//! Simulates offset commits that the network delivers late. The coordinator must reject both kinds:
//!
//! - A commit from an earlier generation, resent on a new connection after the group has
//!   rebalanced.
//! - A commit from the current generation that arrives on an abandoned connection, after the member
//!   has committed a higher offset on another one.

use std::time::Duration;

use ottla_io::Clock;
use ottla_wire::ErrorCode;

use super::raw::{OldCommit, RawClient, RawError};
use crate::io::SimIo;

/// The longest time for which a delayed commit may keep the member from polling.
const TIMEOUT: Duration = Duration::from_millis(500);

/// One commit in this many is repeated on a connection that is then abandoned.
const ABANDON_EVERY: u32 = 8;

/// A member's earlier commits, kept for resending.
pub(super) struct DelayedCommits {
    io: SimIo,
    bootstrap: String,
    oldest: Option<OldCommit>,
    /// An abandoned connection and the commit that was sent on it.
    abandoned: Option<(RawClient, OldCommit)>,
    commits: u32,
}

impl DelayedCommits {
    pub(super) fn new(io: SimIo, bootstrap: String) -> Self {
        Self {
            io,
            bootstrap,
            oldest: None,
            abandoned: None,
            commits: 0,
        }
    }

    /// Notes a successful commit, and may then resend an older one on the abandoned connection.
    /// Calls `before_resend` first. Returns the older commit if the coordinator accepted it.
    pub(super) async fn on_commit(
        &mut self,
        commit: OldCommit,
        before_resend: impl FnOnce(&OldCommit),
    ) -> Option<OldCommit> {
        let is_overtaken = |(_, abandoned): &mut (_, OldCommit)| {
            abandoned.partition == commit.partition && abandoned.offset < commit.offset
        };
        let accepted = match self.abandoned.take_if(is_overtaken) {
            Some((mut raw, abandoned)) => {
                before_resend(&abandoned);
                let sent = self.io.timeout(TIMEOUT, raw.commit(&abandoned)).await;
                matches!(sent, Some(Ok(()))).then_some(abandoned)
            }
            None => None,
        };
        self.commits += 1;
        if self.commits.is_multiple_of(ABANDON_EVERY) {
            self.abandoned = self.commit_on_new_connection(&commit).await;
        }
        // Keep the oldest commit until it is resent, so that generations can pass.
        self.oldest.get_or_insert(commit);
        accepted
    }

    /// Repeats the commit on a new connection and returns that connection.
    async fn commit_on_new_connection(&self, commit: &OldCommit) -> Option<(RawClient, OldCommit)> {
        let mut raw = RawClient::new(self.io.clone(), self.bootstrap.clone());
        let committed = async {
            loop {
                raw.api_versions().await?;
                match raw.commit(commit).await {
                    // The raw client tries the next broker.
                    Err(RawError::Answered(ErrorCode::NotCoordinator)) => {}
                    outcome => return outcome,
                }
            }
        };
        let committed = self.io.timeout(TIMEOUT, committed).await;
        matches!(committed, Some(Ok(()))).then(|| (raw, commit.clone()))
    }

    /// Resends the saved commit if its generation is older than `generation`. Returns it if the
    /// coordinator accepted it.
    pub(super) async fn resend_stale_generation(&mut self, generation: i32) -> Option<OldCommit> {
        let is_old = |commit: &mut OldCommit| commit.generation < generation;
        let commit = self.oldest.take_if(is_old)?;
        let mut raw = RawClient::new(self.io.clone(), self.bootstrap.clone());
        let sent = self.io.timeout(TIMEOUT, raw.commit(&commit)).await;
        matches!(sent, Some(Ok(()))).then_some(commit)
    }
}
