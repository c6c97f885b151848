//! Moves replicas until the cluster meets a goal.
//!
//! Only the first wave of a plan is run. The next wave comes from a new plan for the cluster as it
//! is then, and the goal is met when such a plan has no moves.

use std::{collections::BTreeSet, time::Duration};

use ottla_client::{
    ErrorCode, TopicPartition,
    admin::{Admin, ElectionType, PerPartition},
};
use ottla_io::{Clock as _, real::RealIo};

use super::{
    Rate,
    plan::{Goal, Move, Plan},
    progress::{Amount, Progress},
    throttle::Throttle,
    view::{POLL_INTERVAL, View, retry},
};
use crate::{
    connection::Session,
    tool::{self, Failure, counted},
};

/// The most partitions that move at once. This bounds the extra disk space, and keeps a topic's
/// list of throttled replicas below the 32,767 bytes of a configuration value.
const WAVE: usize = 200;

/// The most partitions in one election or cancellation, well below the controller's limit.
const PARTITIONS_PER_REQUEST: usize = 1_000;

/// The most waves beyond those of the first plan. It ends a run that other clients keep undoing.
const EXTRA_WAVES_MAX: usize = 20;

/// How often a run plans again after a wave failed to start, as it does if a broker has just died.
const START_RETRIES_MAX: usize = 3;

/// How often the whole cluster is read during a wave.
const VIEW_INTERVAL: Duration = Duration::from_secs(3);

/// How long the controller may be unavailable.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a run waits for a broker that may only be restarting. It exceeds the default
/// `broker.session.timeout.ms`.
pub(super) const GRACE_PERIOD: Duration = Duration::from_secs(15);

const RESUME: &str = "moves in progress continue; run this command again to finish and remove the \
                      throttle, or run `ottla cluster rebalance --cancel`";

pub(super) struct Execution<'a> {
    pub(super) io: &'a RealIo,
    pub(super) session: &'a Session,
    goal: Goal<'a>,
    rate: Rate,
    /// The partitions whose moves this run has started or continued.
    own: BTreeSet<TopicPartition>,
    has_set_rates: bool,
    /// Whether an earlier run has left its rates, which its moves may still need.
    has_found_rates: bool,
}

impl<'a> Execution<'a> {
    pub(super) fn new(io: &'a RealIo, session: &'a Session, goal: Goal<'a>, rate: Rate) -> Self {
        Self {
            io,
            session,
            goal,
            rate,
            own: BTreeSet::new(),
            has_set_rates: false,
            has_found_rates: false,
        }
    }

    /// Runs `work` until it ends or a signal arrives. After a failure, the throttle stays only for
    /// the partitions that still move.
    pub(super) async fn supervise<T>(
        mut self,
        work: impl AsyncFnOnce(&mut Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut termination = self.io.termination()?;
        let result = tokio::select! {
            biased;
            () = termination.requested() => Err(Failure::new("interrupted")),
            result = work(&mut self) => result,
        };
        if result.is_ok() || self.own.is_empty() {
            return result;
        }
        if let Ok(view) = View::read(self.io, self.session).await
            && self.remove_throttle(&view).await.is_ok()
            && !self.own.iter().any(|name| view.moving.contains_key(name))
        {
            return result;
        }
        result.map_err(|failure| failure.hint(RESUME))
    }

    pub(super) async fn view(&self) -> Result<View, Failure> {
        retry(self.io, RETRY_TIMEOUT, async || {
            View::read(self.io, self.session).await
        })
        .await
    }

    /// Returns a view in which the goal is met.
    pub(super) async fn converge(&mut self, mut view: View) -> Result<View, Failure> {
        let mut plan = Plan::new(&view, self.goal, &self.own)?;
        let mut waves = 0..plan.moves.len().div_ceil(WAVE) + EXTRA_WAVES_MAX;
        let (mut done, mut retries) = (Amount::default(), 0..START_RETRIES_MAX);
        while !plan.moves.is_empty() {
            if waves.next().is_none() {
                return Err(Failure::new("the cluster changes faster than its replicas move")
                    .hint("run this command again; cordoned.log.dirs keeps new partitions off a broker"));
            }
            let (wave, later) = plan.moves.split_at(plan.moves.len().min(WAVE));
            if let Err(failure) = self.start(&view, wave, &plan.moves).await {
                retries.next().ok_or(failure)?;
                view = self.view().await?;
                plan = Plan::new(&view, self.goal, &self.own)?;
                continue;
            }
            let progress = Progress::new(self.io.now().monotonic, done, wave, &plan.moves);
            view = self.wait(view, wave, progress).await?;
            done = done.plus(
                wave.iter()
                    .filter(|one| !view.moving.contains_key(&one.name)),
            );
            let (expected, was_blocked) = (later.len(), is_blocked(&view, wave));
            plan = match Plan::new(&view, self.goal, &self.own) {
                Err(_) if !was_blocked => {
                    let attempt = async || {
                        view = self.view().await?;
                        Plan::new(&view, self.goal, &self.own)
                    };
                    retry(self.io, GRACE_PERIOD, attempt).await?
                }
                result => result?,
            };
            if plan.moves.len() > expected {
                tool::print("the cluster has changed, and so has the plan")?;
                plan.warn();
                plan.print(&view, self.rate, false)?;
            }
        }
        self.remove_throttle(&view).await?;
        if done.moves > 0 {
            tool::print(&format!("reassigned {}", counted(done.moves, "partition")))?;
        }
        elect(&view.admin, &plan.elections).await?;
        Ok(view)
    }

    async fn start(&mut self, view: &View, wave: &[Move], all: &[Move]) -> Result<(), Failure> {
        let throttle = self.read_throttle(view).await?;
        self.own.extend(wave.iter().map(|one| one.name.clone()));
        if let Some(rate) = self.rate.0 {
            // A rate that the operator sets during the run also holds for the later waves.
            let is_set = self.has_set_rates && throttle.has_rates();
            if !is_set && wave.iter().any(|one| one.added().next().is_some()) {
                throttle.set_rates(rate).await?;
                self.has_set_rates = true;
            }
            throttle.add(wave).await?;
        } else {
            throttle
                .remove(|name| all.iter().all(|one| one.name != *name))
                .await?;
        }
        let new = wave.iter().filter(|one| !one.is_started);
        let new = new
            .map(|it| (it.name.clone(), Some(it.to.clone())))
            .collect();
        let results = view.admin.reassign_partitions(&new).await?;
        Failure::of_all(errors_other_than(ErrorCode::None, results)).map_or(Ok(()), Err)
    }

    /// Waits until the wave has ended, or has been blocked for the grace period. Returns a view
    /// from after that.
    async fn wait(
        &self,
        mut view: View,
        wave: &[Move],
        mut progress: Progress,
    ) -> Result<View, Failure> {
        let probing = self.session.probing_admin()?;
        let mut unblocked_at = self.io.now().monotonic;
        loop {
            let poll = async {
                // An error ends the polling, and the next view finds a broker that works.
                while let Ok(listed) = view.admin.list_reassignments().await {
                    let moving = wave.iter().filter(|one| listed.contains_key(&one.name));
                    let moving: Vec<&Move> = moving.collect();
                    if moving.is_empty() {
                        break;
                    }
                    progress
                        .update(self.io.now().monotonic, &probing, &moving)
                        .await;
                    self.io.sleep(POLL_INTERVAL).await;
                }
            };
            tokio::select! {
                biased;
                () = self.io.sleep(VIEW_INTERVAL) => {}
                () = poll => {}
            }
            // A busy broker may not yet have applied the end of a move.
            let attempt = async || {
                let view = self.view().await?;
                check_targets(&view, wave).map(|()| view)
            };
            view = retry(self.io, VIEW_INTERVAL, attempt).await?;
            let now = self.io.now().monotonic;
            if !is_blocked(&view, wave) {
                unblocked_at = now;
            }
            let is_moving = wave.iter().any(|one| view.moving.contains_key(&one.name));
            if !is_moving || now.since(unblocked_at) >= GRACE_PERIOD {
                return Ok(view);
            }
        }
    }

    async fn read_throttle<'v>(&mut self, view: &'v View) -> Result<Throttle<'v>, Failure> {
        let throttle = Throttle::read(view).await?;
        self.has_found_rates |= throttle.has_rates() && !self.has_set_rates;
        Ok(throttle)
    }

    async fn remove_throttle(&mut self, view: &View) -> Result<(), Failure> {
        let throttle = self.read_throttle(view).await?;
        let has_rates = throttle.has_rates();
        let needed: BTreeSet<_> = throttle.listed().chain(&self.own).cloned().collect();
        if throttle
            .remove(|name| self.has_found_rates || needed.contains(name))
            .await?
        {
            tool::print("removed the throttle")?;
        } else if has_rates {
            tool::warn("the throttle stays for the moves that are still in progress");
        }
        Ok(())
    }

    /// Cancels the reassignments of `view`.
    pub(super) async fn cancel(&mut self, view: &View) -> Result<(), Failure> {
        let moving: Vec<&TopicPartition> = view.moving.keys().collect();
        let mut errors = Vec::new();
        for names in moving.chunks(PARTITIONS_PER_REQUEST) {
            let cancellations = names.iter().map(|&name| (name.clone(), None)).collect();
            let results = view.admin.reassign_partitions(&cancellations).await?;
            errors.extend(errors_other_than(
                ErrorCode::NoReassignmentInProgress,
                results,
            ));
        }
        self.remove_throttle(&self.view().await?).await?;
        Failure::of_all(errors).map_or(Ok(()), Err)
    }
}

/// Whether a move lacks a leader to copy from, or a broker to copy to.
fn is_blocked(view: &View, wave: &[Move]) -> bool {
    let mut moving = wave
        .iter()
        .filter(|one| view.moving.contains_key(&one.name));
    moving.any(|one| {
        let is_offline = view
            .partition(&one.name)
            .is_some_and(|(_, it)| it.leader.is_none());
        is_offline || one.added().any(|id| view.obstacle(id).is_some())
    })
}

/// Fails if another client has overruled a move. A new plan would undo that decision.
fn check_targets(view: &View, wave: &[Move]) -> Result<(), Failure> {
    for Move {
        name, topic_id, to, ..
    } in wave
    {
        if let Some((topic, partition)) = view.partition(name)
            && topic.id == *topic_id
            && view.replicas(name, partition)[1] != *to
        {
            let message = format!("another client cancelled or changed the move of {name}");
            return Err(Failure::new(message));
        }
    }
    Ok(())
}

/// The errors of partitions that still exist, one line each.
fn errors_other_than(harmless: ErrorCode, results: PerPartition<()>) -> Vec<String> {
    let errors = results.into_iter().filter_map(|(name, result)| {
        let error = result.err()?;
        let is_harmless = [harmless, ErrorCode::UnknownTopicOrPartition].contains(&error.code);
        (!is_harmless).then(|| format!("{name}: {error}"))
    });
    errors.collect()
}

async fn elect(admin: &Admin<RealIo>, partitions: &[TopicPartition]) -> Result<(), Failure> {
    let mut errors = Vec::new();
    for names in partitions.chunks(PARTITIONS_PER_REQUEST) {
        let results = admin
            .elect_leaders(ElectionType::Preferred, Some(names))
            .await?;
        errors.extend(errors_other_than(ErrorCode::ElectionNotNeeded, results));
    }
    if let Some(first) = errors.first() {
        let partitions = counted(errors.len(), "partition");
        let warning = format!("warning: no preferred leader was elected for {partitions}; {first}");
        tool::report(&Failure::new(warning).hint("run `ottla partition elect` later"));
    }
    Ok(())
}
