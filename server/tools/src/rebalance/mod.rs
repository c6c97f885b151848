//! `ottla cluster rebalance` and `decommission`: show a plan, ask for confirmation, and run it.
//!
//! The commands keep no state of their own. Reassignments and throttles are stored in the cluster,
//! so running a command again continues where an interrupted run stopped.

mod execute;
mod plan;
mod progress;
mod removal;
mod throttle;
mod view;

use std::collections::BTreeSet;

use clap::Args;
use ottla_io::real::RealIo;

use self::{
    execute::Execution,
    plan::{Goal, Plan},
    view::View,
};
use super::{
    balancer,
    connection::Session,
    tool::{self, Failure, confirm, counted},
    units,
};

/// At this rate one fetch response uses up many minutes of the quota, so a lower one is a mistake.
const RATE_MIN: u64 = 1 << 10;

#[derive(Debug, Args)]
pub(super) struct RebalanceArgs {
    /// Balance only the partitions of this topic, ignoring all others; may be repeated.
    #[arg(long, short)]
    topic: Vec<String>,
    /// Cancel all reassignments in progress, and remove the throttle of an earlier run.
    #[arg(long, conflicts_with_all = ["topic", "throttle", "dry_run", "json"])]
    cancel: bool,
    #[command(flatten)]
    options: Options,
}

#[derive(Debug, Args)]
pub(super) struct DecommissionArgs {
    /// The node.id of each broker to remove.
    #[arg(required = true, value_delimiter = ',')]
    brokers: Vec<i32>,
    #[command(flatten)]
    options: Options,
}

#[derive(Debug, Args)]
struct Options {
    /// The bytes per second that each broker may send, and receive, for the moves; or `none`. It
    /// must exceed the rate at which producers write to the moving partitions.
    #[arg(long, value_name = "RATE", default_value = "50MiB", value_parser = parse_rate)]
    throttle: Rate,
    /// Only show the plan.
    #[arg(long)]
    dry_run: bool,
    /// Only print the plan, as JSON in the format of kafka-reassign-partitions.sh.
    #[arg(long, conflicts_with = "yes")]
    json: bool,
    /// Do not ask for confirmation.
    #[arg(long, short, conflicts_with = "dry_run")]
    yes: bool,
}

/// Bytes per second; `None` is unlimited.
#[derive(Clone, Copy, Debug)]
struct Rate(Option<u64>);

fn parse_rate(text: &str) -> Result<Rate, String> {
    match units::parse_bytes(text.strip_suffix("/s").unwrap_or(text)) {
        _ if text == "none" => Ok(Rate(None)),
        Some(rate) if rate >= RATE_MIN && i64::try_from(rate).is_ok() => Ok(Rate(Some(rate))),
        _ => Err("expected a size of at least 1KiB, such as 50MiB, or `none`".to_owned()),
    }
}

pub(super) async fn rebalance(
    io: &RealIo,
    session: &Session,
    args: &RebalanceArgs,
) -> Result<(), Failure> {
    let (view, goal) = (View::first(io, session).await?, Goal::Balance(&args.topic));
    let mut run = Execution::new(io, session, goal, args.options.throttle);
    if args.cancel {
        let moves = counted(view.moving.len(), "reassignment");
        tool::print(&format!("plan: cancel {moves}"))?;
        confirm(args.options.yes || view.moving.is_empty())?;
        return run.cancel(&view).await;
    }
    let exists = |name: &&String| view.topics.iter().any(|topic| topic.name == name.as_str());
    if let Some(name) = args.topic.iter().find(|name| !exists(name)) {
        return Err(Failure::new(format!("topic {name} does not exist"))
            .hint("`ottla topic list` shows the topics"));
    }
    if is_self_balancing(&view).await {
        tool::warn("self-balancing is on; it also weighs bytes and traffic, and may undo moves");
    }
    let plan = Plan::new(&view, goal, &BTreeSet::new())?;
    let Some(view) = args.options.review(&run, view, &plan, &[]).await? else {
        return Ok(());
    };
    run.supervise(async |run| run.converge(view).await).await?;
    tool::print("the replicas and leaders are balanced")
}

pub(super) async fn decommission(
    io: &RealIo,
    session: &Session,
    args: &DecommissionArgs,
) -> Result<(), Failure> {
    let mut leaving = args.brokers.clone();
    leaving.sort_unstable();
    leaving.dedup();
    let (view, goal) = (View::first(io, session).await?, Goal::Drain(&leaving));
    if let Some(id) = leaving
        .iter()
        .find(|id| !view.survey.nodes.contains_key(id))
    {
        return Err(Failure::new(format!("the cluster has no node {id}"))
            .hint("`ottla cluster health` shows the nodes"));
    }
    if let Some(id) = leaving.iter().find(|id| view.obstacle(**id).is_none())
        && is_self_balancing(&view).await
    {
        let message = format!("self-balancing would move replicas back to broker {id}");
        return Err(Failure::new(message).hint(format!(
            "first run `ottla config set 'cordoned.log.dirs=*' --broker {id}`, which also empties it"
        )));
    }
    let plan = Plan::new(&view, goal, &BTreeSet::new())?;
    let steps = removal::steps(&view, &leaving)?;
    let run = Execution::new(io, session, goal, args.options.throttle);
    let Some(view) = args.options.review(&run, view, &plan, &steps).await? else {
        return Ok(());
    };
    run.supervise(async |run| removal::run(run, view, &leaving).await)
        .await
}

/// A dry run does not need the right to describe configuration, and any other run fails without it.
async fn is_self_balancing(view: &View) -> bool {
    let notes = balancer::notes(&view.admin).await;
    notes.is_ok_and(|it| it.interval.is_some())
}

impl Options {
    /// Prints the plan and the `steps` that follow it. Returns the view to start from, unless the
    /// plan is only to be shown.
    async fn review(
        &self,
        run: &Execution<'_>,
        view: View,
        plan: &Plan,
        steps: &[String],
    ) -> Result<Option<View>, Failure> {
        plan.warn();
        if self.json {
            return tool::print_json(&plan.to_json()).map(|()| None);
        }
        plan.print(&view, self.throttle, self.dry_run)?;
        for step in steps {
            tool::print(&format!("then: {step}"))?;
        }
        if self.dry_run || self.yes || plan.is_empty() && steps.is_empty() {
            return Ok((!self.dry_run).then_some(view));
        }
        confirm(false)?;
        // The question may have been open for hours.
        run.view().await.map(Some)
    }
}
