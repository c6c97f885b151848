//! Quota precedence, and the rates that throttled clients reach.

use alloc::format;

use proptest::prelude::*;

use super::*;
use crate::{
    limits::QUOTA_METERS_MAX,
    metadata::{MetadataDelta, QuotaEntity, quota_record},
};

const WINDOW: Window = Window {
    samples: 11,
    sample: Duration::from_secs(1),
};

fn set(image: &mut MetadataImage, parts: &[(&str, &str)], kind: QuotaKind, value: Option<f64>) {
    let part = |&(kind, name): &(&str, &str)| (kind.into(), (name != "*").then(|| name.into()));
    let entity: QuotaEntity = parts.iter().map(part).collect();
    let record = quota_record(&entity, &kind.key().into(), value);
    image
        .replay(&record, &mut MetadataDelta::default())
        .unwrap();
}

fn limit(kind: QuotaKind, client_id: &str, per_second: f64) -> Limit {
    let key = (kind, Some("ann".into()), Some(client_id.into()));
    Limit { key, per_second }
}

#[test]
fn most_specific_of_the_eight_levels_applies_and_decides_who_shares_it() {
    let levels: [&[(&str, &str)]; 8] = [
        &[(USER, "ann"), (CLIENT_ID, "app")],
        &[(USER, "ann"), (CLIENT_ID, "*")],
        &[(USER, "ann")],
        &[(USER, "*"), (CLIENT_ID, "app")],
        &[(USER, "*"), (CLIENT_ID, "*")],
        &[(USER, "*")],
        &[(CLIENT_ID, "app")],
        &[(CLIENT_ID, "*")],
    ];
    let mut image = MetadataImage::new();
    for (at, level) in levels.iter().enumerate() {
        set(&mut image, level, QuotaKind::Fetch, Some(at as f64 + 1.0));
    }
    for (at, level) in levels.iter().enumerate() {
        let limits = ClientLimits::resolve(&image, &"ann".into(), &"app".into());
        let name = |kind, name: &str| level.iter().any(|it| it.0 == kind).then(|| name.into());
        let expected = Limit {
            key: (QuotaKind::Fetch, name(USER, "ann"), name(CLIENT_ID, "app")),
            per_second: at as f64 + 1.0,
        };
        assert_eq!(limits.get(QuotaKind::Fetch), Some(&expected));
        assert_eq!(limits.get(QuotaKind::Produce), None);
        set(&mut image, level, QuotaKind::Fetch, None);
    }
    assert_eq!(image, MetadataImage::new());
}

#[test]
fn throttle_time_is_the_excess_over_ten_seconds_of_quota() {
    let mut usage = Usage::new(WINDOW, WINDOW);
    let (now, limit) = (Instant(0), limit(QuotaKind::Produce, "app", 1000.0));
    assert_eq!(usage.record_bytes(now, &limit, 9000), Duration::ZERO);
    assert_eq!(usage.available_bytes(now, &limit), 1000);
    assert_eq!(usage.record_bytes(now, &limit, 3500).as_millis(), 2500);
    assert_eq!(usage.available_bytes(now, &limit), 0);
    let raised = Limit {
        per_second: 2000.0,
        ..limit
    };
    assert_eq!(usage.record_bytes(now, &raised, 1), Duration::ZERO);
}

#[test]
fn request_time_is_in_percent_and_its_throttle_time_is_capped() {
    let mut usage = Usage::new(WINDOW, WINDOW);
    let limit = limit(QuotaKind::Request, "app", 1.0);
    let mut record = |ms| usage.record_time(Instant(0), &limit, Duration::from_millis(ms));
    assert_eq!(
        [100, 5, 500].map(|ms| record(ms).as_millis()),
        [0, 500, 1000]
    );
}

#[test]
fn mutations_may_incur_a_debt_that_the_quota_repays() {
    let mut usage = Usage::new(WINDOW, WINDOW);
    let limit = limit(QuotaKind::Mutation, "app", 2.0);
    let mut record = |seconds, partitions| {
        let now = Instant(0).after(Duration::from_secs(seconds));
        usage.record_mutations(now, &limit, partitions).as_secs()
    };
    assert_eq!([record(0, 22.0), record(0, 100.0)], [0, 50]);
    assert_eq!([record(20, 0.0), record(20, -10.0)], [30, 25]);
    assert_eq!([record(1000, 22.0), record(1000, 2.0)], [0, 1]);
}

#[test]
fn address_has_its_own_connection_quota_in_any_spelling_or_the_default() {
    let mut image = MetadataImage::new();
    set(
        &mut image,
        &[(IP, "0:0:0:0:0:0:0:1")],
        QuotaKind::Connection,
        Some(1.0),
    );
    set(
        &mut image,
        &[(IP, "10.0.0.1")],
        QuotaKind::Connection,
        Some(2.0),
    );
    set(&mut image, &[(IP, "*")], QuotaKind::Connection, Some(3.0));
    let mut usage = Usage::new(WINDOW, WINDOW);
    for (address, burst) in [
        ("::1", 10),
        ("::ffff:10.0.0.1", 20),
        ("10.0.0.2", 30),
        ("::2", 30),
    ] {
        let limit = Limit::of_address(&image, address.parse().unwrap()).unwrap();
        let admitted = (0..99).filter(|_| usage.admit_connection(Instant(0), &limit).is_ok());
        assert_eq!(admitted.count(), burst, "{address}");
    }
}

#[test]
fn meters_are_bounded_and_idle_ones_are_dropped() {
    let mut usage = Usage::new(WINDOW, WINDOW);
    for id in 0..2 * QUOTA_METERS_MAX {
        usage.record_bytes(
            Instant(0),
            &limit(QuotaKind::Fetch, &format!("{id}"), 1.0),
            1,
        );
    }
    assert_eq!(usage.meters.len(), QUOTA_METERS_MAX + 1);
    // The meter that the surplus clients share is dropped only when its debt is repaid.
    let later = Instant(0).after(Duration::from_secs(2 * QUOTA_METERS_MAX as u64));
    usage.record_bytes(later, &limit(QuotaKind::Fetch, "app", 1.0), 1);
    assert_eq!(usage.meters.len(), 1);
}

proptest! {
    /// Requests may be larger than a whole window's quota.
    #[test]
    fn client_that_waits_out_its_throttle_time_reaches_its_quota(size in 200..30_000_usize) {
        let mut usage = Usage::new(WINDOW, WINDOW);
        let limit = limit(QuotaKind::Produce, "app", 1000.0);
        let (mut now, mut sent) = (Instant(0), 0);
        while now.since(Instant(0)).as_secs() < 600 {
            let throttle = usage.record_bytes(now, &limit, size);
            now = now.after(throttle.max(Duration::from_millis(1)));
            sent += size;
        }
        let rate = sent as f64 / now.since(Instant(0)).as_secs_f64();
        prop_assert!((1000.0..1020.0).contains(&rate), "{rate}");
    }
}
