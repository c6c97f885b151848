//! `ottla cluster balancer`: what self-balancing is doing, and why. The console shows the same.

use ottla_balancer::{ENABLE, Move, Notes, PAUSED};
use ottla_client::{
    Str, TopicPartition,
    admin::{Admin, AdminError, ConfigResource, ResourceType},
};
use ottla_io::real::RealIo;
use serde::Serialize;

use crate::tool::{self, Failure};

/// The state of self-balancing.
#[derive(Debug, Serialize)]
pub struct Status {
    state: State,
    moves: Vec<MoveStatus>,
    blocked: Vec<Blocked>,
}

#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
enum State {
    Off,
    On,
    Paused,
}

#[derive(Debug, Serialize)]
struct MoveStatus {
    topic: String,
    partition: i32,
    from: i32,
    to: i32,
    reason: &'static str,
    explanation: String,
}

#[derive(Debug, Serialize)]
struct Blocked {
    broker: i32,
    obstacle: &'static str,
    explanation: String,
}

pub(crate) async fn notes(admin: &Admin<RealIo>) -> Result<Notes, AdminError> {
    let cluster = ConfigResource {
        kind: ResourceType::Broker,
        name: Str::default(),
    };
    let entries = admin.describe_configs(&cluster, None).await?;
    Ok(Notes::parse(entries.iter().map(|it| it.name.as_str())))
}

/// Reads the state, with the moves that are still in progress.
pub async fn status(admin: &Admin<RealIo>) -> Result<Status, AdminError> {
    let mut notes = notes(admin).await?;
    if notes.moves.iter().any(Move::copies) {
        let moving = admin.list_reassignments().await?;
        notes.moves.retain(|one| {
            let found = moving.get(&TopicPartition::new(one.topic.clone(), one.partition));
            !one.copies() || found.is_some_and(|it| it.adding == [one.to])
        });
    }
    let moves = notes.moves.iter().map(|one| MoveStatus {
        topic: one.topic.to_string(),
        partition: one.partition,
        from: one.from,
        to: one.to,
        reason: one.reason.name(),
        explanation: one.explanation(),
    });
    let blocked = notes.obstacles.iter().map(|(&broker, obstacle)| Blocked {
        broker,
        obstacle: obstacle.name(),
        explanation: format!("broker {broker} {obstacle}"),
    });
    Ok(Status {
        state: match (notes.interval, notes.is_paused) {
            (None, _) => State::Off,
            (Some(_), false) => State::On,
            (Some(_), true) => State::Paused,
        },
        moves: moves.collect(),
        blocked: blocked.collect(),
    })
}

pub(crate) async fn show(admin: &Admin<RealIo>, json: bool) -> Result<(), Failure> {
    let status = status(admin).await;
    let status = status.map_err(|error| tool::named("the cluster", error))?;
    if json {
        return tool::print_json(&serde_json::json!(status));
    }
    tool::print(&match status.state {
        State::Off => {
            format!("self-balancing is off; `ottla config set {ENABLE}=true` turns it on")
        }
        State::On if status.moves.is_empty() => "self-balancing is on; nothing is moving".into(),
        State::On => "self-balancing is on".into(),
        State::Paused => format!(
            "self-balancing is paused, because a client has cancelled or changed one of its \
             moves; `ottla config delete {PAUSED}` ends the pause early"
        ),
    })?;
    for blocked in &status.blocked {
        tool::print(&format!(
            "blocked: {} ({})",
            blocked.explanation, blocked.obstacle
        ))?;
    }
    let row = |one: &MoveStatus| {
        let name = format!("{}-{}", one.topic, one.partition);
        let (from, to) = (one.from.to_string(), one.to.to_string());
        vec![name, from, to, one.explanation.clone()]
    };
    match Vec::from_iter(status.moves.iter().map(row)) {
        rows if rows.is_empty() => Ok(()),
        rows => tool::print_table(&["PARTITION", "FROM", "TO", "REASON"], &rows),
    }
}
