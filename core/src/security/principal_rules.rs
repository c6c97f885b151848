//! `ssl.principal.mapping.rules` (KIP-371): maps a certificate's subject to a user name.
//!
//! A rule is `DEFAULT`, or `RULE:PATTERN/REPLACEMENT/` with an optional `L` or `U`. Commas separate
//! rules, and may also occur in them.

use alloc::{string::String, vec::Vec};

use super::{Principal, java_regex::JavaRegex};

/// Why a list of rules is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RuleError {
    /// A rule does not have this form.
    #[error("a rule must be DEFAULT or {0}")]
    Syntax(&'static str),
    /// A regular expression does not compile.
    #[error(
        "a rule's regular expression is invalid or too large; look-around and back-references are \
         not supported"
    )]
    Pattern,
}

const SYNTAX: RuleError = RuleError::Syntax("RULE:PATTERN/REPLACEMENT/[L|U]");

/// The case conversion at the end of a rule.
#[derive(Clone, Copy, Debug)]
pub(super) enum Case {
    Keep,
    Lower,
    Upper,
}

impl Case {
    /// Splits a leading `L` or `U` from `text`.
    pub(super) fn split(text: &str) -> (Self, &str) {
        match text.split_at_checked(1) {
            Some(("L", rest)) => (Self::Lower, rest),
            Some(("U", rest)) => (Self::Upper, rest),
            _ => (Self::Keep, text),
        }
    }

    pub(super) fn apply(self, name: String) -> String {
        match self {
            Self::Keep => name,
            Self::Lower => name.to_lowercase(),
            Self::Upper => name.to_uppercase(),
        }
    }
}

#[derive(Clone, Debug)]
struct Rule {
    /// `None` for `DEFAULT`.
    pattern: Option<JavaRegex>,
    replacement: String,
    case: Case,
}

/// The rules of one listener. The first that matches a subject applies.
#[derive(Clone, Debug)]
pub struct PrincipalRules(Vec<Rule>);

impl PrincipalRules {
    /// Parses the key's value.
    ///
    /// # Errors
    /// If a rule is malformed.
    pub fn parse(text: &str) -> Result<Self, RuleError> {
        let (mut rules, mut rest) = (Vec::new(), text);
        loop {
            rest = rest.trim_start_matches(|c: char| c == ',' || c.is_whitespace());
            if rest.is_empty() {
                return Ok(Self(rules));
            }
            let rule;
            (rule, rest) = parse_rule(rest)?;
            rules.push(rule);
            rest = rest.trim_start();
            if !rest.is_empty() && !rest.starts_with(',') {
                return Err(SYNTAX);
            }
        }
    }

    /// The principal of a subject in RFC 2253 form, or `None` if no rule matches.
    #[must_use]
    pub fn principal(&self, subject: &str) -> Option<Principal> {
        let name = self.0.iter().find_map(|rule| match &rule.pattern {
            None => Some(subject.into()),
            Some(pattern) => pattern.matches(subject).then(|| {
                let name = pattern.replace(subject, &rule.replacement, true);
                rule.case.apply(name)
            }),
        });
        Some(Principal::user(&name?))
    }
}

fn parse_rule(text: &str) -> Result<(Rule, &str), RuleError> {
    if let Some(rest) = text.strip_prefix("DEFAULT") {
        let rule = Rule {
            pattern: None,
            replacement: String::new(),
            case: Case::Keep,
        };
        return Ok((rule, rest));
    }
    let (pattern, rest) = until_slash(text.strip_prefix("RULE:").ok_or(SYNTAX)?)?;
    let (replacement, rest) = until_slash(rest)?;
    let (case, rest) = Case::split(rest);
    let rule = Rule {
        pattern: Some(JavaRegex::new(pattern)?),
        replacement: replacement.into(),
        case,
    };
    Ok((rule, rest))
}

/// Splits at the first slash that is not escaped.
fn until_slash(text: &str) -> Result<(&str, &str), RuleError> {
    let mut chars = text.char_indices();
    loop {
        match chars.next().ok_or(SYNTAX)? {
            (at, '/') => return Ok((&text[..at], &text[at + 1..])),
            (_, '\\') => drop(chars.next()),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_matching_rule_gives_the_name() {
        let text = "RULE:^CN=(.*?),OU=Service.*$/$1/L,\n RULE:^CN=([^,]{1,9}),O=(.*)$/$1@$2/U , \
                    RULE:^CN=a\\/b$/c\\/d/";
        let rules = PrincipalRules::parse(text).unwrap();
        let name = |subject| rules.principal(subject).map(|it| it.name().clone());
        assert_eq!(name("CN=Ann,OU=Services,O=x").unwrap(), *"ann");
        assert_eq!(name("CN=bob,O=x").unwrap(), *"BOB@X");
        assert_eq!(name("CN=a/b").unwrap(), *"c/d");
        assert_eq!(name("O=x,CN=bob,O=x"), None);
        let default = PrincipalRules::parse("DEFAULT").unwrap();
        assert_eq!(default.principal("CN=a"), Some(Principal::user("CN=a")));
    }

    #[test]
    fn malformed_rule_is_rejected() {
        for text in ["default", "DEFAULTX", "RULE:a/b", "RULE:a/b/X", "RULE:(/b/"] {
            assert!(PrincipalRules::parse(text).is_err(), "{text}");
        }
    }
}
