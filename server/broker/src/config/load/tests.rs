//! Loading of configuration files, against a host in memory.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    io,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use super::*;

const PROVIDER_KEYS: &str = "config.providers=env, dir,file\n\
    config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider \n\
    config.providers.dir.class=org.apache.kafka.common.config.provider.DirectoryConfigProvider\n\
    config.providers.file.class=org.apache.kafka.common.config.provider.FileConfigProvider\n";

const SECRET: &str = "hunter2";

struct Host(BTreeMap<PathBuf, String>);

impl Host {
    /// A host with files for the providers, and with these log directories formatted.
    fn with(formatted: &[&str]) -> Self {
        let files = [
            ("/etc/a/node.properties", "data=/däta\nnested=${env:HOST}"),
            ("/etc/a/rack", "zone-a\n"),
            ("/etc/ab/rack", "zone-b"),
        ];
        let files = files.map(|(path, text)| (path.into(), text.to_owned()));
        let metas = formatted.iter();
        let metas = metas.map(|path| (Path::new(path).join("meta.properties"), String::new()));
        Self(files.into_iter().chain(metas).collect())
    }

    fn load(&self, file: impl AsRef<[u8]>) -> Result<BrokerConfig, String> {
        BrokerConfig::load(Some(file.as_ref()), &[], self).map_err(|error| error.to_string())
    }

    fn log_dirs(&self, file: impl AsRef<[u8]>) -> Vec<PathBuf> {
        self.load(file).unwrap().log_dirs
    }
}

impl Environment for Host {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let text = self.0.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(text.clone().into_bytes())
    }

    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf> {
        match self.0.keys().any(|file| file.starts_with(path)) {
            true => Ok(path.to_owned()),
            false => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn variable(&self, name: &str) -> Option<OsString> {
        let variables = [("HOST", "::1"), ("COUNT", "3"), ("SECRET", SECRET)];
        let (_, value) = variables.into_iter().find(|(known, _)| *known == name)?;
        Some(value.into())
    }
}

fn load(file: &str) -> Result<BrokerConfig, String> {
    Host::with(&[]).load(file)
}

fn load_with_providers(lines: &str) -> Result<BrokerConfig, String> {
    load(&format!("{PROVIDER_KEYS}{lines}"))
}

#[track_caller]
fn assert_rejected(result: Result<BrokerConfig, String>, cause: &str) {
    let message = result.expect_err(cause);
    assert!(message.contains(cause), "{message:?} lacks {cause:?}");
}

#[test]
fn all_three_providers_resolve_in_the_file_and_in_overrides() {
    let file = format!(
        "{PROVIDER_KEYS}log.dirs=${{file:/etc/a/node.properties:data}}/1\n\
         broker.rack=${{dir:/etc/a:rack}}\nadvertised.listeners=PLAINTEXT://${{env:HOST}}:9092\n\
         config.providers.dir.param.allowed.paths=/etc/ab, /etc/a\n\
         config.providers.env.param.allowlist.pattern=HOST|COU.*"
    );
    let overrides = ["num.partitions=1${env:COUNT}".to_owned()];
    let config = BrokerConfig::load(Some(file.as_bytes()), &overrides, &Host::with(&[])).unwrap();
    assert_eq!(config.log_dirs, [Path::new("/däta/1")]);
    assert_eq!(config.rack.as_deref(), Some("zone-a"));
    assert_eq!(config.advertised_listeners[0].host, "::1");
    assert_eq!(config.get_i64("num.partitions"), 13);
    assert_eq!(config.warnings(), [""; 0]);
    assert_eq!(
        Vec::from_iter(config.secret_keys),
        ["advertised.listeners", "broker.rack", "log.dirs"]
    );
}

#[test]
fn an_unresolved_placeholder_is_rejected_with_its_cause() {
    for (value, cause) in [
        ("${env:UNSET}", "variable UNSET is not set"),
        ("${env:UNSET:-/data}", "takes no path or default value"),
        ("${vault:a:b}", "config.providers does not list vault"),
        (
            "${x:a}\nconfig.providers=x",
            "config.providers.x.class is not set",
        ),
        ("${file:/none:data}", "cannot read /none"),
        ("${file:/etc/a/node.properties:x}", "has no key x"),
        ("${file:data}", "the path is missing"),
        ("${dir:/etc/a:none}", "cannot read /etc/a/none"),
        ("${dir:/etc:a/rack}", "is not a file name"),
        ("${DATA}/kafka", "a placeholder is ${PROVIDER:KEY}"),
        ("${env:HOST", "a placeholder is ${PROVIDER:KEY}"),
        ("${file:/etc/a/node.properties:nested}", "another one"),
    ] {
        for key in ["log.dirs", "broker.rack", "ottla.cluster.id"] {
            assert_rejected(load_with_providers(&format!("{key}={value}")), cause);
        }
    }
    assert_rejected(load("log.dirs=${env:HOST}"), "does not list env");
}

#[test]
fn a_key_without_effect_keeps_an_unresolved_placeholder_where_kafka_does() {
    let config = load_with_providers("ssl.key.password=${hunter2:x}").unwrap();
    let warnings = config.warnings().join("\n");
    assert!(warnings.contains("ssl.key.password: config.providers cannot resolve"));
    assert!(!warnings.contains(SECRET));
    assert_rejected(
        load_with_providers("ssl.key.password=${file:/none:x}"),
        "cannot read",
    );
    assert_rejected(load_with_providers("num.io.threads=${env:X}"), "is not set");
}

#[test]
fn provider_parameters_restrict_what_is_read() {
    let paths = "config.providers.dir.param.allowed.paths=/etc/a\n\
                 config.providers.file.param.allowed.paths=/etc/ab";
    for value in [
        "${dir:/etc/ab:rack}",
        "${dir:/etc/a/../ab:rack}",
        "${dir:etc/a:rack}",
        "${file:/etc/a/node.properties:data}",
    ] {
        let result = load_with_providers(&format!("{paths}\nbroker.rack={value}"));
        assert_rejected(result, "is outside config.providers.");
    }
    for pattern in ["", "HOS", "OST", "H|X"] {
        let result = load_with_providers(&format!(
            "config.providers.env.param.allowlist.pattern={pattern}\nbroker.rack=${{env:HOST}}"
        ));
        assert_rejected(result, "HOST does not match");
    }
}

#[test]
fn an_invalid_provider_is_rejected_even_if_unused() {
    for (line, cause) in [
        (
            "env.class=com.example.Vault",
            "com.example.Vault is not supported",
        ),
        ("env.param.allowlist.pattern=a)|(b", "regular expression"),
        ("dir.param.allowed.paths=etc", "not an absolute path"),
        ("file.param.allowed.paths=/none", "cannot read /none"),
    ] {
        assert_rejected(
            load_with_providers(&format!("config.providers.{line}")),
            cause,
        );
    }
    let wrong_class = "config.providers.env.param.allowed.paths";
    let config = load_with_providers(&format!("{wrong_class}=/etc")).unwrap();
    assert_eq!(config.unknown_keys, [wrong_class]);
}

#[test]
fn no_error_or_warning_contains_a_resolved_value() {
    let keys = ottla_core::config::BROKER_KEYS.iter().map(|key| key.name);
    let keys = keys.chain(own_keys::KEYS).chain(ottla_balancer::KEYS);
    let mut rejected = 0;
    for key in keys.chain(["listener.name.a.max.connections"]) {
        for form in [
            "@",
            "@,@",
            "@:1",
            "@://h:1",
            "@://h:1,@://h:2",
            "PLAINTEXT:@",
        ] {
            let value = form.replace('@', "${env:SECRET}");
            let output = match load_with_providers(&format!("{key}={value}")) {
                Ok(config) => config.warnings().join("\n"),
                Err(message) => {
                    rejected += 1;
                    message
                }
            };
            assert!(!output.to_lowercase().contains(SECRET), "{key}: {output}");
        }
    }
    assert!(rejected > 1000, "{rejected}");
    assert_eq!(
        load_with_providers("num.partitions=${env:SECRET}").unwrap_err(),
        "Invalid value resolved from ${env:SECRET} for configuration num.partitions: \
         Not a 32-bit number"
    );
}

#[test]
fn a_zookeeper_mode_file_is_rejected_and_a_leftover_key_is_not() {
    for more in ["", "process.roles=", "controller.quorum.voters=1@h:9093"] {
        let file = format!("broker.id=1\nzookeeper.connect=zk:2181\n{more}");
        assert_rejected(load(&file), "ZooKeeper mode is not supported");
    }
    let config = load("process.roles=broker,controller\nzookeeper.connect=zk:2181").unwrap();
    assert_eq!(config.unknown_keys, ["zookeeper.connect"]);
}

#[test]
fn a_key_that_only_looks_like_a_known_key_is_rejected() {
    for (line, cause) in [
        (
            "Log.Dirs=/a",
            "not read as log.dirs: keys are case-sensitive",
        ),
        ("LOG_DIRS=/a", "separated by dots"),
        ("log.dirs\u{a0}=\u{a0}/a", "a non-breaking space (U+00A0)"),
        ("log.dirs\u{a0}/a", "a non-breaking space"),
        ("\u{a0} log.dirs=/a", "a non-breaking space"),
        ("\u{feff}log.dirs=/a", "a byte order mark"),
        ("log.\u{200b}dirs=/a", "an invisible character (U+200B)"),
        ("“log.dirs”=/a", "a quote"),
        ("log.dirs＝/a", "a non-ASCII character (U+FF1D)"),
        ("Ottla.Direct.IO=false", "case-sensitive"),
        ("ZooKeeper.connect=zk:2181", "case-sensitive"),
    ] {
        assert_rejected(load(&format!("node.id=1\n{line}")), cause);
    }
    let config = load("Log.Dirs=/a\nlog.dirs=/b").unwrap();
    assert_eq!(config.log_dirs, [Path::new("/b")]);
    assert!(config.file_warnings()[0].contains("case-sensitive"));
}

#[test]
fn stray_text_in_a_value_is_named() {
    for (line, cause) in [
        ("num.partitions=\"3\"", "in quotes"),
        ("num.partitions=3 # three", "a comment needs its own line"),
        ("num.partitions=３", "a non-ASCII character (U+FF13)"),
        ("log.retention.ms=1\u{a0}000", "a non-breaking space"),
        ("listeners=“PLAINTEXT://:9092”", "in quotes"),
        ("controller.quorum.voters='1@h:9093'", "in quotes"),
        ("log.dirs=‘/a’", "in quotes"),
        (
            "listeners=C://:1\ncontroller.listener.names='C'",
            "in quotes",
        ),
        (
            "metadata.log.dir=/a # fast disk",
            "a comment needs its own line",
        ),
        ("log.dir=C:\\temp", "an invisible character (U+0009)"),
    ] {
        assert_rejected(load(line), cause);
    }
    assert_rejected(Host::with(&[]).load(b"log.dirs=\x93/a\x94"), "in quotes");
    let config = load("broker.rack=\"north\"").unwrap();
    assert!(config.file_warnings()[0].contains("broker.rack: the value is in quotes"));
    // A directory that already has such a name still opens.
    let host = Host::with(&["\"a\""]);
    assert_eq!(host.log_dirs("log.dirs=\"a\""), [Path::new("\"a\"")]);
}

#[test]
fn a_file_that_configures_nothing_is_reported() {
    assert_rejected(load("{\\rtf1\\ansi\nfoo=1}"), "no key is a broker");
    assert!(load("# comment\n").unwrap().warnings()[0].contains("empty"));
}

#[test]
fn letter_case_and_blanks_around_values_are_ignored() {
    let config = load(
        "ottla.direct.io=FALSE \nottla.metrics.listeners=127.0.0.1:9404\t\n\
         ottla.cluster.id=abc \nottla.reserve.bytes=7 \nnum.partitions=\u{a0}3\u{a0}\n\
         inter.broker.listener.name=plaintext",
    )
    .unwrap();
    assert!(!config.direct_io);
    assert_eq!(config.metrics_address.as_deref(), Some("127.0.0.1:9404"));
    assert_eq!(config.cluster_id.as_deref(), Some("abc"));
    assert_eq!(config.reserve_bytes, 7);
    assert_eq!(config.get_i64("num.partitions"), 3);
    assert_eq!(config.inter_broker_listener(), "PLAINTEXT");
    let spaced = load("log.dirs=/a,\u{a0}/b\u{a0}").unwrap();
    assert_eq!(spaced.log_dirs, ["/a", "/b"].map(Path::new));
    let unset = load("ottla.metrics.listeners=\nottla.cluster.id= ").unwrap();
    assert_eq!((unset.metrics_address, unset.cluster_id), (None, None));
}

#[test]
fn a_controller_address_that_does_not_parse_is_rejected() {
    let voters = "process.roles=broker\ncontroller.quorum.voters=2@CONTROLLER://::1:9093";
    let config = load(voters).unwrap();
    let settings = crate::metadata::MetadataSettings::new(&config);
    assert_eq!(settings.configured_voters[0].endpoint.host, "::1");
    assert_rejected(
        load(&format!("{voters},3@h")),
        "expected ID@HOST:PORT, got 3@h",
    );
    assert_rejected(
        load("controller.quorum.bootstrap.servers=h"),
        "expected HOST:PORT",
    );
}

#[test]
fn a_non_ascii_directory_is_the_one_that_holds_the_data() {
    // The last two end in a byte that is white space in Latin-1.
    for (written, kafka) in [
        ("/däta", "/dÃ¤ta"),
        ("/città", "/cittÃ\u{a0}"),
        ("/Å", "/Ã\u{85}"),
    ] {
        for (formatted, expected) in [
            (None, written),
            (Some(written), written),
            (Some(kafka), kafka),
        ] {
            let host = Host::with(formatted.as_slice());
            for key in ["log.dirs", "log.dir", "metadata.log.dir"] {
                let config = host.load(format!("{key}={written}")).unwrap();
                assert_eq!(config.metadata_log_dir, Path::new(expected));
                assert!(config.file_warnings()[0].contains("Latin-1"));
            }
        }
        let both = Host::with(&[written, kafka]).load(format!("log.dirs={written}"));
        assert_rejected(both, "both spellings hold data");
    }
}

#[test]
fn all_directory_keys_use_the_same_spelling() {
    let config = Host::with(&["/a", "/Ã¤"]).load("log.dirs=/a,/ä,/ß\ncordoned.log.dirs=/ä");
    let config = config.unwrap();
    assert_eq!(config.log_dirs, ["/a", "/Ã¤", "/Ã\u{9f}"].map(Path::new));
    assert_eq!(config.cordoned_log_dirs(), [Path::new("/Ã¤")]);
}

#[test]
fn escapes_overrides_and_latin_1_files_have_one_spelling() {
    let host = Host::with(&["/ä", "/Ã¤"]);
    assert_eq!(host.log_dirs("log.dirs=/\\u00e4"), [Path::new("/ä")]);
    assert_eq!(host.log_dirs(b"log.dirs=/\xe4"), [Path::new("/ä")]);
    let overrides = ["log.dirs=/ä".to_owned()];
    let config = BrokerConfig::load(Some("log.dirs=/ä".as_bytes()), &overrides, &host).unwrap();
    assert_eq!(config.log_dirs, [Path::new("/ä")]);
    assert_eq!(config.warnings(), [""; 0]);
}

#[test]
fn directories_that_release_0_1_created_from_a_windows_1252_file_open() {
    let host = Host::with(&["/cittÃ", "/\u{80}"]);
    let mixed = b"# \xe4\nlog.dirs=/citt\xc3\xa0";
    assert_eq!(host.log_dirs(mixed), [Path::new("/cittÃ")]);
    assert_eq!(host.log_dirs(b"log.dirs=/\x80"), [Path::new("/\u{80}")]);
}

#[test]
fn data_under_a_name_that_cannot_be_used_blocks_a_new_directory() {
    let host = Host::with(&["/d/${env:COUNT}"]);
    let file = format!("{PROVIDER_KEYS}log.dirs=/d/${{env:COUNT}}");
    assert_rejected(host.load(file), "literally named /d/${env:COUNT}");
    let meta = OsStr::from_bytes(b"/\xe4/meta.properties");
    let host = Host([(meta.into(), String::new())].into());
    assert_rejected(host.load(b"log.dirs=/\xe4"), "encoded as Latin-1");
}
