//! Groups failed seeds by their probable cause.

use serde::{Deserialize, Serialize};

use super::{command_name, report::ReportedViolation};

/// The invariant that is violated when one seed gives two different histories.
pub(super) const DETERMINISM: &str = "determinism";

/// The maximum number of seeds printed per group. A broken build may fail thousands.
const SEEDS_PRINTED: usize = 12;

/// The failed seeds that share an invariant and a message pattern.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct FailureGroup {
    pub(super) invariant: String,
    /// The violation's message in the first seed.
    pub(super) detail: String,
    pub(super) seeds: Vec<u64>,
    /// The scenario file of the first seed, if one was written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) file: Option<String>,
}

/// Adds a failure to its group. Returns true if it starts a new group.
pub(super) fn add(
    groups: &mut Vec<FailureGroup>,
    seed: u64,
    violation: &ReportedViolation,
) -> bool {
    let same = groups.iter_mut().find(|group| {
        group.invariant == violation.invariant
            && pattern(&group.detail) == pattern(first_line(&violation.detail))
    });
    match same {
        Some(group) => {
            group.seeds.push(seed);
            false
        }
        None => {
            groups.push(FailureGroup {
                invariant: violation.invariant.clone(),
                detail: first_line(&violation.detail).to_owned(),
                seeds: vec![seed],
                file: None,
            });
            true
        }
    }
}

fn first_line(detail: &str) -> &str {
    detail.lines().next().unwrap_or_default()
}

/// Replaces the numbers in a message, which differ between seeds, with `#`.
fn pattern(detail: &str) -> String {
    let mut pattern = String::new();
    let mut rest = detail.chars().peekable();
    while let Some(character) = rest.next() {
        if character.is_ascii_digit() {
            while rest.next_if(char::is_ascii_hexdigit).is_some() {}
            if !pattern.ends_with('#') {
                pattern.push('#');
            }
        } else {
            pattern.push(character);
        }
    }
    pattern
}

impl std::fmt::Display for FailureGroup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let seeds: Vec<String> = self
            .seeds
            .iter()
            .take(SEEDS_PRINTED)
            .map(u64::to_string)
            .collect();
        let more = match self.seeds.len().saturating_sub(SEEDS_PRINTED) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let (invariant, detail) = (&self.invariant, &self.detail);
        let plural = if self.seeds.len() > 1 {
            "seeds"
        } else {
            "seed"
        };
        writeln!(f, "{invariant}: {detail}")?;
        writeln!(f, "  {plural} {}{more}", seeds.join(", "))?;
        if let (Some(file), Some(seed)) = (&self.file, self.seeds.first()) {
            writeln!(f, "  scenario: {file} (seed {seed})")?;
            // A single run cannot reveal nondeterminism, so it cannot be shrunk.
            let command_name = command_name();
            match self.invariant == DETERMINISM {
                true => write!(f, "  replay:   {command_name} replay {file} --twice")?,
                false => {
                    writeln!(f, "  replay:   {command_name} replay {file}")?;
                    write!(f, "  shrink:   {command_name} shrink {file}")?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_that_differ_only_in_numbers_form_one_group() {
        let violation = |invariant: &str, detail: &str| ReportedViolation {
            invariant: invariant.to_owned(),
            detail: detail.to_owned(),
        };
        let mut groups = Vec::new();
        let one = violation("lost_write", "p1001#7 in events-0 at 12 is lost");
        let other = violation("lost_write", "p2001#31 in events-3 at 9 is lost");
        assert!(add(&mut groups, 3, &one));
        assert!(!add(&mut groups, 5, &other));
        assert!(add(
            &mut groups,
            6,
            &violation("vanished_read", &one.detail)
        ));
        assert!(add(&mut groups, 7, &violation("lost_write", "and others")));
        let seeds: Vec<_> = groups.iter().map(|group| group.seeds.clone()).collect();
        assert_eq!(seeds, [vec![3, 5], vec![6], vec![7]]);
    }
}
