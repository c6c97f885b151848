//! Loaders of one group that load to two places.

use super::*;

/// A load that shares the topic's partitions.
fn shared(options: LoadOptions) -> LoadOptions {
    let mut shared = options;
    shared.consumer.group_id = Some("loaders".into());
    shared
}

#[test]
fn what_a_group_has_claimed_for_another_place_than_its_own_is_not_taken_for_loaded() {
    real::run(|io| async move {
        let broker = Broker::start(&io, 2, vec![batch(0, 2)]).await;
        broker.topic().places = [(1, "elsewhere")].into();
        let store = MemoryStore::default();
        let others_end = async {
            while loaded(&store).len() < 2 {
                io.sleep(Duration::from_millis(1)).await;
            }
            let asked = broker.topic().offset_fetches;
            while broker.topic().offset_fetches < asked + 2 {
                io.sleep(Duration::from_millis(1)).await;
            }
            assert_eq!(loaded(&store), [0, 1]);
            broker.topic().places.clear();
        };
        let others_end = async { io.timeout(TEST_TIMEOUT, others_end).await.expect("it is asked") };
        let load = load(&io, &store, shared(options(&broker)));
        let (ended, ()) = join(load, others_end).await;
        ended.unwrap();
        assert_eq!(loaded(&store), [0, 1, 0, 1]);
    })
    .unwrap();
}

#[test]
fn a_load_that_follows_ends_when_others_that_began_with_it_have_made_another_place_the_groups() {
    let told = real::run(|io| async move {
        let broker = Broker::start(&io, 2, vec![batch(0, 2)]).await;
        let others_commit = || {
            if broker.topic().offset_fetches > 0 {
                broker.topic().places = [(0, "elsewhere")].into();
            }
            false
        };
        let mut both = shared(following(&broker));
        both.parallel = 2;
        let ended = follow(&io, &MemoryStore::default(), both, others_commit).await;
        ended.unwrap_err().to_string()
    });
    let told = told.unwrap();
    let wanted = "the group loads this topic into \"elsewhere\"";
    assert!(told.starts_with(wanted), "{told}");
}

#[test]
fn a_load_ends_when_its_group_refuses_it_for_good_whether_it_follows_or_not() {
    let ended = real::run(|io| async move {
        let broker = Broker::start(&io, 2, vec![batch(0, 2)]).await;
        // As where others of the group know no common way to share.
        broker.topic().join_error = ErrorCode::InconsistentGroupProtocol;
        broker.topic().places = [(1, "elsewhere")].into();
        let store = MemoryStore::default();
        let once = load(&io, &store, shared(options(&broker))).await;
        let on = follow(&io, &store, shared(following(&broker)), || false).await;
        [once, on].map(|ended| ended.unwrap_err().to_string())
    });
    for told in ended.unwrap() {
        assert!(told.starts_with("group loaders: "), "{told}");
    }
}
