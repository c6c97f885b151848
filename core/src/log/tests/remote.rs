//! Tiered storage, with a log in memory and a store that is a map.

mod mistakes;
mod producers;

use alloc::{collections::BTreeMap, string::String, sync::Arc, vec::Vec};

use bytes::Bytes;
use ottla_wire::Uuid;
use proptest::prelude::*;

use super::{
    TestBatch,
    fixture::{Fixture, filled, header, small_config},
};
use crate::{
    batch::Origin,
    log::{
        LocalRetention, LogConfig,
        remote::{
            Action, CopyStep, Input, LoadError, LocalLog, Manifest, PartitionKey, ReadOutcome,
            RemoteCache, RemoteLogManager, RemoteMode, RemoteRead, RemoteSegment, SegmentCopy,
            Upload,
        },
    },
    partition::LossConsent,
    time::{Duration, Instant, Now, Timestamp},
};

const PARTITION: PartitionKey = (Uuid::ZERO, 0);
const CHUNK_BYTES: usize = 300;

#[derive(Clone, Default)]
struct Store {
    manifest: Option<Bytes>,
    objects: BTreeMap<String, Bytes>,
    reads: usize,
}

impl Store {
    fn manifest(&self) -> Manifest {
        Manifest::decode(self.manifest.as_ref().unwrap()).unwrap()
    }

    fn upload(&mut self, fixture: &Fixture, upload: &Upload) -> RemoteSegment {
        let snapshot =
            Bytes::copy_from_slice(fixture.disk.bytes(&alloc::format!("{}", upload.snapshot())));
        let mut copy = SegmentCopy::new(upload, (Vec::new(), snapshot), CHUNK_BYTES, fixture.now);
        let (mut object, mut read) = (Vec::new(), None);
        loop {
            match copy.step(read.take()).unwrap() {
                CopyStep::Read(request) => read = Some(fixture.disk.read(&request)),
                CopyStep::Write(bytes) => object.extend(bytes),
                CopyStep::Finish(bytes, segment) => {
                    object.extend(bytes);
                    assert!(self.objects.insert(upload.name(), object.into()).is_none());
                    return segment;
                }
            }
        }
    }

    /// Serves one fetch at `offset`, with all the loads that it needs.
    fn fetch(
        &mut self,
        cache: &mut RemoteCache,
        now: Instant,
        manifest: &Arc<Manifest>,
        offset: i64,
    ) -> Result<Bytes, LoadError> {
        let read = RemoteRead {
            manifest: Arc::clone(manifest),
            segment: manifest.position_of(offset),
            offsets: offset..i64::MAX,
            local_start: i64::MAX,
            max_bytes: 1,
            min_one: true,
            is_read_committed: false,
        };
        loop {
            match cache.read(now, PARTITION, &read)? {
                ReadOutcome::Records(cached) => {
                    cache.on_sent(now, &cached);
                    return Ok(cached.records);
                }
                ReadOutcome::Skip(next) => return self.fetch(cache, now, manifest, next),
                ReadOutcome::Pending => {}
            }
            let loads = cache.take_loads();
            assert!(!loads.is_empty());
            for load in loads {
                let (name, range) = (load.name(), load.range());
                let object = &self.objects[name.rsplit('/').next().unwrap()];
                let piece = load.decode(object.slice(range.start as usize..range.end as usize));
                cache.on_loaded(now, &load, piece.map_err(|_| LoadError::Corrupt));
                self.reads += 1;
            }
        }
    }

    /// Every batch that the manifest covers.
    fn read_all(&mut self) -> Vec<Bytes> {
        let (manifest, mut cache) = (Arc::new(self.manifest()), RemoteCache::new(1 << 30));
        cache.set_loads_max(4);
        let (mut batches, mut offset) = (Vec::new(), manifest.log_start());
        while offset < manifest.end() {
            let batch = self
                .fetch(&mut cache, Instant::default(), &manifest, offset)
                .unwrap();
            offset = header(&batch).next_offset();
            batches.push(batch);
        }
        batches
    }
}

struct Leader {
    manager: RemoteLogManager,
    /// The manifest that it has last seen, which serves as its version.
    version: Option<Bytes>,
    now: Instant,
    config: crate::log::remote::RemoteConfig,
}

impl Leader {
    fn new(epoch: i32) -> Self {
        let manager = RemoteLogManager::new(epoch, epoch as u64, Duration::from_secs(1))
            .with_delete_delay(Duration::ZERO);
        Self {
            manager,
            version: None,
            now: Instant::default(),
            config: Default::default(),
        }
    }

    /// Performs one action, and returns whether there was one.
    fn step(&mut self, fixture: &Fixture, store: &mut Store, loses_response: bool) -> bool {
        let (log, now) = (
            &fixture.log,
            Now {
                monotonic: self.now,
                wall: fixture.now,
            },
        );
        let (high_watermark, stable_end) = (log.log_end(), log.log_end());
        let local = LocalLog {
            log,
            mode: RemoteMode::Copying,
            copy_lag: self.config.copy_lag,
            high_watermark,
            stable_end,
            delete_before: 0,
            period: None,
            consent: LossConsent {
                allows_unclean_elections: true,
                ..LossConsent::default()
            },
        };
        let input = match self.manager.next_action(now, &local) {
            Action::Wait => return false,
            Action::Load => {
                self.version.clone_from(&store.manifest);
                Input::Loaded(store.manifest.is_some().then(|| store.manifest()))
            }
            Action::Commit(_) if self.version != store.manifest => Input::Failed,
            Action::Commit(manifest) => {
                store.manifest = Some(manifest.encode());
                assert_eq!(store.manifest(), *manifest);
                self.version.clone_from(&store.manifest);
                Input::Committed
            }
            Action::Upload(uploads) => {
                let mut segments: Vec<_> =
                    uploads.iter().map(|it| store.upload(fixture, it)).collect();
                segments.truncate(segments.len() - usize::from(loses_response));
                self.manager.step(self.now, Input::Uploaded(segments));
                return true;
            }
            Action::Delete(names) => {
                store.objects.retain(|name, _| !names.contains(name));
                Input::Deleted
            }
            Action::List => Input::Listed(store.objects.keys().cloned().collect()),
            other => panic!("{other:?}"),
        };
        self.manager
            .step(self.now, if loses_response { Input::Failed } else { input });
        true
    }

    fn run_until_idle(&mut self, fixture: &Fixture, store: &mut Store) {
        self.now = self.now.after(Duration::from_hours(25));
        while self.step(fixture, store, false) {}
    }
}

fn uploaded(fixture: &Fixture) -> Store {
    let mut store = Store::default();
    Leader::new(0).run_until_idle(fixture, &mut store);
    store
}

fn sealed_batches(fixture: &Fixture) -> Vec<Bytes> {
    let active = fixture.log.segments().last().unwrap().base_offset();
    fixture
        .model
        .iter()
        .filter(|it| header(it).base_offset < active)
        .cloned()
        .collect()
}

fn append(fixture: &mut Fixture, epoch: i32, count: usize) {
    for _ in 0..count {
        let batch = TestBatch {
            timestamp: fixture.now.0,
            filler: 150,
            ..TestBatch::default()
        };
        fixture.append(batch, epoch, Origin::Client).unwrap();
        fixture.write();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// The two replicas have the same batches in segments of different sizes.
    #[test]
    fn competing_leaders_with_lost_responses_lose_and_leak_nothing(
        steps in prop::collection::vec((0..2_usize, 0..10_u8), 0..120),
    ) {
        let configs = [700, 1000].map(|segment_bytes| LogConfig { segment_bytes, ..small_config() });
        let mut replicas = configs.map(Fixture::new);
        let (mut store, mut leaders, mut epoch) = (Store::default(), [Leader::new(0), Leader::new(1)], 1);
        for (index, choice) in steps {
            match choice {
                0 | 1 => replicas.iter_mut().for_each(|it| append(it, 0, 2)),
                2 => {
                    epoch += 1;
                    leaders[index] = Leader::new(epoch);
                }
                _ => {
                    leaders[index].now = leaders[index].now.after(Duration::from_millis(700));
                    leaders[index].step(&replicas[index], &mut store, choice == 3);
                }
            }
            if store.manifest.is_some() {
                prop_assert!(replicas[0].model.starts_with(&store.read_all()));
            }
        }
        Leader::new(epoch + 1).run_until_idle(&replicas[0], &mut store);
        prop_assert!(store.read_all().starts_with(&sealed_batches(&replicas[0])));
        let referenced: Vec<_> = store.manifest().segments().iter().map(RemoteSegment::name).collect();
        prop_assert!(store.objects.keys().eq(&referenced));
    }
}

#[test]
fn unclean_leader_replaces_the_remote_records_that_are_not_in_its_history() {
    let (mut old, mut new) = (Fixture::new(small_config()), Fixture::new(small_config()));
    append(&mut old, 0, 20);
    let mut store = uploaded(&old);
    append(&mut new, 0, 7);
    append(&mut new, 1, 20);
    Leader::new(1).run_until_idle(&new, &mut store);
    assert_eq!(store.read_all(), sealed_batches(&new));
    assert_eq!(store.objects.len(), store.manifest().segments().len());
    assert_eq!(store.manifest().epochs().epoch_for_offset(7), Some(1));
}

/// KAFKA-20732.
#[test]
fn upload_waits_for_the_first_copy_lag_and_never_beyond_the_local_retention() {
    use crate::config::{Entries, Layers};
    let mut fixture = Fixture::new(small_config());
    append(&mut fixture, 0, 20);
    fixture.now.0 += 1000;
    let sealed = fixture.log.segments().count() - 1;
    let later: u64 = fixture.log.segments().skip(1).map(|it| it.size()).sum();
    let only_first = alloc::format!("remote.copy.lag.ms=-1 remote.copy.lag.bytes={later}");
    for (keys, uploads) in [
        ("", sealed),
        ("remote.copy.lag.ms=1000", sealed),
        ("remote.copy.lag.ms=1001", 0),
        ("remote.copy.lag.ms=-1", 0),
        ("remote.copy.lag.ms=-1 local.retention.ms=1000", sealed),
        ("remote.copy.lag.ms=5000 retention.ms=1000", sealed),
        ("remote.copy.lag.ms=1001 remote.copy.lag.bytes=0", sealed),
        (&only_first, 1),
    ] {
        let pairs = keys.split(' ').filter_map(|it| it.split_once('='));
        let pairs = pairs.chain([("remote.storage.enable", "true")]);
        let (topic, none) = (
            pairs.map(|(k, v)| (k.into(), v.into())).collect(),
            &Entries::new(),
        );
        let layers = Layers {
            broker: none,
            cluster: none,
            file: none,
        };
        let (mut leader, mut store) = (Leader::new(0), Store::default());
        leader.config = crate::log::remote::RemoteConfig::of(&layers, &topic, true);
        leader.run_until_idle(&fixture, &mut store);
        assert_eq!(store.manifest().segments().len(), uploads, "{keys}");
    }
}

#[test]
fn size_retention_counts_a_segment_in_both_tiers_once() {
    let mut fixture = filled(6);
    let mut store = uploaded(&fixture);
    let (size, first) = (fixture.log.size(), store.manifest().segments()[0]);
    for (epoch, kept, log_start) in [
        (1, size - first.size() + 1, 0),
        (2, size - first.size(), first.offsets().end),
    ] {
        fixture.log.set_config(LogConfig {
            retention_bytes: Some(kept),
            ..small_config()
        });
        Leader::new(epoch).run_until_idle(&fixture, &mut store);
        assert_eq!(store.manifest().log_start(), log_start);
        assert_eq!(store.objects.contains_key(&first.name()), log_start == 0);
    }
}

#[test]
fn size_retention_does_not_count_the_truncated_part_of_an_object() {
    for shared in 5..15 {
        let (mut old, mut new) = (Fixture::new(small_config()), Fixture::new(small_config()));
        append(&mut old, 0, 20);
        let mut store = uploaded(&old);
        append(&mut new, 0, shared);
        append(&mut new, 1, 20);
        let rest = new.log.size() - store.manifest().segments()[0].size();
        new.log.set_config(LogConfig {
            retention_bytes: Some(rest + 1),
            ..small_config()
        });
        Leader::new(1).run_until_idle(&new, &mut store);
        assert_eq!(store.manifest().log_start(), 0, "{shared}");
    }
}

/// KAFKA-20609.
#[test]
fn local_segment_with_future_timestamps_expires_once_it_is_uploaded() {
    let mut fixture = Fixture::new(small_config());
    for _ in 0..7 {
        let batch = TestBatch {
            timestamp: i64::MAX / 2,
            filler: 150,
            ..TestBatch::default()
        };
        fixture.append(batch, 0, Origin::Client).unwrap();
        fixture.write();
    }
    let (later, second) = (
        Timestamp(fixture.now.0 + 2000),
        fixture.log.segments().nth(1).unwrap().base_offset(),
    );
    for (uploaded_end, log_start) in [(second - 1, 0), (second, second)] {
        let local = LocalRetention {
            time: Some(Duration::from_secs(1)),
            bytes: None,
            uploaded_end,
        };
        fixture
            .log
            .retain_locally(later, 7, Some(local), &mut Vec::new());
        assert_eq!(fixture.log.log_start(), log_start);
    }
}

/// KAFKA-15388.
#[test]
fn fetch_in_a_gap_that_ends_a_segment_continues_with_the_next() {
    let mut fixture = filled(3);
    // Compaction has removed the last batch of the first segment.
    let second = fixture.log.segments().nth(1).unwrap().base_offset();
    let removed = fixture.model.remove(second as usize - 1);
    let file = fixture.disk.bytes_mut("00000000000000000000.log");
    file.truncate(file.len() - removed.len());
    fixture.log.segments[0].size -= removed.len() as u64;
    let mut store = uploaded(&fixture);
    assert_eq!(store.read_all(), sealed_batches(&fixture));
}

/// KAFKA-15511.
#[test]
fn any_damaged_byte_of_an_object_is_detected_and_loaded_again() {
    let fixture = filled(2);
    let mut store = uploaded(&fixture);
    let manifest = Arc::new(store.manifest());
    let segment = manifest.segments()[0];
    let intact = store.objects[&segment.name()].clone();
    for position in 0..segment.snapshot_range().start as usize {
        let mut damaged = intact.to_vec();
        damaged[position] ^= 1;
        store.objects.insert(segment.name(), damaged.into());
        let (mut cache, now) = (RemoteCache::new(1 << 20), Instant::default());
        let failed = segment
            .offsets()
            .find(|offset| store.fetch(&mut cache, now, &manifest, *offset).is_err());
        store.objects.insert(segment.name(), intact.clone());
        let (offset, later) = (failed.unwrap(), now.after(Duration::from_secs(1)));
        assert_eq!(
            store.fetch(&mut cache, later, &manifest, offset).as_ref(),
            Ok(&fixture.model[offset as usize])
        );
    }
}

#[test]
fn damaged_or_truncated_manifest_is_rejected() {
    let intact = uploaded(&filled(3)).manifest.unwrap();
    for position in 0..intact.len() {
        let mut damaged = intact.to_vec();
        damaged[position] ^= 0x10;
        assert!(Manifest::decode(&damaged.into()).is_err());
        assert!(Manifest::decode(&intact.slice(..position)).is_err());
    }
}

#[test]
fn cache_stays_within_its_capacity_during_a_sequential_read() {
    let fixture = filled(40);
    let mut store = uploaded(&fixture);
    let (manifest, capacity) = (Arc::new(store.manifest()), 400 << 10);
    let (mut cache, mut now) = (RemoteCache::new(capacity), Instant::default());
    cache.set_loads_max(10);
    for offset in 0..manifest.end() {
        now = now.after(Duration::from_secs(1));
        store.fetch(&mut cache, now, &manifest, offset).unwrap();
        assert!(cache.size() <= capacity);
    }
}

#[test]
fn fetch_does_not_wait_for_the_space_of_a_read_ahead() {
    let mut store = uploaded(&filled(4));
    let (manifest, now) = (Arc::new(store.manifest()), Instant::default());
    let elsewhere = manifest.segments()[2].offsets().start;
    for last in manifest.segments()[0].offsets() {
        // The least space for two segments' indexes and a chunk of each.
        let mut cache = RemoteCache::new(4 * crate::limits::REMOTE_CACHE_ENTRY_BYTES_MIN);
        cache.set_loads_max(10);
        for offset in (0..=last).chain([elsewhere]) {
            store.fetch(&mut cache, now, &manifest, offset).unwrap();
        }
    }
}

#[test]
fn fetch_costs_two_requests_and_a_segment_under_256_bytes_however_many_there_are() {
    let mut store = uploaded(&filled(2));
    let first = store.manifest().segments()[0];
    for count in [10, 100_000] {
        let manifest = Arc::new(store.manifest().repeated(count));
        let before = store.reads;
        store
            .fetch(
                &mut RemoteCache::new(1 << 20),
                Instant::default(),
                &manifest,
                1,
            )
            .unwrap();
        assert_eq!(store.reads - before, 2);
        assert_eq!(manifest.position_of(manifest.end() - 1), count - 1);
        // During a commit, a leader holds two manifests and the encoded one.
        let bytes = 2 * size_of_val(&first) + manifest.encode().len() / count;
        assert!(bytes <= 256, "{bytes}");
    }
}

#[test]
fn cache_that_is_smaller_than_a_chunk_serves_one_segment_after_another() {
    let mut store = uploaded(&filled(4));
    let (manifest, mut cache) = (Arc::new(store.manifest()), RemoteCache::new(1));
    for segment in manifest.segments() {
        store
            .fetch(
                &mut cache,
                Instant::default(),
                &manifest,
                segment.offsets().start,
            )
            .unwrap();
    }
}

/// The objects of format version 1, for the log `filled(2)`.
#[test]
fn objects_of_format_version_1_are_read_whole() {
    let manifest = Bytes::from_static(include_bytes!("remote-1/manifest"));
    let name = Manifest::decode(&manifest).unwrap().segments()[0].name();
    let objects = [(name, Bytes::from_static(include_bytes!("remote-1/segment")))].into();
    let mut store = Store {
        manifest: Some(manifest),
        objects,
        reads: 0,
    };
    assert_eq!(store.read_all(), sealed_batches(&filled(2)));
}
