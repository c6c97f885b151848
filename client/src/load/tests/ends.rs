//! Where loads begin and where they end.

use ottla_core::load::lost_name;

use super::*;

#[test]
fn what_is_written_while_the_first_record_of_a_time_is_looked_for_is_loaded() {
    real::run(|io| async move {
        let broker = Broker::start(&io, 1, vec![batch(0, 2)]).await;
        broker.topic().late = Some(batch(2, 5));
        let store = MemoryStore::default();
        // The second one goes on where the first has begun.
        for _ in 0..2 {
            let mut young = options(&broker);
            young.origin = OffsetSpec::AtTimestamp(9);
            load(&io, &store, young).await.unwrap();
        }
        assert_eq!(loaded(&store), [2, 3, 4]);
    })
    .unwrap();
}

#[test]
fn latest_is_where_a_partition_ends_when_the_load_begins_however_long_it_waits_for_its_place() {
    real::run(|io| async move {
        let broker = Broker::start(&io, 2, vec![batch(0, 2)]).await;
        let store = MemoryStore::default();
        let first = format!("{TOPIC}/{}", decision_name(0, Decision::ORIGIN));
        let mut has_grown = false;
        let is_enough = || {
            if !has_grown && store.inner().files.contains_key(&first) {
                has_grown = true;
                broker.topic().log.push(batch(2, 5));
            }
            loaded(&store).len() == 6
        };
        let mut young = following(&broker);
        young.origin = OffsetSpec::Latest;
        follow(&io, &store, young, is_enough).await.unwrap();
    })
    .unwrap();
}

#[test]
fn the_last_range_says_who_led_the_partition_though_more_was_read_than_it_takes() {
    let mut written = BatchBuilder::new().base_offset(0).leader_epoch(0);
    for offset in 0..5 {
        let added = written.push_at(offset, 5, None, Some(b"value"), &[]);
        added.unwrap();
    }
    let log = vec![(5, Ok(written.build()))];
    real::run(|io| async move {
        let broker = Broker::start(&io, 1, log).await;
        // The load is to end within the batch.
        broker.topic().open = Some(3);
        let store = MemoryStore::default();
        load(&io, &store, options(&broker)).await.unwrap();
        let decided = decided(&store, TOPIC, &BTreeMap::new()).await.unwrap();
        let last = decided[&0].last().map(|last| (last.end, last.epoch));
        assert_eq!(last, Some((3, 0)));
    })
    .unwrap();
}

#[test]
fn a_partition_that_cannot_go_on_stops_no_other_and_the_load_ends_with_what_is_wrong() {
    let told = real::run(|io| async move {
        let broker = Broker::start(&io, 3, vec![batch(0, 2)]).await;
        let store = MemoryStore::default();
        let name = format!("{TOPIC}/{}", decision_name(0, Decision::ORIGIN));
        store.inner().files.insert(name, b"nonsense".to_vec());
        let ended = load(&io, &store, options(&broker)).await;
        assert_eq!(loaded(&store), [0, 1, 0, 1]);
        ended.unwrap_err().to_string()
    });
    let told = told.unwrap();
    let wanted = "t/_ottla/decided/00000/origin: line 1";
    assert!(told.starts_with(wanted), "{told}");
}

#[test]
fn who_may_skip_goes_on_behind_a_log_that_has_lost_what_was_loaded_and_writes_that_down() {
    real::run(|io| async move {
        let broker = Broker::start(&io, 1, vec![batch(0, 9)]).await;
        let store = MemoryStore::default();
        load(&io, &store, options(&broker)).await.unwrap();
        broker.topic().log = vec![batch(0, 4)];
        let stopped = load(&io, &store, options(&broker)).await.unwrap_err();
        let told = "the log ends at offset 4, but the records up to 9 have been loaded";
        assert!(stopped.to_string().ends_with(told), "{stopped}");
        for longer in [None, Some(batch(4, 12))] {
            broker.topic().log.extend(longer);
            let mut skipping = options(&broker);
            skipping.ranges.skip_gaps = true;
            load(&io, &store, skipping).await.unwrap();
        }
        assert_eq!(loaded(&store), (0..12).collect::<Vec<_>>());
        // Of somebody who was killed.
        let part = format!("{TOPIC}/{}.5.tmp", lost_name(0, 9));
        store.inner().files.insert(part, Vec::new());
        let lost = lost(&store, TOPIC).await.unwrap();
        let lost = lost[&0].iter().map(|lost| (lost.start, lost.end));
        assert_eq!(lost.collect::<Vec<_>>(), [(4, 9)]);
    })
    .unwrap();
}

#[test]
fn what_was_read_of_another_topic_of_the_name_does_not_count_and_is_read_again() {
    real::run(|io| async move {
        let broker = Broker::start(&io, 1, Vec::new()).await;
        let (id, options) = (Uuid::from_parts(1, 1), Arc::new(options(&broker)));
        let source = Source::new(&io, &TOPIC.into(), id, &options).unwrap();
        // Old brokers tell no ids.
        for same in [id, Uuid::ZERO] {
            source.compare(same).await.unwrap();
        }
        let other = source.compare(Uuid::from_parts(1, 2)).await;
        let other = other.unwrap_err();
        assert!(!other.is_final(), "{other}");
    })
    .unwrap();
}
