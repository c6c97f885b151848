//! The JVM's settings on a host in memory.

use proptest::prelude::*;

use super::*;
use crate::security::{
    jaas::{JaasFile, LoginModule},
    sasl::Mechanism,
};

/// Variables and files, by name.
struct Machine<'a>(&'a [(&'a str, &'a str)]);

impl Host for Machine<'_> {
    fn variable(&self, name: &str) -> Option<String> {
        Some(self.0.iter().find(|it| it.0 == name)?.1.into())
    }

    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, String> {
        Ok(self.variable(path).map(Into::into))
    }

    fn locate(&self, path: &str) -> Option<String> {
        self.variable(path).map(|_| path.into())
    }
}

fn with_options(options: &str) -> Jvm {
    Jvm::read(&Machine(&[("KAFKA_OPTS", options)]))
}

fn password(jvm: &Jvm, text: &str) -> Result<String, String> {
    let mut file = JaasFile::new();
    jvm.add_jaas_file(
        &mut file,
        format!("S {{ M required p=\"{text}\"; }};").as_bytes(),
    )?;
    Ok(file["S"][0].option("p").unwrap().into())
}

#[test]
fn options_have_the_precedence_and_quoting_of_their_source() {
    let jvm = Jvm::read(&Machine(&[
        ("JAVA_TOOL_OPTIONS", "-Da='x y' -Db=1"),
        ("KAFKA_HEAP_OPTS", "-Xmx1g -Db=2"),
        ("KAFKA_OPTS", "-Db=\"3\" -Dc=1 @/arguments"),
        ("_JAVA_OPTIONS", "\"-Dc=2\""),
        (
            "/arguments",
            "# -Da=no\n-Dd=\"x\\\n  y\\t\" -XX:VMOptionsFile=/options",
        ),
        ("/options", "-De==f"),
    ]));
    let values = ["a", "b", "c", "d", "e"].map(|name| jvm.get(name).unwrap());
    assert_eq!(values, ["x y", "\"3\"", "2", "xy\t", "=f"]);
}

#[test]
fn options_that_cannot_be_read_fail_the_check() {
    for (name, value) in [
        ("KAFKA_OPTS", "@/missing"),
        ("KAFKA_OPTS", "@/loop"),
        ("KAFKA_OPTS", "\"-Da.b=hunter2\""),
        ("KAFKA_OPTS", "-Djava.security.properties=/missing"),
        ("JDK_JAVA_OPTIONS", "-Da='hunter2"),
    ] {
        let jvm = Jvm::read(&Machine(&[(name, value), ("/loop", "@/loop")]));
        let error = jvm.check(Layer::Tls).unwrap_err();
        assert!(
            error.contains(name) && !error.contains("hunter2"),
            "{error}"
        );
    }
}

#[test]
fn jaas_values_expand_as_in_java() {
    let jvm = with_options("-Da=1 -Dnested=${a} -Dempty");
    for (text, expected) in [
        ("x${a}${/}${empty}${a}", Ok("x1/1")),
        ("${nested}", Ok("${a}")),
        ("${{a}}${a}${a", Ok("${{a}}1${a")),
        ("${b}", Err("p in S: the system property b is not set")),
        ("${empty}", Err("p in S: ${empty} is empty")),
        (
            "hun${ter}2",
            Err("p in S: a ${...} in the value names no system property"),
        ),
    ] {
        assert_eq!(
            password(&jvm, text).as_deref().map_err(|it| &**it),
            expected
        );
    }
}

#[test]
fn jaas_files_come_from_the_option_the_security_file_or_the_home_directory() {
    let both = "-Djava.security.properties=/s -Djava.security.auth.login.config=";
    for (options, expected) in [
        (String::new(), "/h/.java.login.config"),
        (format!("{both}file:///a%20b"), "/a b,/h/c"),
        (format!("{both}=/a"), "/a"),
    ] {
        let jvm = Jvm::read(&Machine(&[
            ("KAFKA_OPTS", &options),
            ("HOME", "/h"),
            ("/h/.java.login.config", ""),
            ("/s", "login.config.url.1=file:${user.home}/c"),
        ]));
        let paths = Vec::from_iter(jvm.jaas_files().unwrap().into_iter().map(|it| it.0));
        assert_eq!(paths.join(","), expected);
    }
}

#[test]
fn restriction_is_rejected_only_where_its_layer_is_used() {
    let harmless = "-Djava.security.egd=file:/dev/urandom -Dsun.security.krb5.debug=true \
                    -Dcom.sun.management.jmxremote.ssl=false -Djdk.tls.ephemeralDHKeySize=2048";
    for option in [
        "-Dcom.sun.net.ssl.checkRevocation=true",
        "-Djavax.net.ssl.trustStore=",
        "-Djavax.net.ssl.truststore=/a",
        "-Djdk.tls.namedGroups=secp384r1",
        "-Djdk.tls.server.protocols=TLSv1.3",
    ] {
        let jvm = with_options(&format!("{harmless} {option}"));
        let named = format!(": {} in KAFKA_OPTS.", option.split('=').next().unwrap());
        assert!(
            jvm.check(Layer::Tls).unwrap_err().contains(&named),
            "{option}"
        );
        assert_eq!(
            jvm.check(Layer::Sasl).and(jvm.check(Layer::Kerberos)),
            Ok(())
        );
    }
}

#[test]
fn installed_security_file_is_rejected_if_it_is_stricter_than_ottla() {
    for (line, is_accepted) in [
        (
            "jdk.tls.disabledAlgorithms=SSLv3, TLSv1.1, DH keySize < 2048, ECDH",
            true,
        ),
        ("jdk.tls.disabledAlgorithms=SSLv3, TLSv1.2", false),
        (
            "jdk.certpath.disabledAlgorithms=SHA1, RSA keySize < 2048",
            true,
        ),
        ("jdk.certpath.disabledAlgorithms=RSA keySize < 3072", false),
        ("security.provider.1=SUN", true),
        ("security.provider.12=BCFIPS", false),
        ("networkaddress.cache.ttl=30", true),
    ] {
        let jvm = Jvm::read(&Machine(&[
            ("JAVA_HOME", "/j"),
            ("/j/conf/security/java.security", line),
        ]));
        assert_eq!(jvm.check(Layer::Tls).is_ok(), is_accepted, "{line}");
    }
}

#[test]
fn login_obeys_kafkas_lists_and_trusts_the_jvms_store() {
    let complete = |options: &str| {
        let mut module = LoginModule::of(Mechanism::OauthBearer);
        let get = |_: &str| Some("https://a".into());
        let completed =
            with_options(options).complete_login(Mechanism::OauthBearer, &mut module, &get);
        completed.map(|()| module)
    };
    let module = complete("-Djavax.net.ssl.trustStore=/t").unwrap();
    assert_eq!(module.option("ssl.truststore.location"), Some("/t"));
    for (name, allowing, forbidding) in [
        ("sasl.oauthbearer.allowed.urls", "x,https://a", "https://ab"),
        ("allowed.login.modules", &module.class, "a.B"),
        ("disallowed.login.modules", "a.B", &module.class),
    ] {
        assert!(complete(&format!("-Dorg.apache.kafka.{name}={allowing}")).is_ok());
        let error = complete(&format!("-Dorg.apache.kafka.{name}={forbidding}")).unwrap_err();
        assert!(error.contains(name), "{error}");
    }
}

#[test]
fn kerberos_options_precede_the_translated_file() {
    let file =
        "title\ninclude /i\n  [LibDefaults]\r\ndefault_realm='B'\nx=\n[realms]\nB =\n{ kdc=c, d\n}";
    let config =
        |options: &str| with_options(options).krb5_config(&Machine(&[("/etc/krb5.conf", file)]));
    let expected = "[libdefaults]\ndefault_realm = A\n[realms]\nA = {\nkdc = a:89\nkdc = b\n}\n\
                    include /i\n[libdefaults]\ndefault_realm = B\nx = \"\"\n\
                    [realms]\nB = {\nkdc = c\nkdc = d\n}\n";
    let both = "-Djava.security.krb5.realm=A -Djava.security.krb5.kdc=a:89:b";
    assert_eq!(config(both), Ok(Some(expected.into())));
    assert_eq!(config(""), Ok(None));
    assert!(config("-Djava.security.krb5.realm=A").is_err());
    assert!(config("-Djava.security.krb5.conf=/missing").is_err());
}

proptest! {
    #[test]
    fn placeholder_gives_its_value_or_an_error(
        name in "[a-z.]{1,6}",
        around in "[a-z}é]{0,3}",
        value in proptest::option::of("[!-~]{1,8}"),
    ) {
        let jvm = with_options(&value.as_ref().map(|it| format!("-D{name}={it}")).unwrap_or_default());
        let expanded = password(&jvm, &format!("{around}${{{name}}}{around}"));
        prop_assert_eq!(expanded.ok(), value.map(|it| [&*around, &it, &around].concat()));
    }

    #[test]
    fn unknown_security_property_is_named_without_its_value(
        at in 0..policy::NAMESPACES.len(),
        name in "x[a-zA-Z]{1,8}",
    ) {
        let (prefix, layers) = policy::NAMESPACES[at];
        let error = with_options(&format!("-D{prefix}{name}=hunter2")).check(layers[0]).unwrap_err();
        prop_assert!(error.contains(&name) && !error.contains("hunter2"));
    }
}
