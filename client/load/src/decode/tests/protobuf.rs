//! Protobuf columns, and schema references in headers.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use ottla_client::Header;
use prost_reflect::{DynamicMessage, prost::Message as _};
use protox::file::{ChainFileResolver, File, FileResolver, GoogleFileResolver};
use serde_json::{Value as Json, json};

use super::*;
use crate::{
    http::{Service, Settings},
    lines::JsonLines,
    testing::{Request, serve},
};

const GUID: &str = "00010203-0405-0607-0809-0a0b0c0d0e0f";

fn proto3(body: &str) -> String {
    let imports = ["timestamp", "wrappers", "struct", "empty"];
    let imports = imports.map(|name| format!("import \"google/protobuf/{name}.proto\";"));
    format!(
        "syntax = \"proto3\"; package p; {} {body}",
        imports.concat()
    )
}

/// Encodes message `p.M` of a schema from Protobuf's text format.
fn encode(schema: &str, text: &str) -> Vec<u8> {
    struct One(String);
    impl FileResolver for One {
        fn open_file(&self, name: &str) -> Result<File, protox::Error> {
            File::from_source(name, &self.0)
        }
    }
    let mut files = ChainFileResolver::new();
    files.add(GoogleFileResolver::new());
    files.add(One(schema.to_owned()));
    let mut compiler = protox::Compiler::with_file_resolver(files);
    let pool = compiler.open_file("m").unwrap().descriptor_pool();
    let message = DynamicMessage::parse_text_format(pool.get_message_by_name("p.M").unwrap(), text);
    message.unwrap().encode_to_vec()
}

/// A record of the first message in schema `id`.
fn framed(id: u8, data: &[u8]) -> ConsumerRecord {
    record(Some(&[&[0, 0, 0, 0, id, 0], data].concat()))
}

/// The registry's responses for schemas with the IDs from 1.
fn by_id(schemas: &[&str]) -> BTreeMap<String, Json> {
    let body = |schema| json!({"schema": schema, "schemaType": "PROTOBUF"});
    let paths = (1..).map(|id| format!("/schemas/ids/{id}"));
    paths.zip(schemas.iter().map(body)).collect()
}

/// Loads records into Parquet, and checks that the other formats accept the same ones.
fn load(kind: Kind, bodies: BTreeMap<String, Json>, records: &[ConsumerRecord]) -> Vec<String> {
    let loaded = real::run(|io| async move {
        let registry = unions::serve(&io, bodies).await;
        let values = || Decoder::new(kind, "value", "t", Some(&registry)).unwrap();
        let format = Parquet::new(decoder(Kind::Bytes), values(), Codec::None);
        format.prepare(records).await.unwrap();
        let rows = commit(&format, records).await;
        let avro = Avro::new(decoder(Kind::Bytes), values(), Codec::None).unwrap();
        let lines = JsonLines::new(decoder(Kind::Bytes), values());
        avro.prepare(records).await.unwrap();
        lines.prepare(records).await.unwrap();
        for (record, row) in records.iter().zip(&rows) {
            if !row.starts_with("has a value") {
                avro.begin().push(record).unwrap();
                lines.begin().push(record).unwrap();
            }
        }
        rows
    });
    loaded.unwrap()
}

fn load_texts(body: &str, texts: &[&str]) -> Vec<String> {
    let schema = proto3(body);
    let records = Vec::from_iter(texts.iter().map(|text| framed(1, &encode(&schema, text))));
    load(Kind::Protobuf, by_id(&[&schema]), &records)
}

#[test]
fn absent_fields_have_defaults_unless_they_track_presence() {
    let body = "message M { enum E { A = 0; B = 1; } message N {}
        int32 i = 1; optional string s = 2; uint64 u = 3; E e = 4; repeated sint64 r = 5;
        map<int32, bool> m = 6; oneof pay { string card = 7; N cash = 8; } }";
    let full = r#"i: -1 s: "" u: 18446744073709551615 e: B r: [1, -2] cash: {}
        m: [{key: 10 value: true}, {key: 9}]"#;
    assert_eq!(
        load_texts(body, &["", full, r#"e: 7 card: "x""#]),
        [
            r#"i=0 u=0. e="A" r=[] m={}"#,
            r#"i=-1 s="" u=18446744073709551615. e="B" r=[1, -2] m={"9" -> false, "10" -> true} pay="cash""#,
            r#"i=0 u=0. e="7" r=[] m={} card="x" pay="card""#,
        ]
    );
}

#[test]
fn well_known_types_are_single_columns_and_recursion_is_json() {
    let body = "message M { google.protobuf.Timestamp at = 1; google.protobuf.Int32Value n = 2;
        google.protobuf.Struct any = 3; google.protobuf.Empty flag = 4; M next = 5; }";
    let texts = [
        "at: {seconds: -1 nanos: 999999999} n: {} flag: {}",
        r#"any: {fields: [{key: "a" value: {list_value: {values: [{null_value: 0}, {bool_value: true}]}}}]}"#,
        "next: {n: {value: 2} next: {at: {seconds: 1}}}",
        "at: {seconds: 9223372036854775807}",
    ];
    let rows = load_texts(body, &texts);
    assert_eq!(
        rows[..3],
        [
            r#"at=1969-12-31 23:59:59.999999 +00:00 n=0 flag=true __rest="{"at":{"nanos":999999999}}""#,
            r#"any="{"a":[null,true]}""#,
            r#"next="{"n":2,"next":{"at":"1970-01-01T00:00:01Z"}}""#,
        ]
    );
    assert!(rows[3].ends_with("is out of range"), "{}", rows[3]);
}

#[test]
fn extensions_and_unknown_fields_are_kept_in_the_rest_column() {
    let schema = r#"syntax = "proto2"; package p;
        message M { optional int32 a = 1; repeated N n = 2; extensions 5; }
        message N {} extend M { optional string x = 5; }"#;
    let data: [&[u8]; 4] = [
        b"\x08\x01",
        b"\x08\x01\x2a\x01b",
        b"\x48\x01",
        b"\x12\0\x12\x02\x48\x01",
    ];
    let records = data.map(|data| framed(1, data));
    assert_eq!(
        load(Kind::Protobuf, by_id(&[schema]), &records),
        [
            "a=1",
            r#"a=1 __rest="{"[p.x]":"b"}""#,
            r#"__rest="{"@unknown":"SAE="}""#,
            r#"__rest="{"n":{"1":{"@unknown":"SAE="}}}""#,
        ]
    );
}

#[test]
fn imports_come_from_references_or_are_built_in() {
    let schema = r#"syntax = "proto3"; import "a/b.proto"; import "confluent/meta.proto";
        import "confluent/type/decimal.proto";
        message M { a.B b = 1; confluent.type.Decimal d = 2 [(confluent.field_meta) = {doc: "x"}]; }"#;
    let imported = r#"syntax = "proto3"; package a; import "google/type/date.proto";
        message B { google.type.Date on = 1; }"#;
    let mut bodies = by_id(&[schema, schema]);
    let reference = json!([{"name": "a/b.proto", "subject": "a/b.proto", "version": 3}]);
    bodies.get_mut("/schemas/ids/1").unwrap()["references"] = reference;
    let path = "/subjects/a%2Fb.proto/versions/3?deleted=true";
    bodies.insert(path.into(), json!({"schema": imported}));
    let data = b"\x0a\x04\x0a\x02\x18\x09\x12\x05\x0a\x01\xfb\x18\x02";
    let rows = load(Kind::Protobuf, bodies, &[framed(1, data), framed(2, data)]);
    assert_eq!(rows[0], r#"b.on.year=0 b.on.month=0 b.on.day=9 d="-0.05""#);
    assert!(rows[1].contains("'a/b.proto' not found"), "{}", rows[1]);
}

#[test]
fn indexes_count_the_messages_that_the_registry_returns() {
    let outer = |map: &str| {
        format!(
            "syntax = \"proto3\"; message A {{}} message B {{ {map} message C {{ int32 c = 1; }} }}"
        )
    };
    let generated = outer("map<string, int32> m = 1;");
    let explicit = outer(
        "repeated MEntry m = 1;
        message MEntry { option map_entry = true; string key = 1; int32 value = 2; }",
    );
    let file = File::from_source("m", &generated).unwrap();
    let descriptor = BASE64_STANDARD.encode(file.file_descriptor_proto().encode_to_vec());
    let nested = |id, index: u8| record(Some(&[0, 0, 0, 0, id, 4, 2, 2 * index, 8, 5]));
    let map = record(Some(b"\0\0\0\0\x02\x02\x02\x0a\x05\x0a\x01k\x10\x01"));
    let records = [nested(1, 0), nested(2, 1), nested(3, 1), map, nested(1, 1)];
    let schemas = by_id(&[&generated, &explicit, &descriptor]);
    let rows = load(Kind::Protobuf, schemas, &records);
    assert_eq!(rows[..4], ["c=5", "c=5", "c=5", r#"m={"k" -> 1}"#]);
    assert!(rows[4].ends_with("no message with the indexes [1, 1]"));
}

#[test]
fn invalid_records_and_schemas_do_not_affect_other_records() {
    let chain = |levels: usize, fields: &str| {
        let message = |at| {
            format!(
                "message M{at} {{ {} }}",
                fields.replace('#', &format!("M{}", at + 1))
            )
        };
        proto3(&format!(
            "{} message M{levels} {{}}",
            String::from_iter((0..levels).map(message))
        ))
    };
    let schemas = [
        &*proto3("message M { string s = 1; M next = 2; }"),
        &proto3("message M { bool s = 1; }"),
        "message {",
        &proto3("message M { repeated E e = 1; message E { option map_entry = true; } }"),
        &chain(30, "# a = 1; # b = 2;"),
        &chain(40, "# a = 1;"),
    ];
    let mut deep = Vec::new();
    for _ in 0..200 {
        let mut outer = vec![0x12];
        prost_reflect::prost::encode_length_delimiter(deep.len(), &mut outer).unwrap();
        deep.splice(..0, outer);
    }
    let cases = [
        (framed(1, b"\x0a\x01a\x48\x01"), r#"s="a""#),
        (framed(1, b"\x0a\x05a"), "buffer underflow"),
        (framed(1, b"\x0a\x01\xff"), "not UTF-8"),
        (framed(1, &deep), "recursion limit"),
        (record(Some(b"\0\0\0\0\x01\x01")), "indexes are malformed"),
        (record(Some(b"\0\0\0\0\x01")), "indexes are malformed"),
        (framed(2, b""), "value.s has another type"),
        (framed(3, b""), "does not compile"),
        (framed(4, b"\x0a\0"), "not a valid map entry"),
        (framed(5, b""), "limit of 2000 columns"),
        (framed(6, b""), "nests more than 32"),
    ];
    let records = cases.clone().map(|case| case.0);
    let rows = load(Kind::Protobuf, by_id(&schemas), &records);
    for (row, (_, expected)) in rows.iter().zip(cases) {
        assert!(row.contains(expected), "{row}");
    }
}

#[test]
fn schema_reference_may_be_an_id_or_guid_in_a_header_or_prefix() {
    let avro = r#"{"type": "record", "name": "R", "fields": [{"name": "a", "type": "long"}]}"#;
    let json = r#"{"properties": {"a": {"type": "number"}}}"#;
    let proto = proto3("message M { int32 a = 1; }");
    for (kind, name, schema, indexes, data, row) in [
        (Kind::Avro, "AVRO", avro, &[][..], &b"\x02"[..], "a=1"),
        (Kind::Json, "JSON", json, &[], br#"{"a": 1}"#, "a=1.0"),
        (Kind::Protobuf, "PROTOBUF", &proto, &[0], b"", "a=0"),
    ] {
        let guid = Vec::from_iter([1].into_iter().chain(0..16));
        for (path, id) in [
            ("ids/1".into(), vec![0, 0, 0, 0, 1]),
            (format!("guids/{GUID}"), guid),
        ] {
            let reference = [&id, indexes].concat();
            let mut in_header = record(Some(data));
            in_header.headers = vec![
                Header::new("__value_schema_id", "copied from another record"),
                Header::new("__value_schema_id", reference.clone()),
                Header::new("__key_schema_id", "of the key"),
            ];
            for record in [in_header, record(Some(&[&reference, data].concat()))] {
                let body = json!({"schema": schema, "schemaType": name});
                let bodies = [(format!("/schemas/{path}"), body)].into();
                assert_eq!(load(kind, bodies, &[record]), [row], "{name} {path}");
            }
        }
    }
}

#[test]
fn registry_gets_the_configured_credentials() {
    real::run(|io| async move {
        let url = serve(&io, |request: Request| {
            let auth = request.header("authorization");
            match &*request.target {
                "/token" if auth == "Basic bWU6ZHVtbXk=" => (200, json!({"access_token": "new"})),
                _ => (200, json!([auth, request.header("target-sr-cluster")])),
            }
        });
        let url = url.await;
        let oauth = format!(
            "bearer.auth.credentials.source=OAUTHBEARER\nbearer.auth.issuer.endpoint.url={url}token\n\
             bearer.auth.client.id=me\nbearer.auth.client.secret=dummy\nbearer.auth.logical.cluster=c"
        );
        for (settings, expected) in [
            ("bearer.auth.token=dummy", ["Bearer dummy", ""]),
            ("basic.auth.user.info=me:dummy", ["Basic bWU6ZHVtbXk=", ""]),
            (&oauth, ["Bearer new", "c"]),
        ] {
            let credentials = Settings::parse(settings.as_bytes(), registry_credentials).unwrap();
            let http = HttpClient::new(&io, Service::SchemaRegistry, url.clone(), credentials);
            let response = http.unwrap().get("x", None).await.unwrap();
            assert_eq!(response.json(), Ok(json!(expected)));
        }
        let both = b"bearer.auth.token=dummy\nbasic.auth.user.info=me:dummy";
        assert!(Settings::parse(both, registry_credentials).is_err());
    })
    .unwrap();
}
