//! Finds risky broker settings, in a properties file or on a running broker.

use ottla::config::BrokerConfig;
use ottla_client::admin::ConfigEntry;
use ottla_core::config::broker_key;

use super::findings::Findings;

pub(super) fn check_file(config: &BrokerConfig, findings: &mut Findings) {
    for warning in config.warnings() {
        findings.warning(
            "settings",
            warning,
            "correct the key, or remove it from the file",
        );
    }
    let voters = config.get_list("controller.quorum.voters").len();
    check_voters(voters, findings);
    let value = |key: &str| {
        let given = config.entries.get(key).map(String::as_str);
        given.or(broker_key(key)?.default).map(str::to_owned)
    };
    check(&value, !config.begins_alone(), findings);
    if config
        .entries
        .get("log.flush.interval.messages")
        .is_some_and(|it| it.trim() != "1")
    {
        warn_of_unsynced_writes(findings);
    }
    findings.ok_unless_reported("settings", "no risky setting was found");
}

pub(super) fn warn_of_unsynced_writes(findings: &mut Findings) {
    findings.warning(
        "settings",
        "log.flush.interval.messages is above 1, so a power loss of all replicas loses acknowledged records",
        "set it to 1, unless the replicas have independent power",
    );
}

pub(super) fn check_voters(voters: usize, findings: &mut Findings) {
    if voters > 0 && voters.is_multiple_of(2) {
        findings.warning(
            "settings",
            format!(
                "{voters} voters tolerate no more failures than {}",
                voters - 1
            ),
            "run three or five controllers",
        );
    }
}

/// `value` looks up a key's effective value. Replication matters only if `has_peers`.
pub(super) fn check(
    value: &dyn Fn(&str) -> Option<String>,
    has_peers: bool,
    findings: &mut Findings,
) {
    let number = |key: &str| value(key)?.trim().parse::<i64>().ok();
    for (key, risk) in [
        (
            "unclean.leader.election.enable",
            "lets a replica without all committed records lead",
        ),
        (
            "allow.everyone.if.no.acl.found",
            "opens every resource without an ACL to all users",
        ),
    ] {
        if value(key).is_some_and(|it| it.trim().eq_ignore_ascii_case("true")) {
            findings.warning("settings", format!("{key}=true {risk}"), "set it to false");
        }
    }
    if !has_peers {
        return;
    }
    for key in [
        "default.replication.factor",
        "offsets.topic.replication.factor",
        "transaction.state.log.replication.factor",
    ] {
        if number(key) == Some(1) {
            let message = format!("{key}=1 creates partitions that are lost with one disk");
            findings.warning("settings", message, "set it to 3");
        }
    }
    match number("default.replication.factor").zip(number("min.insync.replicas")) {
        Some((3.., 1)) => findings.warning(
            "settings",
            "min.insync.replicas=1 lets a single replica acknowledge writes with acks=all",
            "set it to 2",
        ),
        Some((factor @ 2.., min)) if min >= factor => findings.warning(
            "settings",
            format!(
                "min.insync.replicas={min} with {factor} replicas stops writes during every restart"
            ),
            "keep it below default.replication.factor",
        ),
        _ => {}
    }
}

pub(super) fn value(entries: &[ConfigEntry], key: &str) -> Option<String> {
    let entry = entries.iter().find(|entry| entry.name == key)?;
    entry.value.as_deref().map(str::to_owned)
}
