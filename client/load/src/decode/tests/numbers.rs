//! Numbers that need a wider column, and schema files.

use super::{super::columns::Field, *};

const WHOLE: &str = r#"{"price": 10}"#;
const FRACTION: &str = r#"{"price": 0.5}"#;
const NUMBER_SCHEMA: &str = r#"{"properties": {"price": {"type": "number"}}}"#;

#[test]
fn a_column_is_widened_until_a_file_is_committed() {
    in_directory(async |io, directory| {
        let [one, other] = [(); 2].map(|()| Loader::new(io, directory, None));
        one.prepare(&[WHOLE]).await.unwrap();
        let started = one.0.generation();
        assert_eq!(other.load(&[FRACTION]).await, ["price=0.5"]);
        // The first loader learns of the new type when it tries to commit.
        one.0.freeze_columns().await.unwrap();
        assert_ne!(one.0.generation(), started);
        assert_eq!(one.load(&[WHOLE]).await, ["price=10.0"]);
    });
}

#[test]
fn a_committed_column_keeps_its_type_and_gets_siblings() {
    in_directory(async |io, directory| {
        let [one, other] = [(); 2].map(|()| Loader::new(io, directory, None));
        other.prepare(&[WHOLE]).await.unwrap();
        let started = other.0.generation();
        assert_eq!(one.load(&[WHOLE]).await, ["price=10"]);
        let prices = [
            "0.5",
            "11",
            "1.2e1",
            "18446744073709551615",
            "1.00000000000000001",
            "1e400",
        ];
        let texts = prices.map(|price| format!(r#"{{"price": {price}}}"#));
        let expected = [
            "price__double=0.5",
            "price=11",
            "price=12",
            "price__integer=18446744073709551615.",
            "price__decimal=1.000000000000000010",
            r#"price__text="1e400""#,
        ];
        assert_eq!(other.load(&texts).await, expected);
        assert_eq!(other.0.generation(), started);
        assert_eq!(
            Loader::new(io, directory, None).load(&texts).await,
            expected
        );
    });
}

#[test]
fn an_uncommitted_column_gets_a_type_that_holds_all_its_numbers() {
    for (texts, expected) in [
        (
            ["9007199254740993", "0.5"],
            [
                "value=9007199254740993.000000000000000000",
                "value=0.500000000000000000",
            ],
        ),
        (["1e400", "0.10"], [r#"value="1e400""#, r#"value="0.10""#]),
        (
            ["1e30", "9007199254740993"],
            [r#"value="1e30""#, r#"value="9007199254740993""#],
        ),
        (
            ["[1, 2]", "[3, 0.5]"],
            ["value=[1.0, 2.0]", "value=[3.0, 0.5]"],
        ),
    ] {
        in_directory(async |io, directory| {
            assert_eq!(
                Loader::new(io, directory, None).load(&texts).await,
                expected
            );
        });
    }
}

#[test]
fn a_list_or_a_whole_value_gets_a_sibling_too() {
    for (first, later, expected) in [
        ("1", "0.5", "value__double=0.5"),
        (
            r#"{"a": [[1]]}"#,
            r#"{"a": [[1], [0.5]]}"#,
            "a__double=[[1.0], [0.5]]",
        ),
        (
            r#"[{"a": 1}]"#,
            r#"[{"a": 0.5}]"#,
            "value=[{a: null, a__double: 0.5}]",
        ),
        (
            "0.5",
            "9007199254740993",
            "value__decimal=9007199254740993.000000000000000000",
        ),
    ] {
        in_directory(async |io, directory| {
            let loader = Loader::new(io, directory, None);
            loader.load(&[first]).await;
            assert_eq!(loader.load(&[later]).await, [expected]);
        });
    }
}

#[test]
fn a_sibling_never_shares_a_column_with_a_field_and_takes_no_strings() {
    in_directory(async |io, directory| {
        let loader = Loader::new(io, directory, None);
        loader.load(&[r#"{"a": 1, "a__double": 1.5}"#]).await;
        let texts = [
            r#"{"a": 0.5}"#,
            r#"{"a": 1e400}"#,
            r#"{"A__text": 1}"#,
            r#"{"a": "1"}"#,
        ];
        let rows = loader.load(&texts).await;
        assert_eq!(rows[..2], ["a__double2=0.5", r#"a__text="1e400""#]);
        assert!(
            rows[2].contains("A__text has the name of a column"),
            "{rows:?}"
        );
        assert!(rows[3].contains("a string, not long"), "{rows:?}");
    });
}

#[test]
fn a_directory_of_format_version_1_is_widened_only_if_it_has_no_range() {
    let long = Node::Record(vec![Field::new("price", Node::Leaf(Leaf::LONG))]);
    for (has_range, schema, expected) in [
        (false, None, ["price=10.0", "price=0.5"]),
        (false, Some(NUMBER_SCHEMA), ["price=10.0", "price=0.5"]),
        (true, None, ["price=10", "price__double=0.5"]),
    ] {
        in_directory(async |io, directory| {
            store_version_1(io, directory, &long, has_range).await;
            let loader = Loader::new(io, directory, schema);
            assert_eq!(loader.load(&[WHOLE, FRACTION]).await, expected);
        });
    }
}

#[test]
fn a_schema_file_adds_columns_to_a_loaded_directory_or_names_the_conflict() {
    in_directory(async |io, directory| {
        Loader::new(io, directory, None).load(&[WHOLE]).await;
        let conflicting = Loader::new(io, directory, Some(NUMBER_SCHEMA));
        let error = conflicting.prepare(&[WHOLE]).await.unwrap_err();
        let conflict = "value.price has type double in the schema, but type long in the files";
        assert!(error.is_final && error.why.contains(conflict), "{error}");
        let schema = r#"{"properties": {"price": {"type": "integer"}, "tax": {"type": "number"}}}"#;
        let texts = [r#"{"tax": 1}"#, FRACTION, r#"{"tax": 9007199254740993}"#];
        assert_eq!(
            Loader::new(io, directory, Some(schema)).load(&texts).await,
            [
                "tax=1.0",
                "has a value whose price has a fraction, but the schema file declares an integer",
                "tax__decimal=9007199254740993.000000000000000000",
            ]
        );
    });
}
