//! Parses JAAS login configuration: the value of `sasl.jaas.config`, and login configuration files.
//!
//! ```text
//! file:   NAME { ENTRY... };
//! entry:  MODULE FLAG KEY=VALUE... ;
//! ```
//!
//! Most of the text is secret, so an error gives a line number and quotes nothing.

use alloc::{collections::BTreeMap, format, string::String, vec::Vec};

use super::{Secret, sasl::Mechanism};

const FLAGS: [&str; 4] = ["required", "requisite", "sufficient", "optional"];

/// Prefixes of the options of other token validators: Strimzi's, Confluent's and Kafka's unsecured.
const VALIDATOR_OPTIONS: [&str; 3] = ["oauth.", "publicKeyPath", "unsecuredValidator"];

/// The configuration of one login module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoginModule {
    /// The Java class, with its package.
    pub class: String,
    /// The options, by key.
    pub options: BTreeMap<String, Secret>,
}

impl LoginModule {
    /// Kafka's module for a mechanism, without options.
    #[doc(hidden)]
    #[must_use]
    pub fn of(mechanism: Mechanism) -> Self {
        let kafkas = |class| format!("org.apache.kafka.common.security.{class}");
        let class = match mechanism {
            Mechanism::Plain => kafkas("plain.PlainLoginModule"),
            Mechanism::Scram(_) => kafkas("scram.ScramLoginModule"),
            Mechanism::OauthBearer => kafkas("oauthbearer.OAuthBearerLoginModule"),
            Mechanism::Gssapi => "com.sun.security.auth.module.Krb5LoginModule".into(),
        };
        Self {
            class,
            options: BTreeMap::new(),
        }
    }

    /// The class without its package, such as `PlainLoginModule`.
    #[must_use]
    pub fn simple_name(&self) -> &str {
        self.class.rsplit('.').next().unwrap_or_default()
    }

    /// The value of an option.
    #[must_use]
    pub fn option(&self, key: &str) -> Option<&str> {
        self.options.get(key).map(Secret::expose)
    }

    /// Whether an option is `true`, in any case.
    #[must_use]
    pub fn flag(&self, key: &str) -> bool {
        self.option(key)
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }
}

/// The sections of a login configuration file, by name.
pub type JaasFile = BTreeMap<String, Vec<LoginModule>>;

/// A syntax error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid JAAS configuration in line {line}: expected {expected}")]
pub struct JaasError {
    line: usize,
    expected: &'static str,
}

/// Parses the value of `sasl.jaas.config`.
///
/// # Errors
/// Unless the text is exactly one entry.
pub fn parse_entry(text: &str) -> Result<LoginModule, JaasError> {
    let mut parser = Parser::new(text);
    let module = parser.entry()?;
    match parser.is_at_end() {
        true => Ok(module),
        false => Err(parser.error("only one login module")),
    }
}

/// Whether a whole value is one that a template or a start script was meant to replace.
#[doc(hidden)]
#[must_use]
pub fn is_placeholder(value: &str) -> bool {
    let name = value.strip_prefix("${").and_then(|it| it.strip_suffix('}'));
    name.is_some_and(|name| !name.contains(['{', '}']))
}

/// The module that a listener uses for `mechanism`, given the modules of its section or entry.
///
/// # Errors
/// If a module or an option asks for a check that Ottla lacks, or the credentials are missing.
#[doc(hidden)]
pub fn server_module(mechanism: Mechanism, modules: &[LoginModule]) -> Result<LoginModule, String> {
    let known = Mechanism::ALL.map(|it| LoginModule::of(it).class);
    if let Some(custom) = modules.iter().find(|it| !known.contains(&it.class)) {
        return Err(format!(
            "the login module {} is not supported",
            custom.class
        ));
    }
    let mut merged = LoginModule::of(mechanism);
    let mut own = Vec::from_iter(modules.iter().filter(|it| it.class == merged.class));
    if own.is_empty() && matches!(mechanism, Mechanism::Plain | Mechanism::Gssapi) {
        return Err(format!("the login module {} is missing", merged.class));
    }
    // Kafka takes a PLAIN user's password from the first module that has the user.
    if mechanism != Mechanism::Plain {
        own.truncate(1);
    }
    merged
        .options
        .extend(own.iter().rev().flat_map(|it| it.options.clone()));
    for (key, value) in &merged.options {
        if is_placeholder(value.expose()) {
            return Err(format!(
                "{key} is an unresolved placeholder; use config.providers"
            ));
        }
        if VALIDATOR_OPTIONS
            .iter()
            .any(|prefix| key.starts_with(prefix))
        {
            return Err(format!(
                "the option {key} is not supported; use sasl.oauthbearer.* keys"
            ));
        }
    }
    Ok(merged)
}

/// The path that `-Djava.security.auth.login.config` has in the options of a JVM.
#[must_use]
pub fn file_in_jvm_options(options: &str) -> Option<&str> {
    let words = options.split_whitespace();
    let mut paths = words.filter_map(|it| it.strip_prefix("-Djava.security.auth.login.config="));
    // Java also accepts `==`.
    paths.next_back().map(|path| path.trim_start_matches('='))
}

/// Parses a file of the kind that `java.security.auth.login.config` names.
///
/// # Errors
/// If the syntax is invalid, or a section name is repeated.
pub fn parse_file(text: &str) -> Result<JaasFile, JaasError> {
    let mut parser = Parser::new(text.trim_start_matches('\u{feff}'));
    let mut file = JaasFile::new();
    while !parser.is_at_end() {
        let name = parser.word("a section name")?;
        parser.expect('{', "`{` after the section name")?;
        let mut modules = Vec::new();
        while !parser.accept('}') {
            modules.push(parser.entry()?);
        }
        parser.expect(';', "`;` after `}`")?;
        if file.insert(name, modules).is_some() {
            return Err(parser.error("each section name only once"));
        }
    }
    Ok(file)
}

struct Parser<'a> {
    text: &'a str,
    rest: &'a str,
}

impl<'a> Parser<'a> {
    fn new(text: &'a str) -> Self {
        Self { text, rest: text }
    }

    fn entry(&mut self) -> Result<LoginModule, JaasError> {
        let class = self.word("the class of a login module")?;
        let expected = "required, requisite, sufficient or optional after the login module";
        if !FLAGS.contains(&&*self.word(expected)?.to_ascii_lowercase()) {
            return Err(self.error(expected));
        }
        let mut options = BTreeMap::new();
        while !self.accept(';') {
            let key = self.word("an option, or `;` at the end of the entry")?;
            self.expect('=', "`=` after an option's key; quote values with symbols")?;
            options.insert(key, self.word("a value after `=`")?.into());
        }
        Ok(LoginModule { class, options })
    }

    /// Skips white space and comments.
    fn is_at_end(&mut self) -> bool {
        loop {
            self.rest = self.rest.trim_start_matches(|c| c <= ' ');
            // One slash also starts a comment in Java. Within a value, that would cut a password.
            let read = &self.text[..self.text.len() - self.rest.len()];
            let is_apart = read
                .chars()
                .next_back()
                .is_none_or(|c| c <= ' ' || c == ';');
            let comment = if let Some(opened) = self.rest.strip_prefix("/*") {
                opened.split_once("*/")
            } else if self.rest.starts_with(if is_apart { "/" } else { "//" }) {
                self.rest.split_once(['\n', '\r'])
            } else {
                return self.rest.is_empty();
            };
            self.rest = comment.map_or("", |(_, rest)| rest);
        }
    }

    fn accept(&mut self, symbol: char) -> bool {
        let is_next = !self.is_at_end() && self.rest.starts_with(symbol);
        if is_next {
            self.rest = &self.rest[1..];
        }
        is_next
    }

    fn expect(&mut self, symbol: char, expected: &'static str) -> Result<(), JaasError> {
        match self.accept(symbol) {
            true => Ok(()),
            false => Err(self.error(expected)),
        }
    }

    /// A bare word or a quoted string.
    fn word(&mut self, expected: &'static str) -> Result<String, JaasError> {
        if let Some(quote) = ['"', '\''].into_iter().find(|quote| self.accept(*quote)) {
            return self.quoted(quote);
        }
        let is_in_word =
            |c: char| c.is_ascii_alphanumeric() || "._-$*".contains(c) || c >= '\u{a0}';
        let len = self.rest.find(|c| !is_in_word(c));
        let (word, rest) = self.rest.split_at(len.unwrap_or(self.rest.len()));
        if word.is_empty() {
            return Err(self.error(expected));
        }
        self.rest = rest;
        Ok(word.into())
    }

    /// The rest of a string, with the escapes of Java's `StreamTokenizer`.
    fn quoted(&mut self, quote: char) -> Result<String, JaasError> {
        let (mut value, mut chars) = (String::new(), self.rest.chars());
        loop {
            let next = match chars.next() {
                Some(next) if next == quote => break,
                Some('\\') => unescape(&mut chars),
                next => next.filter(|next| !matches!(next, '\n' | '\r')),
            };
            value.push(next.ok_or_else(|| self.error("a closing quote"))?);
        }
        self.rest = chars.as_str();
        Ok(value)
    }

    fn error(&self, expected: &'static str) -> JaasError {
        let read = &self.text[..self.text.len() - self.rest.len()];
        let line = read.matches('\n').count() + 1;
        JaasError { line, expected }
    }
}

/// The character that the text after a backslash stands for.
fn unescape(chars: &mut core::str::Chars<'_>) -> Option<char> {
    let first = chars.next()?;
    let Some(mut code) = first.to_digit(8) else {
        let control = "abfnrtv".chars().zip("\x07\x08\x0c\n\r\t\x0b".chars());
        let mut control = control.filter(|(letter, _)| *letter == first);
        return Some(control.next().map_or(first, |(_, control)| control));
    };
    for _ in 0..if first <= '3' { 2 } else { 1 } {
        let Some(digit) = chars.clone().next().and_then(|next| next.to_digit(8)) else {
            break;
        };
        code = code * 8 + digit;
        chars.next();
    }
    char::from_u32(code)
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString as _;

    use super::*;

    #[test]
    fn entry_has_bare_and_quoted_options_and_comments() {
        let text = "a.b.PlainLoginModule REQUIRED /* x=y */ username=ann // z\n\
                    password = \"p \\\"\\101\\n;'\" 'user_a@b'='\"' tokenauth=True;";
        let module = parse_entry(text).unwrap();
        assert_eq!(module.simple_name(), "PlainLoginModule");
        assert_eq!(module.option("username"), Some("ann"));
        assert_eq!(module.option("password"), Some("p \"A\n;'"));
        assert_eq!(module.option("user_a@b"), Some("\""));
        assert!(module.flag("tokenauth") && module.options.len() == 4);
    }

    #[test]
    fn file_has_sections_with_several_modules() {
        let text =
            "\u{feff}KafkaServer {\r\n A required;\r\n B optional x=y;\r\n};\nssl.KafkaServer {};";
        let file = parse_file(text).unwrap();
        assert_eq!((file["KafkaServer"].len(), file.len()), (2, 2));
        assert!(parse_file("A {}; A {};").is_err() && parse_file("A { B required;").is_err());
    }

    #[test]
    fn comment_starts_with_one_slash_and_ends_at_a_carriage_return() {
        let module = parse_entry("M required a=old // x\r a=new\n / b=c\n;").unwrap();
        assert_eq!(
            (module.option("a"), module.option("b")),
            (Some("new"), None)
        );
        assert!(parse_entry("M required a=b/c\n;").is_err());
    }

    #[test]
    fn server_merges_plain_modules_and_rejects_what_it_cannot_check() {
        let class = LoginModule::of(Mechanism::Plain).class;
        let module = |mechanism, more: &str| {
            let file = parse_file(&format!("S {{ {class} required user_a=x {more}; }};")).unwrap();
            server_module(mechanism, &file["S"])
        };
        let second = format!("; {class} required user_a=y user_b=z");
        let merged = module(Mechanism::Plain, &second).unwrap();
        assert_eq!(
            [merged.option("user_a"), merged.option("user_b")],
            [Some("x"), Some("z")]
        );
        for (mechanism, more, cause) in [
            (
                Mechanism::Plain,
                "; my.PlainLoginModule required",
                "my.PlainLoginModule",
            ),
            (
                Mechanism::Plain,
                "user_b=\"${B}\"",
                "user_b is an unresolved",
            ),
            (
                Mechanism::Plain,
                "oauth.check.audience=true",
                "oauth.check.audience",
            ),
            (Mechanism::Gssapi, "", "Krb5LoginModule is missing"),
        ] {
            assert!(
                module(mechanism, more).unwrap_err().contains(cause),
                "{cause}"
            );
        }
    }

    #[test]
    fn errors_give_the_line_and_quote_nothing() {
        for (text, expected) in [
            ("", "line 1: expected the class"),
            ("M hunter2;", "required, requisite"),
            ("M required\npassword=hunter2", "line 2: expected an option"),
            ("M required password=\"hunter2;", "closing quote"),
            ("M required password=x hunter2;", "`=`"),
            ("M required password=hunter2!;", "an option"),
            ("M required password=;", "a value"),
            ("M required; N required;", "only one"),
        ] {
            let message = parse_entry(text).unwrap_err().to_string();
            assert!(message.contains(expected), "{text}: {message}");
            assert!(!message.contains("hunter2"));
        }
    }
}
