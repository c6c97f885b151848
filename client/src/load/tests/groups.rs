//! Members of one group that load into different targets.

use super::*;

/// Adds a consumer group to the options.
fn shared(options: LoadOptions) -> LoadOptions {
    let mut shared = options;
    shared.consumer.group_id = Some("loaders".into());
    shared
}

#[test]
fn offsets_committed_for_another_target_do_not_count_as_loaded() {
    real::run(|io| async move {
        let broker = Broker::start(&io, 2, vec![batch(0, 2)]).await;
        broker.topic().committed_targets = [(1, "elsewhere")].into();
        let store = MemoryStore::default();
        let others_end = async {
            while loaded(&store).len() < 2 {
                io.sleep(Duration::from_millis(1)).await;
            }
            let fetches = broker.topic().offset_fetches;
            while broker.topic().offset_fetches < fetches + 2 {
                io.sleep(Duration::from_millis(1)).await;
            }
            assert_eq!(loaded(&store), [0, 1]);
            broker.topic().committed_targets.clear();
        };
        let others_end = async {
            io.timeout(TEST_TIMEOUT, others_end)
                .await
                .expect("the loader fetches the offsets")
        };
        let load = load(&io, &store, shared(options(&broker)));
        let (ended, ()) = join(load, others_end).await;
        ended.unwrap();
        assert_eq!(loaded(&store), [0, 1, 0, 1]);
    })
    .unwrap();
}

#[test]
fn follow_mode_stops_when_group_commits_another_target() {
    let message = real::run(|io| async move {
        let broker = Broker::start(&io, 2, vec![batch(0, 2)]).await;
        let others_commit = || {
            if broker.topic().offset_fetches > 0 {
                broker.topic().committed_targets = [(0, "elsewhere")].into();
            }
            false
        };
        let mut both = shared(following(&broker));
        both.parallel = 2;
        let ended = follow(&io, &MemoryStore::default(), both, others_commit).await;
        ended.unwrap_err().to_string()
    });
    let message = message.unwrap();
    let wanted = "the group loads this topic into \"elsewhere\"";
    assert!(message.starts_with(wanted), "{message}");
}

#[test]
fn permanent_join_error_stops_bounded_and_following_loads() {
    let ended = real::run(|io| async move {
        let broker = Broker::start(&io, 2, vec![batch(0, 2)]).await;
        // As if the members had no assignor in common.
        broker.topic().join_error = ErrorCode::InconsistentGroupProtocol;
        broker.topic().committed_targets = [(1, "elsewhere")].into();
        let store = MemoryStore::default();
        let once = load(&io, &store, shared(options(&broker))).await;
        let on = follow(&io, &store, shared(following(&broker)), || false).await;
        [once, on].map(|ended| ended.unwrap_err().to_string())
    });
    for message in ended.unwrap() {
        assert!(message.starts_with("group loaders: "), "{message}");
    }
}
