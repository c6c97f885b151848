//! Tests that every message round-trips in every version.

use alloc::vec::Vec;

use proptest::prelude::*;
use proptest::test_runner::{TestCaseError, TestRunner};

use crate::arbitrary::{Arbitrary, Gen};
use crate::codec::Message;
use crate::{DecodeError, EncodeError, Encoder};

/// Number of random values per message and version.
const CASES: u32 = 24;

fn check<M: Message + Arbitrary + PartialEq + core::fmt::Debug>() {
    let config = ProptestConfig {
        cases: CASES,
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    let mut runner = TestRunner::new_with_rng(
        config,
        proptest::test_runner::TestRng::deterministic_rng(
            proptest::test_runner::RngAlgorithm::ChaCha,
        ),
    );
    for version in M::MIN_VERSION..=M::LATEST_VERSION {
        let bytes = proptest::collection::vec(any::<u8>(), 0..400);
        let outcome = runner.run(&bytes, |bytes| round_trip::<M>(&bytes, version));
        if let Err(error) = outcome {
            panic!("{} version {version}: {error}", M::NAME);
        }
    }
}

fn round_trip<M: Message + Arbitrary + PartialEq + core::fmt::Debug>(
    entropy: &[u8],
    version: i16,
) -> Result<(), TestCaseError> {
    let message = M::arbitrary(&mut Gen(entropy), version);
    let mut e = Encoder::new();
    message
        .encode(&mut e, version)
        .map_err(|e| TestCaseError::fail(alloc::format!("{e}: {message:?}")))?;
    let len = e.len();
    let bytes = e.finish().into_bytes();
    prop_assert_eq!(bytes.len(), len);
    let decoded = M::decode_exact(bytes.clone(), version);
    prop_assert_eq!(decoded.as_ref(), Ok(&message));
    // Decoding must fail if the last byte is missing or an extra byte follows.
    if len > 0 {
        prop_assert!(M::decode_exact(bytes.slice(..len - 1), version).is_err());
    }
    let mut longer = Vec::from(bytes);
    longer.push(0);
    let trailing = DecodeError::Trailing {
        at: len,
        remaining: 1,
    };
    prop_assert_eq!(M::decode_exact(longer.into(), version), Err(trailing));
    Ok(())
}

/// Encodes values of the latest version in older versions. Encoding must either fail because a set
/// field would be lost, or produce bytes that round-trip.
fn check_older_versions<M: Message + Arbitrary + PartialEq + core::fmt::Debug>() {
    for seed in 0..200 {
        let message = M::arbitrary(&mut Gen(&super::noise(seed, 300)), M::LATEST_VERSION);
        for version in M::MIN_VERSION..M::LATEST_VERSION {
            match message.to_bytes(version) {
                Ok(bytes) => {
                    let decoded = M::decode_exact(bytes.clone(), version).unwrap();
                    assert_eq!(decoded.to_bytes(version), Ok(bytes));
                }
                Err(EncodeError::Lacks { .. } | EncodeError::Null { .. }) => {}
                Err(error) => panic!("{} {version}: {error}", M::NAME),
            }
        }
    }
}

#[test]
fn latest_version_value_is_rejected_or_round_trips_in_older_versions() {
    macro_rules! check_older {
        ($message:ty) => {
            check_older_versions::<$message>()
        };
    }
    crate::messages::each!(check_older);
    crate::metadata::each!(check_older);
    crate::transaction::each!(check_older);
}

macro_rules! check_one {
    ($message:ty) => {
        check::<$message>()
    };
}

#[test]
fn every_message_round_trips_in_every_version() {
    crate::messages::each!(check_one);
}

#[test]
fn every_metadata_record_round_trips_in_every_version() {
    crate::metadata::each!(check_one);
}

#[test]
fn every_coordinator_record_round_trips_in_every_version() {
    crate::group::each!(check_one);
    crate::transaction::each!(check_one);
    crate::share::each!(check_one);
}

#[test]
fn every_storage_and_raft_record_round_trips_in_every_version() {
    crate::storage::each!(check_one);
    crate::raft::each!(check_one);
}
