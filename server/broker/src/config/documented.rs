//! Generates the tables of APIs and keys in `docs/compatibility.md`, and fails if they are stale.

#![expect(clippy::disallowed_methods, reason = "a test reads the manual")]

use std::{collections::BTreeMap, fmt::Write, fs};

use ottla_core::config::{BROKER_KEYS, Key, Kind, TOPIC_KEYS, Update, why_no_effect};
use ottla_io::tls::TlsSettings;
use ottla_wire::messages::ApiKey;

use super::{
    acted_on::acts_on,
    security::{AUTHORIZER_KEYS, SASL_KEYS, STATIC_TLS_KEYS},
};
use crate::dispatch::advertised;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/compatibility.md");

const MARKER: &str = "<!-- The rest of this page is generated: \
                      OTTLA_UPDATE_DOCS=1 cargo test -p ottla-broker --lib documented -->\n";

fn list<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let names: Vec<_> = names.into_iter().map(|name| format!("`{name}`")).collect();
    names.join(", ")
}

fn apis() -> String {
    let mut text =
        "## APIs\n| API | key | versions | listeners |\n| --- | --- | --- | --- |\n".to_owned();
    let mut missing = Vec::new();
    // Kafka 4 has removed the APIs that no listener serves.
    let released = ApiKey::ALL.iter();
    let released = released.filter(|api| api.on_broker() || api.on_controller());
    let added = ottla_wire::messages::AddedApi::ALL.iter();
    let added = added.map(|api| (format!("{api:?}"), *api as i16));
    for (api, key) in released
        .map(|api| (api.to_string(), api.code()))
        .chain(added)
    {
        let find = |is_for_controllers| {
            let mut all = advertised(is_for_controllers).into_iter();
            all.find(|entry| entry.api_key == key)
        };
        let (entry, listeners) = match (find(false), find(true)) {
            (Some(entry), Some(_)) => (entry, "broker, controller"),
            (Some(entry), None) => (entry, "broker"),
            (None, Some(entry)) => (entry, "controller"),
            (None, None) => {
                missing.push(api);
                continue;
            }
        };
        let (min, max) = (entry.min_version, entry.max_version);
        writeln!(text, "| {api} | {key} | {min}-{max} | {listeners} |").unwrap();
    }
    assert_eq!(missing, [""; 0], "the page says that no API is missing");
    text + "\nThese are all APIs of Kafka 4.4.\n"
}

fn topic_keys() -> String {
    // Values that ask for each key's feature, whatever its type.
    let values = |key: &Key| match key.kind {
        Kind::List => ["compact"].as_slice(),
        _ => &["true", "1"],
    };
    let mut by_effect: BTreeMap<Option<&str>, Vec<&str>> = BTreeMap::new();
    for key in TOPIC_KEYS
        .iter()
        .filter(|key| key.update != Update::Internal)
    {
        let why = values(key)
            .iter()
            .find_map(|value| why_no_effect(key.name, value));
        by_effect.entry(why).or_default().push(key.name);
    }
    let mut text = "## Topic keys\n| effect | keys |\n| --- | --- |\n".to_owned();
    for (why, keys) in by_effect {
        let effect = why.map_or("as in Kafka".to_owned(), |why| format!("none: {why}"));
        writeln!(text, "| {effect} | {} |", list(keys)).unwrap();
    }
    text
}

fn broker_keys() -> String {
    let mut text = "## Broker keys\nThese keys take effect. For any other Kafka key with a non-default value, \
                    the broker logs a warning,\nor does not start if ignoring the key would be unsafe.\n\n\
                    | dynamic update | keys |\n| --- | --- |\n"
        .to_owned();
    for (update, scope) in [
        (Update::ReadOnly, "none"),
        (Update::Broker, "per broker"),
        (Update::Cluster, "per broker or cluster-wide"),
    ] {
        let keys = BROKER_KEYS.iter().filter(|key| key.update == update);
        let keys = keys.filter(|key| acts_on(key.name));
        let keys = list(keys.map(|key| key.name));
        if !keys.is_empty() {
            writeln!(text, "| {scope} | {keys} |").unwrap();
        }
    }
    let is_kafkas = |name: &&str| BROKER_KEYS.iter().any(|key| key.name == *name);
    let reloaded = list(TlsSettings::KEYS.into_iter().filter(is_kafkas));
    let fixed = list(
        SASL_KEYS
            .into_iter()
            .chain(STATIC_TLS_KEYS)
            .chain(AUTHORIZER_KEYS),
    );
    text + &format!(
        "| per broker, with a listener prefix | {reloaded} |\n| none ([security](security.md)) | {fixed} |\n"
    )
}

#[test]
fn compatibility_page_lists_the_supported_apis_and_keys() {
    let page = fs::read_to_string(PAGE).unwrap();
    let (written, _) = page.split_once(MARKER).expect("the page has the marker");
    let expected = format!(
        "{written}{MARKER}{}\n{}\n{}",
        apis(),
        topic_keys(),
        broker_keys()
    );
    if std::env::var_os("OTTLA_UPDATE_DOCS").is_some() {
        fs::write(PAGE, &expected).unwrap();
    }
    assert!(
        fs::read_to_string(PAGE).unwrap() == expected,
        "{PAGE} is stale. {MARKER}"
    );
}
