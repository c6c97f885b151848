//! Copied clusters, wrong stores and restored manifests, with the ledger of a real image.

mod copies;
mod elections;
mod restores;

use alloc::boxed::Box;

use ottla_wire::metadata::{MetadataRecord, RemoveTopicRecord};

use super::*;
use crate::{
    controller::Request,
    log::remote::{
        CompareStep, Comparison, Found, Likeness, Overlap, RemoteConfig, Replay, Stop,
        changes::{self, Change},
        claim::{self, Access, Intent, Obstacle, Owner, Step, Terms},
        deleted::{self, DeletedTopics, Outcome},
        ledger::Ledger,
    },
    metadata::{
        MetadataDelta, MetadataImage, PartitionImage, tiering::tests::image_with_tiered_topic,
    },
    random::SplitMix,
};

const URL: &str = "s3://bucket";
const KEY: PartitionKey = (Uuid::from_parts(1, 1), 0);

#[derive(Clone, Default)]
struct Bucket {
    owner: Option<Owner>,
    store: Store,
}

#[derive(Clone)]
struct Cluster {
    image: MetadataImage,
    url: &'static str,
    random: SplitMix,
    epoch: i32,
    period: Option<i64>,
    consent: LossConsent,
}

impl Cluster {
    fn new(seed: u64) -> Self {
        let mut this = Self {
            image: image_with_tiered_topic(&[]),
            url: URL,
            random: SplitMix(seed),
            epoch: 0,
            period: None,
            consent: LossConsent::default(),
        };
        this.apply(&PartitionImage::held_by(&[1]).to_record(KEY.0, 0, 0).into());
        this.submit(Change::Disk(1, Uuid::ZERO, 1));
        this
    }

    fn apply(&mut self, record: &MetadataRecord) {
        self.image
            .replay(record, &mut MetadataDelta::default())
            .unwrap();
    }

    fn submit(&mut self, change: Change) -> bool {
        let fields = [changes::field(core::slice::from_ref(&change))];
        for record in Ledger::of(&self.image).decide(&fields, 1).unwrap() {
            self.apply(&record);
        }
        Ledger::of(&self.image).outcome(&change) == Some(true)
    }

    fn take_over(&mut self, terms: Terms) {
        self.apply(&Ledger::of(&self.image).request_take_over(terms));
    }

    fn claim_step(&mut self, owner: &mut Option<Owner>, intent: Intent) -> Option<Access> {
        match claim::decide(
            Ledger::of(&self.image),
            self.url,
            *owner,
            intent,
            self.random.next_u64(),
        ) {
            Step::Done(access) => return Some(access),
            Step::Record(claim) => assert!(self.submit(Change::Claim(claim))),
            Step::Write(new) => *owner = Some(Owner::decode(&new.encode())),
        }
        None
    }

    fn access(&mut self, owner: &mut Option<Owner>) -> Access {
        (0..5)
            .find_map(|_| self.claim_step(owner, Intent::Write))
            .unwrap()
    }

    fn local_log<'a>(&self, fixture: &'a Fixture) -> LocalLog<'a> {
        LocalLog {
            log: &fixture.log,
            mode: RemoteMode::Copying,
            copy_lag: Default::default(),
            period: self.period,
            consent: self.consent,
            high_watermark: fixture.log.log_end(),
            stable_end: fixture.log.log_end(),
            delete_before: 0,
        }
    }

    /// Runs a new leader for some days. Returns `Wait`, `Stop` or `Advance`.
    fn lead(&mut self, fixture: &Fixture, bucket: &mut Bucket, days: u64) -> Action {
        let mut manager =
            RemoteLogManager::new(self.epoch, self.random.next_u64(), Duration::from_secs(1));
        let local = self.local_log(fixture);
        let mut day = 0;
        loop {
            let monotonic = Instant::default().after(Duration::from_hours(24 * day));
            match manager.next_action(
                Now {
                    monotonic,
                    wall: fixture.now,
                },
                &local,
            ) {
                Action::Wait if day < days => day += 1,
                Action::RaiseEpoch(to) => {
                    self.elect(to);
                    return self.lead(fixture, bucket, days);
                }
                last @ (Action::Wait | Action::Stop(..) | Action::Advance(..)) => return last,
                action => manager.step(monotonic, self.perform(action, fixture, bucket)),
            }
        }
    }

    /// What a new leader learns about the end of the remote log.
    fn stored_end(&mut self, fixture: &Fixture, bucket: &mut Bucket) -> Option<i64> {
        let mut manager = RemoteLogManager::new(self.epoch, 0, Duration::from_secs(1));
        loop {
            match manager.next_action(Now::default(), &self.local_log(fixture)) {
                Action::Stop(..) | Action::Record(_) => return manager.take_stored_end(),
                action => manager.step(Instant(0), self.perform(action, fixture, bucket)),
            }
        }
    }

    fn is_restored(&self) -> bool {
        let mut config = RemoteConfig {
            mode: RemoteMode::Copying,
            ..Default::default()
        };
        Ledger::of(&self.image).configure(KEY, &mut config);
        config.is_restored
    }

    fn elect(&mut self, epoch: i32) {
        self.submit(Change::RaiseEpoch(KEY, self.epoch, epoch));
        self.epoch = epoch;
    }

    fn perform(&mut self, action: Action, fixture: &Fixture, bucket: &mut Bucket) -> Input {
        let (access, store) = (self.access(&mut bucket.owner), &mut bucket.store);
        match action {
            Action::Load => Input::Found(Box::new(Found {
                access,
                manifest: store.manifest.is_some().then(|| store.manifest()),
                entry: Ledger::of(&self.image).entry(KEY),
            })),
            Action::Record(entry) => {
                assert!(self.submit(Change::Entry(KEY, access.claim().unwrap(), entry)));
                Input::Recorded
            }
            Action::Commit(manifest) => {
                store.manifest = Some(manifest.encode());
                Input::Committed
            }
            Action::Upload(all) => {
                Input::Uploaded(all.iter().map(|it| store.upload(fixture, it)).collect())
            }
            Action::Delete(names) => {
                store.objects.retain(|name, _| !names.contains(name));
                Input::Deleted
            }
            Action::Inspect(mut it) => {
                assert!(!it.supply(store.objects[&it.name()].clone()));
                Input::Inspected(it.finish(fixture.now))
            }
            Action::Compare(it) => Input::Compared(it.clone(), compare(&it, fixture, store)),
            Action::Survey(manifest, offset) => {
                let mut survey = Replay::survey(&manifest, offset, fixture.now);
                producers::run(store, &mut survey).unwrap();
                Input::Surveyed(survey.skipped())
            }
            _ => Input::Listed(store.objects.keys().cloned().collect()),
        }
    }
}

fn compare(overlap: &Overlap, fixture: &Fixture, store: &Store) -> Likeness {
    let (mut comparison, mut read) = (Comparison::new(overlap), None);
    let object = store.objects.get(&overlap.name());
    loop {
        read = Some(match comparison.step(read) {
            CompareStep::ReadLocal(request) => fixture.disk.read(&request),
            CompareStep::ReadRemote(at) => object
                .map(|it| it.slice(at.start as usize..at.end as usize))
                .unwrap_or_default(),
            CompareStep::Done(likeness) => return likeness,
        });
    }
}

fn log_of(count: usize) -> Fixture {
    let mut fixture = Fixture::new(small_config());
    append(&mut fixture, 0, count);
    fixture
}

/// Uploads the sealed segments, and moves the local log start offset to their end.
fn offload(cluster: &mut Cluster, fixture: &mut Fixture, bucket: &mut Bucket) {
    assert_eq!(cluster.lead(fixture, bucket, 10), Action::Wait);
    let end = bucket.store.manifest().end();
    fixture
        .log
        .advance_log_start(end, end, &mut Vec::new())
        .unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Two copies of a cluster and an unrelated one interleave their steps at two stores.
    #[test]
    fn store_has_one_owner_after_a_renewal_and_a_cluster_one_store(
        steps in prop::collection::vec((0..3_usize, 0..2_usize, 0..8_u8), 0..40),
    ) {
        let (mut first, mut bucket) = (Cluster::new(1), Bucket::default());
        first.lead(&log_of(1), &mut bucket, 0);
        let copy = Cluster { random: SplitMix(2), ..first.clone() };
        first.claim_step(&mut bucket.owner, Intent::Renew);
        first.access(&mut bucket.owner);
        let (mut clusters, mut owners) = ([first, copy, Cluster::new(3)], [bucket.owner, None]);
        for (cluster, store, choice) in steps {
            match choice {
                0 => clusters[cluster].take_over(Terms::Plain),
                1 | 2 => drop(clusters[cluster].claim_step(&mut owners[store], Intent::Renew)),
                _ => drop(clusters[cluster].claim_step(&mut owners[store], Intent::Write)),
            }
            let owns = |it: &Cluster, owner| {
                let step = claim::decide(Ledger::of(&it.image), URL, owner, Intent::Read, 0);
                matches!(step, Step::Done(Access::Owned(_)))
            };
            prop_assert!(clusters.iter().filter(|it| owns(it, owners[store])).count() <= 1);
            prop_assert!(!owners.iter().all(|it| owns(&clusters[cluster], *it)));
        }
    }

    /// The operator requests take-overs, and continues with a copy of the files at any moment.
    #[test]
    fn copy_changes_the_store_only_after_a_take_over_that_was_requested_from_it(
        steps in prop::collection::vec(0..6_u8, 0..60),
        is_related: bool,
    ) {
        let (mut cluster, mut owner) = (Cluster::new(1), None);
        cluster.access(&mut owner);
        if !is_related {
            cluster = Cluster::new(2);
        }
        let mut may_own = is_related;
        for (identity, step) in (2..).zip(steps) {
            match step {
                0 => {
                    cluster.take_over(Terms::AcceptLoss);
                    may_own = true;
                }
                1 => {
                    let early = claim::decide(Ledger::of(&cluster.image), URL, owner, Intent::Renew, 7);
                    cluster.submit(Change::Disk(1, Uuid::ZERO, identity));
                    if let Step::Record(claim) = early {
                        prop_assert!(!cluster.submit(Change::Claim(claim)));
                    }
                    may_own = false;
                }
                _ => drop(cluster.claim_step(&mut owner, Intent::Renew)),
            }
            let mut later = owner;
            prop_assert_eq!(cluster.clone().access(&mut later).claim().is_some(), may_own);
            prop_assert!(may_own || later == owner);
        }
    }

    /// A round starts every five request timeouts. Each bit of its faults fails one action.
    #[test]
    fn deleted_topic_is_swept_only_by_the_owner_and_forgotten_only_after_a_quiet_period(
        rounds in prop::collection::vec((0..8_u8, prop_oneof![Just(0), 0..8_u8]), 0..40),
        deleted_at in 0..4_u32,
    ) {
        let (mut cluster, mut bucket) = (Cluster::new(1), Bucket::default());
        cluster.lead(&log_of(1), &mut bucket, 0);
        let (owned, timeout) = (cluster.access(&mut bucket.owner), Duration::from_secs(1));
        let mut sweep = DeletedTopics::new(Instant(0), timeout);
        let (mut objects, mut uploaded_at) = (Vec::from([String::from("0/manifest")]), 0);
        let mut has_directory = true;
        for (round, (event, mut faults)) in (0..).zip(rounds.into_iter().chain([(7, 0); 12])) {
            let now = Instant(0).after(timeout * 5 * round);
            if sweep.begin_round(now, Ledger::of(&cluster.image)).is_none() {
                break;
            }
            if round == deleted_at {
                cluster.apply(&RemoveTopicRecord { topic_id: KEY.0, ..Default::default() }.into());
            }
            if event == 0 {
                objects.push("0/late".into());
                (uploaded_at, has_directory) = (round, true);
            }
            let access = if event == 1 { Access::Refused(Stop::OtherCopy) } else { owned };
            let first = sweep.on_checked(now, access, Ledger::of(&cluster.image), timeout);
            let mut next = first.unwrap_or_default();
            while let Some((topic, action)) = next {
                prop_assert!(topic == KEY.0 && round > deleted_at && access == owned);
                let mut outcome = Outcome::Done;
                match action {
                    _ if faults & 1 == 1 => outcome = Outcome::Failed,
                    deleted::Action::List => outcome = Outcome::Listed(objects.clone()),
                    deleted::Action::Delete(names) => objects.retain(|it| !names.contains(it)),
                    deleted::Action::RemoveDirectory => has_directory = !objects.is_empty(),
                    deleted::Action::Forget => {
                        prop_assert!(!has_directory && round > uploaded_at + 4);
                        prop_assert!(cluster.submit(Change::Forget(topic)));
                    }
                }
                (next, faults) = (sweep.step(now, outcome), faults >> 1);
            }
        }
        prop_assert!(objects.is_empty() && !Ledger::of(&cluster.image).has_logs());
    }

    #[test]
    fn restored_manifests_and_wrong_stores_lose_no_record(
        steps in prop::collection::vec((1..9_usize, 0..4_u8, any::<prop::sample::Index>()), 1..10),
    ) {
        let (mut cluster, mut fixture, mut bucket) = (Cluster::new(1), log_of(1), Bucket::default());
        let mut backups = Vec::from([None]);
        offload(&mut cluster, &mut fixture, &mut bucket);
        for (count, mistake, backup) in steps {
            cluster.elect(cluster.epoch + 1);
            append(&mut fixture, cluster.epoch, count);
            backups.push(bucket.store.manifest.clone());
            match mistake {
                0 => prop_assert_eq!(cluster.lead(&fixture, &mut Bucket::default(), 0), Action::Stop(Stop::WrongStore, None)),
                1 | 2 => bucket.store.manifest.clone_from(backup.get(&backups)),
                _ => {}
            }
            offload(&mut cluster, &mut fixture, &mut bucket);
            let (batches, manifest) = (bucket.store.read_all(), bucket.store.manifest());
            prop_assert_eq!(&batches, &sealed_batches(&fixture));
            for it in batches.iter().map(|it| header(it)) {
                prop_assert_eq!(manifest.epochs().epoch_for_offset(it.base_offset), Some(it.partition_leader_epoch));
            }
        }
    }
}

#[test]
fn copied_files_stop_a_cluster_until_a_controller_has_its_original_ones() {
    let (mut cluster, mut owner) = (Cluster::new(1), None);
    let owned = cluster.access(&mut owner);
    for (node, identity, is_copy) in [
        (2, 1, false),
        (3, 1, false),
        (3, 2, false),
        (1, 2, true),
        (3, 3, true),
        (3, 3, true),
        (2, 1, false),
        (1, 2, false),
    ] {
        cluster.submit(Change::Disk(node, Uuid::ZERO, identity));
        let expected = if is_copy {
            Access::Refused(Stop::CopiedCluster)
        } else {
            owned
        };
        assert_eq!(cluster.access(&mut owner), expected, "{node} {identity}");
    }
    assert_eq!(
        Cluster::new(2).access(&mut owner),
        Access::Refused(Stop::OtherCluster)
    );
    cluster.submit(Change::Disk(1, Uuid::ZERO, 3));
    assert!(
        cluster
            .access(&mut owner.map(Owner::released))
            .claim()
            .is_some()
    );
}

#[test]
fn copy_leaves_an_empty_store_to_the_original_that_is_claiming_it() {
    for is_take_over in [false, true] {
        let mut cluster = Cluster::new(1);
        match is_take_over {
            true => cluster.take_over(Terms::Plain),
            false => assert_eq!(cluster.claim_step(&mut None, Intent::Write), None),
        }
        cluster.submit(Change::Disk(1, Uuid::ZERO, 2));
        assert_eq!(
            cluster.access(&mut None),
            Access::Refused(Stop::CopiedCluster)
        );
        cluster.take_over(Terms::Plain);
        assert!(cluster.access(&mut None).claim().is_some());
    }
}

#[test]
fn controller_records_a_change_only_if_it_knows_that_its_files_are_the_original_ones() {
    for (identity, expected) in [(Some(1), 1), (Some(2), 0), (None, 0)] {
        let mut cluster = Cluster::new(1);
        cluster.access(&mut None);
        let mut fields = [changes::field(&[Change::RaiseEpoch(KEY, 0, 1)])];
        let disk = identity.map(|it| Change::Disk(1, Uuid::ZERO, it));
        changes::guard(&mut fields, disk.as_ref());
        for record in Ledger::of(&cluster.image).decide(&fields, 1).unwrap() {
            cluster.apply(&record);
        }
        let partition = cluster.image.partition_by_id(KEY.0, 0).unwrap();
        assert_eq!(partition.leader_epoch, expected);
    }
}

#[test]
fn copy_is_marked_before_a_registration_and_before_a_request_for_a_take_over() {
    for mut request in [
        Request::TakeIn(Box::default()),
        Request::AlterConfigs(Default::default()),
        Request::IncrementalAlterConfigs(Default::default()),
    ] {
        let mut cluster = Cluster::new(1);
        cluster.access(&mut None);
        let [original, copy] = [1, 2].map(|it| Change::Disk(1, Uuid::ZERO, it));
        let ledger = Ledger::of(&cluster.image);
        assert!(request.guard(ledger, Some(&original)).is_none());
        let Some(Request::AlterPartition { request: first, .. }) =
            request.guard(ledger, Some(&copy))
        else {
            panic!("{request:?}");
        };
        for record in ledger.decide(&first.unknown_tagged_fields, 1).unwrap() {
            cluster.apply(&record);
        }
        let ledger = Ledger::of(&cluster.image);
        assert!(ledger.is_copied() && request.guard(ledger, Some(&copy)).is_none());
    }
}

#[test]
fn token_is_written_only_from_reported_files_and_recorded_only_for_an_unchanged_claim() {
    let (mut cluster, mut owner) = (Cluster::new(1), None);
    let held = cluster.access(&mut owner).claim().unwrap();
    let announce = claim::decide(Ledger::of(&cluster.image), URL, owner, Intent::Renew, 7);
    assert_eq!(
        announce.obstacle(Ledger::of(&cluster.image), held, None),
        None
    );
    cluster.claim_step(&mut owner, Intent::Renew);
    let ledger = Ledger::of(&cluster.image);
    assert_eq!(
        announce.obstacle(ledger, held, None),
        Some(Obstacle::ClaimChanged)
    );
    let write = claim::decide(ledger, URL, owner, Intent::Read, 7);
    let [original, copy] = [1, 2].map(|it| Change::Disk(1, Uuid::ZERO, it));
    assert_eq!(write.obstacle(ledger, held, Some(&original)), None);
    assert_eq!(
        write.obstacle(ledger, held, Some(&copy)),
        Some(Obstacle::Unreported(&copy))
    );
}

#[test]
fn take_over_of_a_copy_continues_under_another_controller() {
    let (mut cluster, mut owner) = (Cluster::new(1), None);
    cluster.access(&mut owner);
    for (node, identity) in [(2, 1), (1, 2), (2, 2)] {
        cluster.submit(Change::Disk(node, Uuid::ZERO, identity));
    }
    cluster.take_over(Terms::Plain);
    let report = Change::Disk(2, Uuid::ZERO, 2);
    let fields = [changes::field(core::slice::from_ref(&report))];
    assert_eq!(
        Ledger::of(&cluster.image).decide(&fields, 2),
        Some([].into())
    );
    assert!(cluster.access(&mut owner).claim().is_some());
    assert_eq!(Ledger::of(&cluster.image).outcome(&report), Some(true));
}

#[test]
fn restored_cluster_adopts_later_records_or_keeps_them_for_a_week_after_a_take_over() {
    let (mut original, mut bucket) = (Cluster::new(1), Bucket::default());
    original.lead(&log_of(7), &mut bucket, 0);
    let (mut restored, mut later, mut own) = (original.clone(), log_of(7), log_of(7));
    restored.random = SplitMix(2);
    original.elect(1);
    restored.elect(1);
    append(&mut later, 1, 20);
    original.lead(&later, &mut bucket, 0);
    let (objects, end) = (bucket.store.objects.clone(), bucket.store.manifest().end());
    let is_kept = |it: &Bucket| {
        objects
            .keys()
            .all(|name| it.store.objects.contains_key(name))
    };
    assert!(matches!(
        restored.lead(&own, &mut bucket, 10),
        Action::Stop(Stop::OtherCopy, Some(_))
    ));
    restored.take_over(Terms::Plain);
    assert_eq!(
        restored.clone().lead(&own, &mut bucket.clone(), 0),
        Action::Advance(7, end)
    );

    let mut disabled = Cluster {
        period: Some(1),
        ..restored.clone()
    };
    assert!(matches!(
        disabled.lead(&own, &mut bucket.clone(), 0),
        Action::Stop(Stop::Disabled, _)
    ));

    // The same offsets and epoch, but other records.
    own.now.0 += 1;
    append(&mut own, 1, 9);
    assert!(matches!(
        restored.lead(&own, &mut bucket, 10),
        Action::Stop(Stop::Diverged(7), Some(_))
    ));
    assert_eq!(bucket.store.manifest().end(), end);
    let (mut keeping, mut kept) = (restored.clone(), bucket.clone());
    keeping.take_over(Terms::KeepStore);
    assert_eq!(keeping.lead(&own, &mut kept, 0), Action::Advance(16, end));
    let mut successor = log_of(5);
    append(&mut successor, 1, 3);
    keeping.elect(keeping.epoch + 1);
    assert_eq!(
        keeping.lead(&successor, &mut kept, 0),
        Action::Advance(8, end)
    );
    assert_eq!(kept.store.read_all(), sealed_batches(&later));
    restored.take_over(Terms::AcceptLoss);
    assert_eq!(restored.lead(&own, &mut bucket, 6), Action::Wait);
    assert_eq!(bucket.store.read_all(), sealed_batches(&own));
    assert!(is_kept(&bucket));
    assert!(matches!(
        original.lead(&later, &mut bucket, 10),
        Action::Stop(Stop::OtherCopy, _)
    ));
    offload(&mut restored, &mut own, &mut bucket);
    assert!(!is_kept(&bucket));
}

#[test]
fn lost_object_stops_the_rebuilding_of_a_manifest_until_the_loss_is_accepted() {
    let (mut cluster, mut fixture, mut bucket) = (Cluster::new(1), log_of(20), Bucket::default());
    offload(&mut cluster, &mut fixture, &mut bucket);
    let lost = bucket.store.manifest().segments()[1];
    let object = bucket.store.objects[&lost.name()].clone();
    bucket
        .store
        .objects
        .insert(lost.name(), object.slice(..lost.size() as usize));
    bucket.store.manifest = None;
    cluster.take_over(Terms::Plain);
    let missing = Stop::Missing(lost.offsets().start, lost.offsets().end);
    assert!(
        matches!(cluster.lead(&fixture, &mut bucket, 0), Action::Stop(stop, Some(_)) if stop == missing)
    );
    cluster.take_over(Terms::AcceptLoss);
    offload(&mut cluster, &mut fixture, &mut bucket);
    assert!(bucket.store.manifest().gaps(0).eq([lost.offsets()]));
    assert!(bucket.store.objects.insert(lost.name(), object).is_some());
    offload(&mut cluster, &mut fixture, &mut bucket);
    assert_eq!(bucket.store.read_all(), sealed_batches(&fixture));
}

#[test]
fn records_of_an_earlier_period_do_not_return_even_from_a_backup_of_the_store() {
    let (mut cluster, mut fixture, mut bucket) = (Cluster::new(1), log_of(20), Bucket::default());
    offload(&mut cluster, &mut fixture, &mut bucket);
    cluster.period = Some(1);
    for mut bucket in [bucket.clone(), bucket] {
        assert_eq!(cluster.lead(&fixture, &mut bucket, 0), Action::Wait);
        assert_eq!(bucket.store.manifest().log_start(), fixture.log.log_start());
        assert!(bucket.store.objects.is_empty());
    }
}

#[test]
fn store_without_a_ledger_is_continued_with_or_without_its_manifest() {
    let mut fixture = log_of(20);
    let store = uploaded(&fixture);
    let end = store.manifest().end();
    fixture
        .log
        .advance_log_start(end, end, &mut Vec::new())
        .unwrap();
    assert_eq!(
        Cluster::new(1).lead(&fixture, &mut Bucket::default(), 0),
        Action::Stop(Stop::Missing(0, end), None)
    );
    for manifest in [store.manifest.clone(), None] {
        let mut bucket = Bucket {
            owner: None,
            store: Store {
                manifest,
                ..store.clone()
            },
        };
        offload(&mut Cluster::new(1), &mut fixture, &mut bucket);
        assert_eq!(
            bucket.store.manifest().segments(),
            store.manifest().segments()
        );
    }
}

#[test]
fn deposed_leader_stops_at_a_later_manifest() {
    let (mut cluster, fixture, mut bucket) = (Cluster::new(1), log_of(7), Bucket::default());
    cluster.elect(1);
    cluster.lead(&fixture, &mut bucket, 0);
    cluster.epoch = 0;
    assert!(matches!(
        cluster.lead(&fixture, &mut bucket, 0),
        Action::Stop(Stop::OtherCopy, _)
    ));
}

#[test]
fn copy_of_a_cluster_without_a_ledger_uploads_but_deletes_nothing_before_a_take_over() {
    let (mut cluster, mut fixture) = (Cluster::new(1), log_of(20));
    let mut bucket = Bucket {
        owner: None,
        store: uploaded(&fixture),
    };
    let unclaimed = Found {
        access: Access::Inherited,
        manifest: Some(bucket.store.manifest()),
        entry: Default::default(),
    };
    let mut manager = RemoteLogManager::new(0, 1, Duration::from_secs(1));
    manager.step(Instant(0), Input::Found(Box::new(unclaimed)));
    let list = manager.next_action(Now::default(), &cluster.local_log(&fixture));
    assert_eq!(list, Action::List);
    manager.step(
        Instant(0),
        Input::Listed(bucket.store.objects.keys().cloned().collect()),
    );
    let idle = manager.next_action(Now::default(), &cluster.local_log(&fixture));
    assert!(matches!(idle, Action::Stop(Stop::CopiedCluster, Some(_))));
    let Step::Record(first) =
        claim::decide(Ledger::of(&cluster.image), URL, None, Intent::Write, 7)
    else {
        panic!("an ownerless store is claimed");
    };
    assert!(first.is_first() && cluster.submit(Change::Claim(first.provisional())));
    append(&mut fixture, 0, 9);
    offload(&mut cluster, &mut fixture, &mut bucket);
    let mut disabled = Cluster {
        period: Some(1),
        ..cluster.clone()
    };
    let is_stopped = |action| matches!(action, Action::Stop(Stop::CopiedCluster, _));
    assert!(is_stopped(disabled.lead(&fixture, &mut bucket, 10)));
    let mut config = fixture.log.config().clone();
    config.retention_bytes = Some(0);
    fixture.log.set_config(config);
    assert!(is_stopped(cluster.lead(&fixture, &mut bucket, 10)));
    assert_eq!(bucket.store.read_all(), sealed_batches(&fixture));

    let day = Duration::from_hours(24);
    let first_day = |cluster: &Cluster| {
        let (mut cluster, mut topics) = (cluster.clone(), DeletedTopics::default());
        cluster.apply(
            &RemoveTopicRecord {
                topic_id: KEY.0,
                ..Default::default()
            }
            .into(),
        );
        (0..10).find(|it| {
            topics.due(
                Instant(0).after(day * *it),
                Ledger::of(&cluster.image),
                day * 7,
            ) == [KEY.0]
        })
    };
    assert_eq!(first_day(&cluster), None);
    cluster.take_over(Terms::Plain);
    assert_eq!(first_day(&cluster), None);
    cluster.access(&mut bucket.owner);
    assert_eq!(first_day(&cluster), Some(7));
    assert_eq!(cluster.lead(&fixture, &mut bucket, 0), Action::Wait);
    assert_eq!(first_day(&cluster), Some(0));
    assert!(bucket.store.objects.is_empty());
}

#[test]
fn local_retention_during_the_rebuilding_of_a_manifest_leaves_no_gap() {
    for (retention_at, loses_object) in (0..20).flat_map(|at| [(at, false), (at + 2, true)]) {
        let (mut cluster, mut fixture, mut bucket) =
            (Cluster::new(1), log_of(20), Bucket::default());
        cluster.lead(&fixture, &mut bucket, 0);
        let (batches, end) = (bucket.store.read_all(), bucket.store.manifest().end());
        if loses_object {
            let lost = bucket.store.manifest().segments()[1];
            bucket.store.objects.remove(&lost.name());
        }
        bucket.store.manifest = None;
        let mut deletable_end = end;
        let mut manager = RemoteLogManager::new(0, 1, Duration::from_secs(1));
        let now = Now {
            monotonic: Instant::default(),
            wall: fixture.now,
        };
        for step in 0.. {
            deletable_end = manager.manifest().map_or(deletable_end, |it| it.end());
            if step == retention_at {
                fixture
                    .log
                    .advance_log_start(deletable_end, end, &mut Vec::new())
                    .unwrap();
            }
            let action = manager.next_action(now, &cluster.local_log(&fixture));
            // With all objects present, even a retention that ignores this leaves no gap.
            if loses_object && manager.is_rebuilding() {
                deletable_end = 0;
            }
            match action {
                Action::Wait | Action::Stop(..) => break,
                action => manager.step(
                    now.monotonic,
                    cluster.perform(action, &fixture, &mut bucket),
                ),
            }
        }
        assert_eq!(bucket.store.read_all(), batches, "{retention_at}");
    }
}

#[test]
fn lost_object_of_a_lost_manifest_is_uploaded_again_from_the_disk() {
    let (mut cluster, fixture, mut bucket) = (Cluster::new(1), log_of(20), Bucket::default());
    cluster.lead(&fixture, &mut bucket, 0);
    let lost = bucket.store.manifest().segments()[1];
    bucket.store.objects.remove(&lost.name());
    bucket.store.manifest = None;
    assert_eq!(cluster.lead(&fixture, &mut bucket, 0), Action::Wait);
    assert_eq!(bucket.store.read_all(), sealed_batches(&fixture));
}
