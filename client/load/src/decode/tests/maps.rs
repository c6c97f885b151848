//! Objects whose keys are data.

use super::*;

/// Records with one key each, made by `key` from the record's number.
fn by_user(count: usize, key: impl Fn(usize) -> String) -> Vec<String> {
    let text = |at| format!(r#"{{"by_user": {{"{}": {at}}}, "n": true}}"#, key(at));
    (0..count).map(text).collect()
}

/// A key without digits.
fn letters(at: usize) -> String {
    let digits = at.to_string().into_bytes().into_iter();
    digits
        .map(|digit| char::from(digit - b'0' + b'g'))
        .collect()
}

#[test]
fn keys_that_are_ids_make_a_map_at_once_and_names_do_not() {
    for (key, is_map) in [
        ("1001", true),
        ("2026-12-19", true),
        ("0b9e6d52-7c1a-4f0e-9a55-3d2f8c6b1e77", true),
        ("ann@example.org", true),
        ("sha256", false),
        ("@timestamp", false),
        ("face", false),
    ] {
        in_directory(async |io, directory| {
            let loader = Loader::new(io, directory, None);
            let expected = match is_map {
                true => format!(r#"by_user={{"{key}" -> 0}} n=true"#),
                false => format!("by_user.{key}=0 n=true"),
            };
            assert_eq!(loader.load(&by_user(1, |_| key.into())).await, [expected]);
        });
    }
}

#[test]
fn many_distinct_keys_make_a_map() {
    let numbered: fn(usize) -> String = |at| format!("user_{at}");
    for (count, key) in [(33, numbered), (501, letters)] {
        in_directory(async |io, directory| {
            let rows = Loader::new(io, directory, None)
                .load(&by_user(count, key))
                .await;
            let row = |at| format!(r#"by_user={{"{}" -> {at}}} n=true"#, key(at));
            assert_eq!(rows, (0..count).map(row).collect::<Vec<_>>());
        });
    }
}

#[test]
fn one_object_stays_a_struct_up_to_the_column_limit() {
    for (count, start) in [
        (100, "f0=0 f1=1 "),
        (2_001, r#"value={"f0" -> 0, "f1" -> 1, "#),
    ] {
        in_directory(async |io, directory| {
            let fields: Vec<_> = (0..count).map(|at| format!(r#""f{at}": {at}"#)).collect();
            let text = format!("{{{}}}", fields.join(","));
            let rows = Loader::new(io, directory, None).load(&[text]).await;
            assert!(rows[0].starts_with(start), "{}", rows[0]);
        });
    }
}

#[test]
fn a_committed_struct_gets_a_map_as_its_sibling() {
    in_directory(async |io, directory| {
        let texts = by_user(40, |at| format!("u{at}"));
        Loader::new(io, directory, None).load(&texts[..32]).await;
        let rows = Loader::new(io, directory, None).load(&texts[31..34]).await;
        let expected = [
            "by_user.u31=31 n=true",
            r#"by_user__map={"u32" -> 32} n=true"#,
            r#"by_user__map={"u33" -> 33} n=true"#,
        ];
        assert_eq!(rows, expected);
    });
}

#[test]
fn a_schema_file_makes_a_map_whose_keys_keep_their_case() {
    in_directory(async |io, directory| {
        let schema = r#"{"properties": {"m": {"additionalProperties": {"type": "integer"}}}}"#;
        let texts = [r#"{"m": {"a": 1, "A": 2}, "n": 3}"#, r#"{"m": {"b": "x"}}"#];
        let rows = Loader::new(io, directory, Some(schema)).load(&texts).await;
        assert_eq!(rows[0], r#"m={"A" -> 2, "a" -> 1} n=3"#);
        assert!(rows[1].contains("whose m.b is of another type"), "{rows:?}");
    });
}

#[test]
fn the_values_of_a_map_gain_fields_and_wider_types() {
    in_directory(async |io, directory| {
        let texts = [
            r#"{"1": {"a": 1}}"#,
            r#"{"2": {"a": 0.5, "b": true}, "3": null}"#,
        ];
        let expected = [
            r#"value={"1" -> {a: 1.0, b: null}}"#,
            r#"value={"2" -> {a: 0.5, b: true}, "3" -> null}"#,
        ];
        assert_eq!(
            Loader::new(io, directory, None).load(&texts).await,
            expected
        );
    });
}

#[test]
fn only_the_record_that_exceeds_the_column_limit_is_invalid() {
    in_directory(async |io, directory| {
        let field = |at: usize| format!(r#""f{at}": {}"#, ["1", "true"][at % 2]);
        let wide = format!("{{{}}}", Vec::from_iter((0..2_001).map(field)).join(","));
        let texts = [r#"{"a": 1}"#, &wide, r#"{"b": 2}"#];
        let rows = Loader::new(io, directory, None).load(&texts).await;
        assert_eq!([&rows[0], &rows[2]], ["a=1", "b=2"]);
        assert!(
            rows[1].ends_with("would exceed the limit of 2000 columns"),
            "{rows:?}"
        );
    });
}
