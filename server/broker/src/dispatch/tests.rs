//! Tests of the API table.

use std::fmt::Debug;

use ottla_core::time::Instant;
use ottla_wire::messages;

use super::{
    limited::{Limit, Limited, Rejection},
    table::for_every_version,
    *,
};

/// A check that `for_every_version` runs for each served version of each API.
pub(super) trait Check {
    fn version<Q: Limited<Response: Default + Debug> + Default>(&mut self, version: i16);
}

/// The versions in which a message with default values cannot be encoded, and why.
#[derive(Default)]
struct Unencodable(Vec<String>);

impl Unencodable {
    fn round_trip<M: Message + Default>(&mut self, version: i16) {
        match M::default().to_bytes(version) {
            Ok(bytes) => drop(M::decode_exact(bytes, version).unwrap()),
            Err(error) => self.0.push(format!("{} {version}: {error}", M::NAME)),
        }
    }
}

impl Check for Unencodable {
    fn version<Q: Limited<Response: Default + Debug> + Default>(&mut self, version: i16) {
        self.round_trip::<Q>(version);
        self.round_trip::<Q::Response>(version);
    }
}

fn connection() -> Arc<ConnectionInfo> {
    let address = "127.0.0.1:1".parse().unwrap();
    let info = ConnectionInfo {
        id: 0,
        since: Instant::default(),
        listener: "PLAINTEXT".into(),
        is_for_controllers: false,
        broker_id: Default::default(),
        peer: address,
        local: address,
        client_software: Default::default(),
        fetch_answered: Default::default(),
        client: Default::default(),
    };
    Arc::new(info)
}

#[test]
fn every_advertised_version_is_defined_by_the_protocol_and_round_trips() {
    let mut unencodable = Unencodable::default();
    for_every_version(&mut unencodable);
    assert_eq!(unencodable.0, [""; 0]);
    for range in advertised(false).into_iter().chain(advertised(true)) {
        let Ok(api) = ApiKey::try_from(range.api_key) else {
            assert!(added::find(range.api_key).is_some());
            continue;
        };
        let valid = api.valid_versions();
        // librdkafka compresses only if the broker advertises Produce version 0 (KAFKA-18659).
        assert!(
            api == ApiKey::Produce || valid.contains(&range.min_version),
            "{api}"
        );
    }
}

#[test]
fn api_table_is_sorted_by_key() {
    assert!(SERVED.is_sorted_by(|one, other| one.code() < other.code()));
}

#[test]
fn decoding_a_large_frame_allocates_no_more_than_its_memory_charge() {
    let header = RequestHeader {
        request_api_key: ApiKey::FindCoordinator.code(),
        request_api_version: 4,
        ..Default::default()
    };
    let mut encoder = Encoder::new();
    header.encode(&mut encoder, 2).unwrap();
    encoder.i8(0);
    // Nine million empty group names. A compact array encodes its length plus one.
    encoder.uvarint(9_000_001);
    let mut frame = encoder.finish().into_bytes().to_vec();
    frame.resize(20 << 20, 1);
    let request = read_header(frame.into(), &connection()).unwrap();
    let read = limited::decode::<messages::FindCoordinatorRequest>(
        &request.context,
        request.body,
        usize::MAX,
    );
    let error = match read {
        Err(RequestError::BadBody { error, .. }) => error,
        other => panic!("{:?}", other.map(|read| read.is_some())),
    };
    assert!(matches!(error, DecodeError::TooLarge { .. }), "{error}");
}

/// The lines of a message's table in `core/wire/schema`: the depth and the words of each field.
#[expect(clippy::disallowed_methods, reason = "the tables are source files")]
fn table<M: Message>() -> Vec<(usize, Vec<String>)> {
    let path = format!(
        "{}/../../core/wire/schema/rpc/{}.tbl",
        env!("CARGO_MANIFEST_DIR"),
        M::NAME
    );
    let text = std::fs::read_to_string(path).unwrap();
    // The message is followed by the structs that its fields share.
    let mut structs = text.split("\nstruct ");
    let message = structs.next().unwrap();
    let structs: Vec<_> = structs.filter_map(|it| it.split_once('\n')).collect();
    let mut fields = Vec::new();
    inline(message, &structs, 0, &mut fields);
    fields
}

fn inline(
    text: &str,
    structs: &[(&str, &str)],
    depth: usize,
    fields: &mut Vec<(usize, Vec<String>)>,
) {
    for line in text.lines().filter(|line| line.starts_with(' ')) {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let depth = depth + line.len() - line.trim_start().len();
        let kind = words[1].trim_start_matches("[]");
        let shared = structs
            .iter()
            .find(|(head, _)| head.split(' ').next() == Some(kind));
        fields.push((depth, words));
        if let Some((_, body)) = shared {
            inline(body, structs, depth, fields);
        }
    }
}

fn has_version(range: &str, version: i16) -> bool {
    let (first, last) = match range.strip_suffix('+') {
        Some(first) => (first, "999"),
        None => range.split_once('-').unwrap_or((range, range)),
    };
    range != "none" && (first.parse().unwrap()..=last.parse().unwrap()).contains(&version)
}

/// Writes a struct that has one entry in each list, and returns the number of entries.
fn write_sample(
    e: &mut Encoder,
    fields: &[(usize, Vec<String>)],
    version: i16,
    flex: bool,
) -> usize {
    let mut entries = 0;
    let depth = fields[0].0;
    let own = fields
        .iter()
        .enumerate()
        .take_while(|(_, field)| field.0 >= depth);
    for (at, (_, words)) in own.filter(|(_, field)| field.0 == depth) {
        let has = |prefix: &str| words.iter().any(|word| word.starts_with(prefix));
        if has("tag=") || !has_version(&words[2], version) {
            continue;
        }
        if has("[]") {
            entries += 1;
            e.put_slice(if flex { &[2] } else { &[0, 0, 0, 1] });
        }
        match words[1].trim_start_matches("[]") {
            "bool" | "int8" => e.i8(1),
            "int16" | "uint16" => e.i16(1),
            "int32" => e.i32(1),
            "int64" | "float64" => e.i64(1),
            "uuid" => e.put_slice(&[1; 16]),
            "string" => e.str(flex, &"x".into(), "sample").unwrap(),
            "bytes" | "records" => e.bytes(flex, &Bytes::new(), "sample").unwrap(),
            _ if has("null=") && !has("[]") => e.i8(-1),
            _ => entries += write_sample(e, &fields[at + 1..], version, flex),
        }
    }
    if flex {
        e.uvarint(0);
    }
    entries
}

/// The versions that close the connection because their response cannot report a rejection.
#[derive(Default)]
struct Closing(Vec<(ApiKey, i16)>);

impl Check for Closing {
    fn version<Q: Limited<Response: Default + Debug> + Default>(&mut self, version: i16) {
        let context = RequestContext {
            api_key: Q::KEY,
            api_version: version,
            correlation_id: 0,
            client_id: None,
            connection: connection(),
            caller: connection().caller(Q::KEY).unwrap(),
            is_forwarded: false,
        };
        let label = format!("{} {version}", Q::KEY);
        let mut sample = Encoder::new();
        let entries = write_sample(
            &mut sample,
            &table::<Q>(),
            version,
            version >= Q::FLEXIBLE_FROM,
        );
        let body = Decoder::new(sample.finish().into_bytes());
        let fits = |max| {
            limited::decode::<Q>(&context, body.clone(), max)
                .unwrap()
                .is_some()
        };
        assert!(fits(entries), "{label}");
        assert!(entries == 0 || !fits(entries - 1), "{label}");

        let limit = Limit {
            max: 77,
            counted: "things",
        };
        let Some(response) = Q::reject(&mut Rejection::new(&context, body, limit)) else {
            return self.0.push((Q::KEY, version));
        };
        let bytes = response.to_bytes(version).expect(&label);
        let received = format!("{:?}", Q::Response::decode_exact(bytes, version).unwrap());
        assert!(received.contains("error_code: 42"), "{label}: {received}");
        let has_message = table::<Q::Response>()
            .iter()
            .any(|(_, words)| words[0] == "ErrorMessage" && has_version(&words[2], version));
        let names_limit = received.contains("the limit of 77 things");
        assert_eq!(names_limit, has_message, "{label}: {received}");
    }
}

#[test]
fn every_list_counts_against_the_limit_and_every_version_reports_a_rejection() {
    let mut closing = Closing::default();
    for_every_version(&mut closing);
    assert_eq!(
        closing.0,
        [(ApiKey::DescribeLogDirs, 1), (ApiKey::DescribeLogDirs, 2)]
    );
}
