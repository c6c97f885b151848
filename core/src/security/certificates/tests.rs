use alloc::{format, string::ToString as _};
use core::cell::Cell;

use proptest::prelude::*;

use super::{policies::ANY, *};

const NOW: i64 = 5;

#[derive(Clone)]
struct Model {
    claims: Claims,
    /// The key that has signed it; `None` for every key.
    signer: Option<u8>,
    checks: Cell<usize>,
}

impl PartialEq for Model {
    fn eq(&self, other: &Self) -> bool {
        self.claims.key_info == other.claims.key_info
    }
}

impl Signed for Model {
    fn claims(&self) -> &Claims {
        &self.claims
    }

    fn is_signed_by(&self, issuer: &Self) -> Option<bool> {
        self.checks.update(|it| it + 1);
        Some(
            self.signer
                .is_none_or(|key| issuer.claims.key_info == [key]),
        )
    }
}

/// A valid path, from the anchor to the leaf.
fn path(len: u8) -> Vec<Model> {
    let name = |at| vec!["company".to_string(), format!("{at}")];
    let model = |at: u8| Model {
        claims: Claims {
            subject: name(at),
            issuer: name(at.saturating_sub(1)),
            key_info: vec![at],
            not_before: NOW,
            not_after: NOW,
            is_authority: at + 1 < len,
            ..Claims::default()
        },
        signer: Some(at.saturating_sub(1)),
        checks: Cell::new(0),
    };
    (0..len).map(model).collect()
}

fn decide(path: &[Model]) -> Result<(), Distrust> {
    verify(
        &path[..1],
        (path.last().unwrap(), path),
        Purpose::Client,
        NOW,
    )
}

/// Breaks one row of the table at one place. Returns the cause, if the row applies there.
fn break_rule(path: &mut [Model], at: usize, rule: u8) -> Option<Distrust> {
    let (is_anchor, below) = (at == 0, path.len() - 1 - at);
    let Model { claims, signer, .. } = &mut path[at];
    match rule {
        0 => *signer = Some(99),
        1 => claims.issuer.clear(),
        2 => claims.not_after -= 1,
        3 => claims.not_before += 1,
        4 => claims.is_authority = false,
        5 => claims.forbidden.push(Purpose::Issuer),
        6 => (claims.is_version_1, claims.is_authority) = (true, false),
        7 => claims.path_length = Some(1),
        8 => claims.has_unusable_extension = true,
        9 => claims
            .constraints
            .permitted
            .push(Name::Directory(vec!["other".into()])),
        10 => claims.policies.require_explicit = Some(1),
        _ => claims.forbidden.push(Purpose::Client),
    }
    let (applies, cause) = match rule {
        0 | 1 => (!is_anchor, Distrust::UnknownIssuer),
        2 => (!is_anchor, Distrust::Expired),
        3 => (!is_anchor, Distrust::NotValidYet),
        4 | 5 => (below > 0, Distrust::NotAnAuthority),
        6 => (!is_anchor && below > 0, Distrust::NotAnAuthority),
        7 => (!is_anchor && below > 2, Distrust::PathTooLong),
        8 => (!is_anchor, Distrust::UnusableExtension),
        9 => (below > 0, Distrust::NameConstraint),
        10 => (!is_anchor && below > 0, Distrust::Policy),
        _ => (below == 0, Distrust::WrongPurpose),
    };
    applies.then_some(cause)
}

proptest! {
    #[test]
    fn path_in_any_order_is_trusted_unless_a_rule_is_broken(
        len in 2..8_u8,
        faults in prop::collection::vec((0..56_usize, 0..12_u8), 0..3),
        order in any::<[u8; 8]>(),
    ) {
        let mut path = path(len);
        let places = faults.iter().map(|&(at, rule)| (at % usize::from(len), rule));
        let places: alloc::collections::BTreeMap<_, _> = places.collect();
        let causes = places.into_iter().filter_map(|(at, rule)| break_rule(&mut path, at, rule));
        let causes: Vec<_> = causes.collect();
        let (anchor, leaf) = (path[0].clone(), path.pop().unwrap());
        path.sort_by_key(|it| order[usize::from(it.claims.key_info[0])]);
        match verify(&[anchor], (&leaf, &path), Purpose::Client, NOW) {
            Ok(()) => prop_assert!(causes.is_empty(), "{:?}", causes),
            Err(cause) => prop_assert!(causes.contains(&cause), "{:?}", cause),
        }
    }
}

#[test]
fn expired_copy_of_an_authority_does_not_hide_its_renewal() {
    let mut path = path(3);
    path.insert(1, path[1].clone());
    path[1].claims.not_after = 0;
    assert_eq!(decide(&path), Ok(()));
}

#[test]
fn authorities_that_all_sign_each_other_cost_a_bounded_search() {
    let mut path = path(10);
    for it in &mut path[..9] {
        (it.claims.subject, it.claims.issuer, it.signer) = (vec![], vec![], None);
    }
    assert_eq!(decide(&path), Err(Distrust::UnknownIssuer));
    let checks: usize = path.iter().map(|it| it.checks.get()).sum();
    assert_eq!(checks, PATH_SIGNATURES_MAX);
}

#[test]
fn name_within_a_base_is_permitted_or_excluded_by_it() {
    let texts = [
        (
            Name::Dns as fn(String) -> Name,
            "a.test",
            "x.a.test",
            "xa.test",
        ),
        (Name::Dns, ".a.test", "x.a.test", "a.test"),
        (Name::Mail, "a.test", "u@a.test", "u@x.a.test"),
        (Name::Mail, "u@a.test", "u@a.test", "uu@a.test"),
        (
            Name::Uri,
            "a.test",
            "s://u@a.test:1/x",
            "s://b.test/@a.test",
        ),
    ];
    let texts = texts.map(|(kind, a, b, c)| [a, b, c].map(|it| kind(it.into())));
    let addresses = [vec![10, 0, 0, 0, 255, 0, 0, 0], vec![10; 4], vec![11; 4]];
    for [base, inside, outside] in texts.into_iter().chain([addresses.map(Name::Address)]) {
        for name in [&inside, &outside] {
            let mut path = path(3);
            path[2].claims.names.push(name.clone());
            path[1].claims.constraints.permitted.push(base.clone());
            assert_eq!(decide(&path).is_ok(), *name == inside, "{name:?}");
            let NameConstraints {
                permitted,
                excluded,
            } = &mut path[1].claims.constraints;
            excluded.append(permitted);
            assert_eq!(decide(&path).is_ok(), *name == outside, "{name:?}");
        }
    }
}

#[test]
fn required_policy_follows_mappings_and_any_policy_unless_they_are_inhibited() {
    for (policy, inhibit, is_trusted) in [
        ("ours", None, false),
        ("theirs", None, true),
        ("theirs", Some(0), false),
        ("common", Some(0), true),
        (ANY, None, true),
        (ANY, Some(0), false),
    ] {
        let mut path = path(4);
        path[1].claims.policies = Policies {
            asserted: vec![ANY.into()],
            require_explicit: Some(0),
            inhibit_mapping: inhibit,
            inhibit_any: inhibit,
            ..Policies::default()
        };
        path[2].claims.policies.asserted = vec!["ours".into(), "common".into()];
        path[2].claims.policies.mappings = vec![("ours".into(), "theirs".into())];
        path[3].claims.policies.asserted = vec![policy.into()];
        assert_eq!(decide(&path).is_ok(), is_trusted, "{policy} {inhibit:?}");
    }
}

#[test]
fn wildcard_stands_for_a_part_of_one_label_and_a_common_name_for_no_address() {
    for (name, host, expected) in [
        ("*.a.test", "X.a.test.", true),
        ("node-*.a.test", "node-1.a.test", true),
        ("node-*.a.test", "web-1.a.test", false),
        ("*.a.test", "y.x.a.test", false),
        ("*.a.test", "a.test", false),
        ("*", "localhost", false),
        ("127.0.0.1", "127.0.0.1", false),
    ] {
        let claims = Claims {
            common_name: Some(name.into()),
            ..Claims::default()
        };
        assert_eq!(claims.is_for_host(host), expected, "{name} {host}");
    }
}
