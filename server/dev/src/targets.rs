//! Resolves the names of nodes in a fault.

use super::{
    conditions::Party,
    fault::{Fault, Kind},
    scenario::is_simulated_client,
    topology::{Member, NodeId},
};

/// What the names that start with `@` refer to when a fault starts.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Context {
    pub(super) controller: Option<NodeId>,
    /// The node of the trigger's message.
    pub(super) node: Option<NodeId>,
    /// The receiver of that message, if it is a node.
    pub(super) peer: Option<NodeId>,
}

/// The nodes that one name refers to.
fn named(name: &str, members: &[Member], context: Context) -> Result<Vec<NodeId>, String> {
    let all = |keep: &dyn Fn(&Member) -> bool| {
        Vec::from_iter(members.iter().filter(|it| keep(it)).map(|it| it.id))
    };
    let of_trigger = || format!("{name} needs a trigger whose message has that node");
    let found = match name {
        "@servers" => all(&|_| true),
        "@controller" => vec![context.controller.ok_or("no controller is active")?],
        "@node" => vec![context.node.ok_or_else(of_trigger)?],
        "@peer" => vec![context.peer.ok_or_else(of_trigger)?],
        "@others" => {
            let node = context.node.ok_or_else(of_trigger)?;
            return Ok(all(&|it| it.id != node));
        }
        // The simulator's name for its only broker.
        "broker" => all(&|it| it.is_broker),
        _ => all(&|it| {
            it.name == name || it.id.to_string() == name || it.rack.as_deref() == Some(name)
        }),
    };
    if found.is_empty() {
        let names: Vec<_> = members.iter().map(|it| it.name.as_str()).collect();
        let names = names.join(", ");
        return Err(format!(
            "unknown node {name:?}; expected {names}, @controller or @servers"
        ));
    }
    Ok(found)
}

/// The nodes of a fault. A fault on a message or on metadata may have none.
pub(super) fn nodes(
    fault: &Fault,
    members: &[Member],
    context: Context,
) -> Result<Vec<NodeId>, String> {
    let kind = fault.fault;
    let is_clock = matches!(
        kind,
        Kind::ClockSkew | Kind::ClockJump | Kind::PastRetention
    );
    let name = match &fault.node {
        Some(name) => name,
        None if kind.acts_on_message() || kind.acts_on_metadata() => return Ok(Vec::new()),
        None if is_clock || members.len() == 1 => "@servers",
        None if context.node.is_some() => "@node",
        None => {
            return Err(format!(
                "{kind} needs a node, such as broker1 or @controller"
            ));
        }
    };
    named(name, members, context)
}

/// The other side of a network partition.
pub(super) fn peers(
    fault: &Fault,
    members: &[Member],
    context: Context,
) -> Result<Vec<Party>, String> {
    let mut peers = Vec::new();
    for name in &fault.with.peers {
        match name == "@clients" || is_simulated_client(name) {
            true => peers.push(Party::Application),
            false => peers.extend(named(name, members, context)?.into_iter().map(Party::Node)),
        }
    }
    Ok(peers)
}

/// Checks the names of a fault before it is due.
pub(super) fn check(fault: &Fault, members: &[Member]) -> Result<(), String> {
    let of_trigger = fault.when.as_ref().map(|_| 1);
    let context = Context {
        controller: Some(1),
        node: of_trigger,
        peer: of_trigger,
    };
    nodes(fault, members, context)?;
    peers(fault, members, context).map(drop)
}

#[cfg(test)]
mod tests {
    use super::{super::topology::Topology, *};

    #[test]
    fn names_resolve_to_nodes_or_to_an_error_that_names_them() {
        let topology: Topology = toml::from_str("brokers = 4\ncontrollers = 1\nracks = 2").unwrap();
        let members = topology.members().unwrap();
        let context = Context {
            controller: Some(5),
            node: Some(2),
            peer: None,
        };
        for (name, expected) in [
            ("broker3", &[3][..]),
            ("4", &[4]),
            ("controller1", &[5]),
            ("rack2", &[3, 4]),
            ("broker", &[1, 2, 3, 4]),
            ("@controller", &[5]),
            ("@others", &[1, 3, 4, 5]),
        ] {
            assert_eq!(named(name, &members, context).unwrap(), expected, "{name}");
        }
        for name in ["broker5", "0", "", "@peer", "@leader"] {
            assert!(named(name, &members, context).unwrap_err().contains(name));
        }
        let error = check(&Fault::new(Kind::Kill), &members).unwrap_err();
        assert!(error.starts_with("kill needs a node"));
    }
}
