//! Size limits of records, batches and groups.

use super::*;

#[test]
fn join_with_oversized_strings_is_rejected_and_creates_no_group() {
    let mut f = Fixture::new();
    let long = Str::from("é".repeat(16_384));
    let plain = f.join_request("g", "");
    let too_long = [
        JoinGroup {
            group_id: long.clone(),
            ..plain.clone()
        },
        JoinGroup {
            member_id: long.clone(),
            ..plain.clone()
        },
        JoinGroup {
            group_instance_id: Some(long.clone()),
            ..plain.clone()
        },
        JoinGroup {
            protocol_type: long.clone(),
            ..plain.clone()
        },
        JoinGroup {
            protocols: alloc::vec![protocol(&long, &["t"])],
            ..plain.clone()
        },
        JoinGroup {
            protocols: (0..257)
                .map(|n| protocol(&alloc::format!("p{n}"), &["t"]))
                .collect(),
            ..plain
        },
    ];
    for request in too_long {
        let ticket = f.send(Request::Join(request));
        assert_eq!(f.joined(ticket).error, Some(GroupError::InvalidRequest));
    }
    assert!(f.shard.groups().is_empty());
    let request = Fixture::commit_request(&long, None, 1);
    let ticket = f.send(Request::OffsetCommit(request));
    assert_eq!(f.committed(ticket), Err(GroupError::InvalidRequest));
}

#[test]
fn unencodable_member_fails_the_assignment_but_not_the_shard() {
    let mut f = Fixture::new();
    let request = f.join_request("g", "");
    let ticket = f.send_as(&"c".repeat(40_000), Request::Join(request));
    f.advance(DELAY);
    let joined = f.joined(ticket);
    let ticket = f.sync("g", &joined, &[(&joined.member_id, "p")]);
    assert_eq!(f.synced(ticket), Err(GroupError::UnknownServerError));
    assert_eq!(f.state("g"), Some(GroupState::PreparingRebalance));
    assert!(f.log.is_empty());
    assert_eq!(f.commit("other", None, 1), Ok(()));
}

#[test]
fn first_of_duplicate_protocol_names_is_used() {
    let mut f = Fixture::new();
    let request = JoinGroup {
        protocols: alloc::vec![
            protocol("a", &["first"]),
            protocol("b", &["t"]),
            protocol("a", &["second"]),
        ],
        ..f.join_request("g", "")
    };
    let ticket = f.send(Request::Join(request));
    f.advance(DELAY);
    let joined = f.joined(ticket);
    assert_eq!(
        joined.members[0].metadata,
        protocol("a", &["first"]).metadata
    );
}
