//! Differential test against the `kafka-protocol` crate. It must decode our requests and responses
//! and re-encode them to the same bytes, in every version that both crates support.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::{ApiKey as TheirKey, RequestKind, ResponseKind};

use super::noise;
use crate::arbitrary::{Arbitrary, Gen};
use crate::codec::Message;
use crate::{ApiRequest, ApiResponse};

/// Number of random values per message and version.
const CASES: u64 = 10;

/// Versions that `kafka-protocol` advertises but does not implement (see the docs: "Why the wire
/// codec is ours"), or that it takes from another Kafka release.
fn is_skipped(name: &str, version: i16) -> bool {
    matches!(
        (name, version),
        (
            "OffsetCommitRequest"
                | "OffsetCommitResponse"
                | "OffsetFetchRequest"
                | "OffsetFetchResponse",
            10
        ) | ("InitProducerIdRequest" | "InitProducerIdResponse", 6)
    )
}

type Reread = fn(TheirKey, Bytes, i16) -> Result<BytesMut, String>;

fn compare<M: Message + Arbitrary>(
    key: i16,
    reread: Reread,
    compared: &mut usize,
    mismatches: &mut Vec<String>,
) {
    let Ok(their_key) = TheirKey::try_from(key) else {
        return;
    };
    let theirs = their_key.valid_versions();
    for version in M::MIN_VERSION.max(theirs.min)..=M::MAX_VERSION.min(theirs.max) {
        if is_skipped(M::NAME, version) {
            continue;
        }
        for seed in 0..CASES {
            let entropy = noise(seed * 1000 + version as u64, 500);
            let bytes = M::arbitrary(&mut Gen(&entropy), version)
                .to_bytes(version)
                .unwrap();
            *compared += 1;
            match reread(their_key, bytes.clone(), version) {
                Ok(encoded) if encoded == bytes => {}
                outcome => {
                    mismatches.push(format!(
                        "{} {version}: {bytes:02x?} became {outcome:02x?}",
                        M::NAME
                    ));
                    break;
                }
            }
        }
    }
}

fn reread_request(key: TheirKey, mut bytes: Bytes, version: i16) -> Result<BytesMut, String> {
    let read = RequestKind::decode(key, &mut bytes, version).map_err(|e| format!("{e}"))?;
    let mut encoded = BytesMut::new();
    read.encode(&mut encoded, version)
        .map_err(|e| format!("{e}"))?;
    Ok(encoded)
}

fn reread_response(key: TheirKey, mut bytes: Bytes, version: i16) -> Result<BytesMut, String> {
    let read = ResponseKind::decode(key, &mut bytes, version).map_err(|e| format!("{e}"))?;
    let mut encoded = BytesMut::new();
    read.encode(&mut encoded, version)
        .map_err(|e| format!("{e}"))?;
    Ok(encoded)
}

/// Compares a request and its response.
fn compare_api<R>(compared: &mut usize, mismatches: &mut Vec<String>)
where
    R: ApiRequest + Arbitrary,
    R::Response: Arbitrary,
{
    compare::<R>(R::KEY.code(), reread_request, compared, mismatches);
    compare::<R::Response>(
        <R::Response as ApiResponse>::KEY.code(),
        reread_response,
        compared,
        mismatches,
    );
}

#[test]
fn another_codec_reads_and_writes_the_same_bytes() {
    let (mut compared, mut mismatches) = (0, Vec::new());
    macro_rules! add {
        ($request:ty) => {
            compare_api::<$request>(&mut compared, &mut mismatches)
        };
    }
    crate::messages::each_request!(add);
    assert!(
        mismatches.is_empty(),
        "{} of {compared}:\n{}",
        mismatches.len(),
        mismatches.join("\n")
    );
    assert!(compared > 2000, "only {compared} were compared");
}
