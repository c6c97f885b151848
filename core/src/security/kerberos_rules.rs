//! `sasl.kerberos.principal.to.local.rules`: maps a Kerberos name to a user name, in the syntax of
//! `auth_to_local`.

use alloc::{string::String, vec::Vec};

use super::{Principal, RuleError, java_regex::JavaRegex, principal_rules::Case};

const SYNTAX: RuleError =
    RuleError::Syntax("RULE:[N:FORMAT](REGEX)s/PATTERN/REPLACEMENT/[g][/L|/U]");

#[derive(Clone, Debug)]
struct Rule {
    /// The number of components in the names that the rule applies to.
    components: usize,
    format: String,
    filter: Option<JavaRegex>,
    /// The pattern, its replacement, and whether all matches are replaced.
    substitution: Option<(JavaRegex, String, bool)>,
    case: Case,
}

/// The rules of one listener. The first that matches a name applies. `None` stands for `DEFAULT`.
#[derive(Clone, Debug)]
pub struct KerberosRules(Vec<Option<Rule>>);

impl KerberosRules {
    /// Parses the key's value, a comma-separated list.
    ///
    /// # Errors
    /// If a rule is malformed.
    pub fn parse(text: &str) -> Result<Self, RuleError> {
        let rules = text.split(',').map(str::trim).map(|rule| match rule {
            "DEFAULT" => Ok(None),
            rule => Rule::parse(rule).map(Some),
        });
        rules.collect::<Result<_, _>>().map(Self)
    }

    /// The principal of `service/host@REALM` or `user@REALM`. `None` if no rule matches, or if the
    /// result is not a simple name.
    #[must_use]
    pub fn principal(&self, name: &str, default_realm: &str) -> Option<Principal> {
        let (components, realm) = name.split_once('@')?;
        let parts: Vec<&str> = [realm].into_iter().chain(components.split('/')).collect();
        // An escaped separator would let one name pass for another.
        if parts.len() > 3 || name.contains('\\') || realm.contains(['@', '/']) {
            return None;
        }
        let short = self.0.iter().find_map(|rule| match rule {
            None => (realm == default_realm).then(|| parts[1].into()),
            Some(rule) => rule.apply(&parts),
        })?;
        (!short.contains(['/', '@'])).then(|| Principal::user(&short))
    }
}

impl Rule {
    fn parse(text: &str) -> Result<Self, RuleError> {
        let split = |text, at| str::split_once(text, at).ok_or(SYNTAX);
        let (count, rest) = split(text.strip_prefix("RULE:[").ok_or(SYNTAX)?, ':')?;
        let (format, mut rest) = split(rest, ']')?;
        let (mut filter, mut substitution) = (None, None);
        if let Some(opened) = rest.strip_prefix('(') {
            let pattern;
            (pattern, rest) = split(opened, ')')?;
            filter = Some(JavaRegex::new(pattern)?);
        }
        if let Some(opened) = rest.strip_prefix("s/") {
            let (pattern, opened) = split(opened, '/')?;
            let (replacement, flags) = split(opened, '/')?;
            let is_global = flags.starts_with('g');
            rest = &flags[usize::from(is_global)..];
            substitution = Some((JavaRegex::new(pattern)?, replacement.into(), is_global));
        }
        let (case, rest) = Case::split(rest.strip_prefix('/').unwrap_or(rest));
        let rule = Self {
            components: count.parse().map_err(|_| SYNTAX)?,
            format: format.into(),
            filter,
            substitution,
            case,
        };
        let has_valid_format = rule.format(&["", "", ""][..=rule.components.min(2)]);
        match rest.is_empty() && has_valid_format.is_some() {
            true => Ok(rule),
            false => Err(SYNTAX),
        }
    }

    /// The format with `$0` replaced by the realm, and `$1` and `$2` by the components.
    fn format(&self, parts: &[&str]) -> Option<String> {
        let mut pieces = self.format.split('$');
        let mut result = String::from(pieces.next()?);
        for piece in pieces {
            let digits = piece.bytes().take_while(u8::is_ascii_digit).count();
            result.push_str(parts.get(piece[..digits].parse::<usize>().ok()?)?);
            result.push_str(&piece[digits..]);
        }
        Some(result)
    }

    fn apply(&self, parts: &[&str]) -> Option<String> {
        let applies = parts.len() - 1 == self.components;
        let mut name = self.format(parts).filter(|_| applies)?;
        if !self.filter.as_ref().is_none_or(|it| it.matches(&name)) {
            return None;
        }
        if let Some((pattern, replacement, is_global)) = &self.substitution {
            name = pattern.replace(&name, replacement, *is_global);
        }
        Some(self.case.apply(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_matching_rule_gives_the_name() {
        let text = r"RULE:[1:$1@$0](.*@AD\.ORG)s/@.*///L, RULE:[2:$1-$2](db-.*)s/\./_/g/U,
                     RULE:[1:$1@$0](raw.*),DEFAULT";
        let rules = KerberosRules::parse(text).unwrap();
        for (name, expected) in [
            ("Ann@AD.ORG", Some("ann")),
            ("db/a.b.c@OTHER", Some("DB-A_B_C")),
            ("kafka/host@HOME", Some("kafka")),
            ("kafka/host@OTHER", None),
            ("raw@HOME", None),
            (r"admin\@HOME@OTHER", None),
            ("a/b/c@HOME", None),
        ] {
            let principal = rules.principal(name, "HOME");
            assert_eq!(principal, expected.map(Principal::user), "{name}");
        }
    }

    #[test]
    fn malformed_rule_is_rejected() {
        for text in [
            "",
            "RULE:[x:$1]",
            "RULE:[1:$2]",
            "RULE:[1:$]",
            "RULE:[1:$1]s/a/",
            "RULE:[1:$1]X",
        ] {
            assert!(KerberosRules::parse(text).is_err(), "{text}");
        }
    }
}
