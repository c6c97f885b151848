//! Parses `--add-scram` into the metadata record of a user's SCRAM credential (RFC 5802).

use base64::{Engine as _, engine::general_purpose::STANDARD};
use ottla_core::security::scram::{Credential, ITERATIONS_MAX, ITERATIONS_MIN, ScramMechanism};
use ottla_io::Random;
use ottla_wire::metadata::UserScramCredentialRecord;

/// A plain password, or one that has already been salted and hashed.
enum Secret {
    Password(String),
    Salted(Vec<u8>),
}

/// Parses `SCRAM-SHA-256=[name=alice,password=secret]`, the syntax of `kafka-storage.sh`.
/// `iterations` and `salt` (base64) are optional, and `saltedpassword` (base64) may replace the
/// password.
///
/// # Errors
/// A description of the problem, which never contains the secret.
pub(super) fn credential(
    io: &impl Random,
    text: &str,
) -> Result<UserScramCredentialRecord, String> {
    let (mechanism, fields) = text
        .trim()
        .split_once('=')
        .ok_or("no `=` after the mechanism")?;
    let mechanism = ScramMechanism::parse(mechanism)
        .ok_or("the mechanism must be SCRAM-SHA-256 or SCRAM-SHA-512")?;
    let fields = fields.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
    let fields = fields.ok_or("the fields must be enclosed in brackets")?;
    let (mut name, mut salt, mut iterations) = (None, None, ITERATIONS_MIN);
    let (mut password, mut salted) = (None, None);
    for field in fields.split(',') {
        let (key, value) = field.split_once('=').ok_or("a field has no `=`")?;
        let quoted = value.strip_prefix('"').and_then(|it| it.strip_suffix('"'));
        let value = quoted.unwrap_or(value);
        let bytes = || {
            let bytes = STANDARD.decode(value);
            bytes.map_err(|_| format!("{key} is not valid base64"))
        };
        match key {
            "name" => name = Some(value),
            "salt" => salt = Some(bytes()?),
            "password" => password = Some(value.to_owned()),
            "saltedpassword" => salted = Some(bytes()?),
            "iterations" => {
                let count = value.parse().ok();
                let count = count.filter(|it| (ITERATIONS_MIN..=ITERATIONS_MAX).contains(it));
                iterations = count.ok_or_else(|| {
                    format!("iterations must be from {ITERATIONS_MIN} to {ITERATIONS_MAX}")
                })?;
            }
            _ => return Err(format!("unknown field `{key}`")),
        }
    }
    let name = name.filter(|name| !name.is_empty());
    let name = name.ok_or("no name is given")?;
    let secret = match (password, salted) {
        (Some(password), _) => Secret::Password(password),
        (None, Some(_)) if salt.is_none() => return Err("saltedpassword requires a salt".into()),
        (None, Some(salted)) => Secret::Salted(salted),
        (None, None) => return Err("no password is given".into()),
    };
    let salt = salt.unwrap_or_else(|| {
        let mut salt = vec![0; 16];
        io.fill_random(&mut salt);
        salt
    });
    let salted = match secret {
        Secret::Salted(salted) => salted,
        Secret::Password(password) => mechanism.salt(&password, &salt, iterations),
    };
    let credential = Credential::from_salted(mechanism, &salted, &salt, iterations);
    Ok(credential.into_record(name.into(), mechanism))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU8, Ordering};

    use super::*;

    /// Returns different bytes on each call.
    #[derive(Default)]
    struct Counting(AtomicU8);

    impl Random for Counting {
        fn fill_random(&self, bytes: &mut [u8]) {
            bytes.fill(self.0.fetch_add(1, Ordering::Relaxed));
        }
    }

    const SALT: &str = "salt=W22ZaJ0SNY7soEsUEjb6gQ==";

    fn read(text: &str) -> Result<UserScramCredentialRecord, String> {
        credential(&Counting::default(), text)
    }

    /// The password and salt are from the example in RFC 7677. The expected keys were computed with
    /// Python's hashlib.
    #[test]
    fn keys_match_the_rfc_7677_example() {
        for (mechanism, number, stored, server) in [
            (
                "SCRAM-SHA-256",
                1,
                "WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=",
                "wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU=",
            ),
            (
                "SCRAM-SHA-512",
                2,
                "6AAub3065EYRmyFpM2RNwqK+eGnrkYuEWbXn19LsEmBqzu8QaCXNc1FwpnX9NhH2hK/60dzj9DoO5DvVkOHbvg==",
                "jZHbYjC1aHh0/hKbxyBuGFjDrgjgKTT1esA7awWiKcRZ0o/0b1yWEebBeSVkkCFewf91nLDfKF24mvD5nmE6rA==",
            ),
        ] {
            let text = format!("{mechanism}=[name=\"user\",{SALT},password=pencil]");
            let record = read(&text).unwrap();
            assert_eq!((&*record.name, record.mechanism), ("user", number));
            assert_eq!(record.iterations, 4096);
            assert_eq!(STANDARD.encode(&record.stored_key), stored);
            assert_eq!(STANDARD.encode(&record.server_key), server);
        }
    }

    #[test]
    fn salted_password_yields_the_same_record_as_the_password() {
        let read = |secret| read(&format!("SCRAM-SHA-256=[name=user,{SALT},{secret}]"));
        let salted = read("saltedpassword=xKSVEDI6tPlSysH6mUQZOeeOp01r6B3fcJbodRPcYV0=");
        assert_eq!(salted, read("password=pencil"));
    }

    #[test]
    fn default_salt_differs_for_each_credential() {
        let random = Counting::default();
        let text = "SCRAM-SHA-512=[name=user,iterations=8192,password=a=b]";
        let [one, other] = [(); 2].map(|()| credential(&random, text).unwrap());
        assert_ne!(one.salt, other.salt);
        assert_eq!(one.iterations, 8192);
    }

    #[test]
    fn parse_errors_name_the_problem_and_omit_the_secret() {
        for (text, expected) in [
            ("SCRAM-SHA-256", "no `=`"),
            ("SCRAM-MD5=[name=a,password=pencil]", "SCRAM-SHA-512"),
            ("SCRAM-SHA-256=name=a,password=pencil", "brackets"),
            ("SCRAM-SHA-256=[name=a]", "no password"),
            ("SCRAM-SHA-256=[password=pencil]", "no name"),
            (
                "SCRAM-SHA-256=[name=a,password=pencil,pencil]",
                "has no `=`",
            ),
            (
                "SCRAM-SHA-256=[name=a,iterations=99,password=pencil]",
                "4096 to 16384",
            ),
            (
                "SCRAM-SHA-256=[name=a,saltedpassword=cGVuY2ls]",
                "requires a salt",
            ),
            (
                "SCRAM-SHA-256=[name=a,salt=pencil!,password=b]",
                "salt is not valid base64",
            ),
            ("SCRAM-SHA-256=[name=a,pass=pencil]", "unknown field `pass`"),
        ] {
            let message = read(text).unwrap_err();
            assert!(
                message.contains(expected) && !message.contains("pencil"),
                "{text}: {message}"
            );
        }
    }
}
