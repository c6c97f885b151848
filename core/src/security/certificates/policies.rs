//! Certificate policies (RFC 5280, section 6.1). Kafka asks for no particular policy, so the last
//! level of the RFC's tree decides, and a set is enough.

use alloc::{collections::BTreeSet, string::String, vec::Vec};

use super::Claims;

pub(super) const ANY: &str = "2.5.29.32.0";

/// The policy extensions of one certificate. Each number counts the certificates that may follow
/// before its rule applies.
#[derive(Clone, Debug, Default)]
pub struct Policies {
    /// Object identifiers in dotted form.
    pub asserted: Vec<String>,
    /// Notices that someone must read. Java rejects them.
    pub has_critical_qualifiers: bool,
    /// A policy of the issuer, and its equivalent below.
    pub mappings: Vec<(String, String)>,
    pub require_explicit: Option<u32>,
    pub inhibit_mapping: Option<u32>,
    pub inhibit_any: Option<u32>,
}

/// `path` starts below the anchor, and ends with the leaf.
pub(super) fn are_satisfied(path: &[&Claims]) -> bool {
    let mut expected = BTreeSet::from([ANY]);
    let [mut explicit, mut mapping, mut any] = [u32::MAX; 3];
    for (number, claims) in (1..).zip(path) {
        let (own, is_leaf) = (&claims.policies, number == path.len());
        if own.has_critical_qualifiers && !expected.is_empty() {
            return false;
        }
        let counts = is_leaf || !claims.is_self_issued();
        let has = |set: &BTreeSet<&str>, policy: &str| set.contains(policy) || set.contains(ANY);
        let mut asserted = own.asserted.iter().map(String::as_str);
        let named = asserted
            .clone()
            .filter(|it| *it != ANY && has(&expected, it));
        let mut valid: BTreeSet<&str> = named.collect();
        if (any > 0 || !counts) && asserted.any(|it| it == ANY) {
            valid.append(&mut expected);
        }
        expected.clone_from(&valid);
        let mappings = own.mappings.iter().filter(|_| !is_leaf);
        for (from, to) in mappings.clone() {
            if from == ANY || to == ANY {
                return false;
            }
            expected.remove(from.as_str());
        }
        let applied = mappings.filter(|(from, _)| mapping > 0 && has(&valid, from));
        expected.extend(applied.map(|(_, to)| to.as_str()));
        for (left, limit) in [
            (&mut explicit, own.require_explicit),
            (&mut mapping, own.inhibit_mapping),
            (&mut any, own.inhibit_any),
        ] {
            *left = left
                .saturating_sub(counts.into())
                .min(limit.unwrap_or(u32::MAX));
        }
    }
    explicit > 0 || !expected.is_empty()
}
