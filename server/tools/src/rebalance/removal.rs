//! Removes nodes from the cluster: empties them, removes their votes, and unregisters them.

use super::{
    execute::{Execution, GRACE_PERIOD},
    view::{View, retry},
};
use crate::{
    health::{State, Survey},
    tool::{self, Failure},
    voters,
};

/// Describes what follows the moves.
pub(super) fn steps(view: &View, leaving: &[i32]) -> Result<Vec<String>, Failure> {
    let (voters, is_static) = voters_among(&view.survey, leaving)?;
    if is_static && !voters.is_empty() {
        tool::warn(&format!(
            "node {} stays a voter, because controller.quorum.voters lists it; while it is stopped, \
             it counts as a failed controller",
            tool::ids(&voters)
        ));
    }
    let removals = voters.iter().filter(|_| !is_static);
    let removals = removals.map(|id| format!("remove node {id} from the voter set"));
    let stopped = unreachable(view, leaving).map(|id| format!("unregister broker {id}"));
    Ok(removals.chain(stopped).collect())
}

/// Until a broker is unregistered, it can get new partitions. So each step ends with another look
/// at the replicas.
pub(super) async fn run(
    run: &mut Execution<'_>,
    view: View,
    leaving: &[i32],
) -> Result<(), Failure> {
    let mut view = run.converge(view).await?;
    if check_drained(&view, leaving).is_err() {
        let attempt = async || check_drained(&run.view().await?, leaving);
        retry(run.io, GRACE_PERIOD, attempt).await?;
        view = run.converge(run.view().await?).await?;
    }
    if let (voters, false) = voters_among(&view.survey, leaving)? {
        for id in voters {
            voters::remove(run.io, &run.session.admin()?, id).await?;
            view = run.converge(run.view().await?).await?;
        }
    }
    let stopped: Vec<i32> = unreachable(&view, leaving)
        .filter(|id| view.registered[id])
        .collect();
    for id in &stopped {
        let unregistered = view.admin.unregister_broker(*id).await;
        unregistered.map_err(|error| tool::named(&format!("broker {id}"), error))?;
    }
    if !stopped.is_empty() {
        view = run.converge(run.view().await?).await?;
    }
    for id in leaving {
        let next = "stop it, then run this command again to unregister it";
        tool::print(
            &match (view.registered.contains_key(id), stopped.contains(id)) {
                (true, _) => format!("broker {id} has no replicas; {next}"),
                (false, true) => format!("broker {id} is unregistered"),
                (false, false) => {
                    format!("node {id} has no replicas, and is not listed as a broker")
                }
            },
        )?;
    }
    Ok(())
}

/// The leaving brokers that are registered and do not respond.
fn unreachable(view: &View, leaving: &[i32]) -> impl Iterator<Item = i32> {
    let registered = leaving
        .iter()
        .copied()
        .filter(|id| view.registered.contains_key(id));
    registered.filter(|id| view.survey.nodes[id].state == State::Down)
}

/// Fails while it is unknown whether a leaving broker has stopped, or whether it is empty.
///
/// Metadata omits the topics that the client may not describe, but the log directories list them.
/// For a broker that cannot list its own, such a topic on any broker is reason for doubt.
fn check_drained(view: &View, leaving: &[i32]) -> Result<(), Failure> {
    if let Some(id) = unreachable(view, leaving).find(|id| !view.registered[id]) {
        let message = format!("broker {id} does not respond, but the controller has not fenced it");
        return Err(Failure::new(message).hint("stop it, then run this command again"));
    }
    let is_silent = |id: &i32| view.registered.contains_key(id) && !view.log_dirs.contains_key(id);
    let checks_all = leaving.iter().any(is_silent);
    for (id, dirs) in view
        .log_dirs
        .iter()
        .filter(|(id, _)| checks_all || leaving.contains(id))
    {
        let mut stored = dirs.iter().flat_map(|dir| dir.replicas.keys());
        if let Some(name) = stored.find(|name| view.partition(name).is_none()) {
            let message =
                format!("broker {id} stores {name}, whose replicas this client cannot see");
            return Err(Failure::new(message).hint("this command needs Describe on all topics"));
        }
    }
    Ok(())
}

/// The leaving voters, and whether the voter set is static. Fails if the quorum cannot spare them.
fn voters_among(survey: &Survey, leaving: &[i32]) -> Result<(Vec<i32>, bool), Failure> {
    let Some(quorum) = &survey.quorum else {
        return Ok((Vec::new(), false));
    };
    let ids = quorum.voters.iter().map(|voter| voter.id);
    let ids: Vec<i32> = ids.filter(|id| leaving.contains(id)).collect();
    let is_static = voters::is_static(quorum);
    if !ids.is_empty() && !is_static {
        voters::check_majority(quorum, &ids)?;
    }
    Ok((ids, is_static))
}
