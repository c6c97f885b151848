//! Chooses a leader by comparing the replicas' logs.
//!
//! Any one log may be an older copy, and nothing in it need show that. The rules therefore never
//! rely on one replica while another may have more.
//!
//! | the replicas | result |
//! | --- | --- |
//! | the last leader has not restarted, and synced every write | the last leader |
//! | one is about to report, or has just gone | no leader yet |
//! | one has been away for long, and not all complete ones, at least two, have reported | no leader |
//! | one has a disk error, and fewer than two complete ones have reported | no leader yet |
//! | no complete one has reported, and as many as `min.insync.replicas` have no usable log | no leader |
//! | one has a record of the last leader's epoch | logs that end before that epoch are passed over |
//! | one has an uncommitted tail where others have deleted or tiered their records | it is passed over; no leader if it can have later committed ones |
//! | the most complete log continues the last leader's | its replica |
//! | it diverges from the last leader's, or from two that agree | the side that can have committed records; no leader if both can |
//! | the last leader cannot report, and fewer than two complete ones have | the last leader, as in Kafka |

use alloc::vec::Vec;

use super::report::LogSummary;

/// What the controller knows about a replica's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Knowledge<'a> {
    /// The broker is running, and has yet to report.
    Pending,
    /// The broker has had no session for a short time. It may be starting.
    RecentlyAway,
    /// The broker has had no session for longer.
    Away,
    /// The broker is running, but cannot report: it is Apache Kafka or an earlier release.
    Silent,
    /// The broker cannot open the log at present.
    Unreadable,
    /// The log is missing or corrupt, or the broker is unregistered.
    NoLog,
    Log(&'a LogSummary),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate<'a> {
    pub(super) id: i32,
    pub(super) knowledge: Knowledge<'a>,
    /// It had all committed records when the partition lost its leader.
    pub(super) was_complete: bool,
    pub(super) is_last_leader: bool,
    /// Its last record is of the last leader's epoch, so no later leader has truncated it.
    pub(super) has_last_epoch: bool,
    pub(super) is_electable: bool,
}

/// A candidate with an intact log.
type Reported<'a> = (&'a Candidate<'a>, &'a LogSummary);

/// The replica that has all committed records, if it is known and electable. Each committed record
/// was on at least `copies` replicas. Among equals, the first candidate wins.
pub(super) fn choose(candidates: &[Candidate<'_>], copies: usize) -> Option<i32> {
    let has_led = |it: &&Candidate<'_>| matches!(it.knowledge, Knowledge::Log(log) if log.has_led && log.is_intact);
    if let Some(leader) = candidates.iter().find(has_led).filter(|it| it.is_electable) {
        return Some(leader.id);
    }
    let any = |knowledge| candidates.iter().any(|it| it.knowledge == knowledge);
    if any(Knowledge::Pending) {
        return None;
    }
    let mut logs: Vec<Reported<'_>> = (candidates.iter())
        .filter_map(|it| match it.knowledge {
            Knowledge::Log(log) if log.is_intact => Some((it, log)),
            _ => None,
        })
        .collect();
    logs.sort_by_key(|(it, _)| (!it.is_electable, !it.was_complete));
    let witnesses = logs.iter().filter(|(it, _)| it.was_complete).count();
    let silent = (candidates.iter().rev())
        .filter(|it| it.knowledge == Knowledge::Silent && it.was_complete && it.is_electable)
        .max_by_key(|it| it.is_last_leader);
    let has_no_records = witnesses == 0 || logs.iter().all(|(_, log)| log.end == 0);
    if let Some(silent) = silent
        && (has_no_records || silent.is_last_leader && witnesses < 2)
    {
        return Some(silent.id);
    }
    let complete = candidates.iter().filter(|it| it.was_complete).count();
    let unknown = candidates.len() - logs.len();
    if any(Knowledge::RecentlyAway)
        || any(Knowledge::Away) && witnesses < complete.max(2)
        || any(Knowledge::Unreadable) && witnesses < 2
        || witnesses == 0 && unknown >= copies
    {
        return None;
    }
    let copies = copies.saturating_sub(unknown);
    let all = core::mem::take(&mut logs);
    let current = all.iter().filter(|it| it.0.has_last_epoch);
    let last_start = current
        .filter_map(|it| it.1.epochs.last())
        .map(|it| it.1)
        .max();
    for it in &all {
        let is_kept = match last_start {
            Some(start) => it.0.has_last_epoch || it.1.start >= start && it.1.start == it.1.end,
            None => !is_superseded(*it, &all, copies)?,
        };
        logs.extend(is_kept.then_some(*it));
    }
    let (winner, _) = confirm(compare(logs.clone(), copies)?, &logs, copies)?;
    winner.is_electable.then_some(winner.id)
}

/// Whether `log` must give way to one that starts above its high watermark. Deleted records leave
/// no epochs to compare, so this log may have others in their place, from a tail that was truncated
/// later. `None` if that cannot be decided.
fn is_superseded((own, log): Reported<'_>, logs: &[Reported<'_>], copies: usize) -> Option<bool> {
    let others = || logs.iter().filter(|it| it.0.id != own.id);
    let mut verdict = Some(false);
    for (holder, other) in others().filter(|it| it.1.start > log.high_watermark) {
        let start = other.start;
        let epoch = log.epoch_at(start);
        let alike = || logs.iter().filter(|it| it.1.epoch_at(start) == epoch);
        if log.end > start && alike().count() > 1 {
            let is_confirmed = alike().any(|it| it.0.was_complete || it.1.high_watermark >= start);
            if !is_confirmed && copies <= 1 && holder.was_complete && other.end == start {
                verdict = None;
            }
            continue;
        }
        let reaching = || others().filter(|it| it.1.end >= start);
        let contradicts = |it: &Reported<'_>| {
            let divergence = it.1.divergence_from(log).or(log.divergence_from(it.1));
            divergence.is_some_and(|offset| offset < start)
        };
        let is_outvoted = reaching().count() > 1 || log.end > start && others().any(contradicts);
        // Otherwise this replica may have committed records alone.
        let is_refuted = copies > 1 || reaching().any(|it| it.0.was_complete);
        if is_outvoted && is_refuted
            || log.end == start
            || holder.was_complete && (log.end < start || other.end == start)
        {
            return Some(true);
        }
        let agrees = |it: &Reported<'_>| it.1.epoch_at(start - 1) == log.epoch_at(start - 1);
        if is_outvoted && !(log.end > start && reaching().any(agrees)) {
            verdict = None;
        }
    }
    verdict
}

/// Checks `winner` against logs that agree on a record where it alone has another. It may be an
/// older copy with a tail that was truncated later, even if that tail has the highest epoch.
fn confirm<'a>(winner: Reported<'a>, logs: &[Reported<'a>], copies: usize) -> Option<Reported<'a>> {
    let holders = |log: &LogSummary, offset| -> Vec<Reported<'a>> {
        let epoch = log.epoch_at(offset);
        let has_record = |it: &Reported<'_>| epoch.is_some() && it.1.epoch_at(offset) == epoch;
        logs.iter().copied().filter(has_record).collect()
    };
    let starts = logs.iter().flat_map(|it| &it.1.epochs).map(|it| it.1);
    for offset in starts.filter(|offset| *offset >= winner.1.high_watermark) {
        let mut groups = logs.iter().map(|it| holders(it.1, offset));
        if holders(winner.1, offset).len() == 1
            && let Some(rivals) = groups.find(|group| group.len() > 1)
        {
            let refutes = |it: &Reported<'_>| it.0.was_complete || it.1.high_watermark > offset;
            let is_uncommitted = copies > 1 || rivals.iter().any(refutes);
            return compare(rivals, copies).filter(|_| is_uncommitted);
        }
    }
    Some(winner)
}

/// The log with all committed records. At least `copies` of these logs were given each of them.
fn compare(mut logs: Vec<Reported<'_>>, copies: usize) -> Option<Reported<'_>> {
    let last_leader = logs.iter().copied().find(|(it, _)| it.is_last_leader);
    let complete = || most_complete(logs.iter().filter(|(it, _)| it.was_complete));
    let Some((_, base)) = last_leader.or_else(complete) else {
        return most_complete(logs.iter());
    };
    if logs.iter().filter(|it| it.1.is_ahead_of(base)).count() == 1 {
        // A stale replica must not restore deleted records for the sake of an uncommitted tail.
        logs.retain(|(it, log)| {
            let is_stale = !it.was_complete && log.start < base.start;
            !(is_stale && log.is_ahead_of(base) && log.high_watermark <= base.end)
        });
    }
    let best = most_complete(logs.iter())?;
    let Some(divergence) = best.1.divergence_from(base) else {
        return Some(best);
    };
    // Either `base` is an older copy with a tail that was truncated later, or a leader committed
    // that tail without appending to it (Raft, figure 8).
    logs.retain(|(_, log)| log.end > divergence && log.last_epoch() >= base.last_epoch());
    let (older, newer): (Vec<Reported<'_>>, Vec<_>) =
        (logs.iter()).partition(|(_, log)| log.last_epoch() == base.last_epoch());
    let is_committed =
        |side: &[Reported<'_>]| side.iter().any(|it| it.1.high_watermark > divergence);
    let complete = |side: &[Reported<'_>]| side.iter().filter(|it| it.0.was_complete).count();
    let prefers_newer = match () {
        () if is_committed(&newer) => true,
        () if is_committed(&older) => false,
        () if older.len() < copies => true,
        // The older side may be a deposed leader and an older copy of its follower.
        () if copies <= 1
            && older.len() > 1
            && newer.len() == 1
            && complete(&newer) == 1
            && complete(&older) < 2 =>
        {
            return None;
        }
        () if older.len() > 1 && newer.len() == 1 => false,
        () if newer.iter().any(|(it, _)| it.was_complete) => true,
        () if newer.len() > 1 => return None,
        () => false,
    };
    match prefers_newer {
        true => Some(best),
        false => most_complete(older.iter()),
    }
}

fn most_complete<'a: 'b, 'b>(logs: impl Iterator<Item = &'b Reported<'a>>) -> Option<Reported<'a>> {
    let ahead = |best: Reported<'a>, it: Reported<'a>| match it.1.is_ahead_of(best.1) {
        true => it,
        false => best,
    };
    logs.copied().reduce(ahead)
}

/// For an unclean election: the candidate with the most records, if any has reported records.
/// A log with a gap gives way to one that has those records, because consumers would skip them.
pub(super) fn longest<'a>(candidates: impl Iterator<Item = &'a Candidate<'a>>) -> Option<i32> {
    let mut logs: Vec<Reported<'_>> = candidates
        .filter_map(|it| match it.knowledge {
            Knowledge::Log(log) if log.end > 0 => Some((it, log)),
            _ => None,
        })
        .collect();
    let intact: Vec<_> = logs
        .iter()
        .map(|it| it.1)
        .filter(|it| it.is_intact)
        .collect();
    let is_filled = |gap_end| {
        intact
            .iter()
            .any(|it| it.start < gap_end && gap_end <= it.end)
    };
    logs.retain(|(_, log)| log.is_intact || !is_filled(log.start));
    logs.sort_by_key(|(it, log)| (!log.is_intact, !it.is_electable));
    most_complete(logs.iter()).map(|(it, _)| it.id)
}
