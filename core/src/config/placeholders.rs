//! Config provider placeholders (KIP-297, KIP-421): `${provider:key}` and `${provider:path:key}`.
//!
//! A placeholder runs from `${` to the next `}` and contains at least one colon. The first two
//! colons separate its parts, so a key may contain colons and a path may not. Substitution is a
//! single pass: a provider's value is never searched for placeholders.

use alloc::string::String;

/// One placeholder in a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Placeholder<'a> {
    /// The whole placeholder, from `${` to `}`.
    pub text: &'a str,
    /// The provider's name in `config.providers`.
    pub provider: &'a str,
    /// The file or directory. Empty if the placeholder has two parts.
    pub path: &'a str,
    /// The property, file name or variable to read.
    pub key: &'a str,
}

impl<'a> Placeholder<'a> {
    /// Parses text that starts with `${` and ends with `}`.
    fn parse(text: &'a str) -> Option<Self> {
        let (provider, rest) = text[2..text.len() - 1].split_once(':')?;
        let (path, key) = rest.split_once(':').unwrap_or(("", rest));
        Some(Self {
            text,
            provider,
            path,
            key,
        })
    }
}

/// Replaces each placeholder in `value` with the result of `resolve`, and stops at the first error.
pub fn substitute<E>(
    value: &str,
    mut resolve: impl FnMut(Placeholder<'_>) -> Result<String, E>,
) -> Result<String, E> {
    let mut result = String::new();
    let mut rest = value;
    while let Some(start) = rest.find("${")
        && let Some(length) = rest[start..].find('}')
    {
        let (before, text) = rest[..=start + length].split_at(start);
        result.push_str(before);
        match Placeholder::parse(text) {
            Some(placeholder) => result.push_str(&resolve(placeholder)?),
            None => result.push_str(text),
        }
        rest = &rest[start + length + 1..];
    }
    result.push_str(rest);
    Ok(result)
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn placeholders_are_delimited_and_split_as_in_kafka() {
        for (value, expected) in [
            ("${env:A}", "<env||A>"),
            ("${env::A}", "<env||A>"),
            ("a${file:/p:k}b${env:É}c", "a<file|/p|k>b<env||É>c"),
            ("${file:/p:a:b}", "<file|/p|a:b>"),
            ("${x}${env:A}}", "${x}<env||A>}"),
            ("${x${env:A}", "<x${env||A>"),
            ("${file:${env:A}:k}", "<file|${env|A>:k}"),
            ("${} $env:A ${env:A", "${} $env:A ${env:A"),
        ] {
            let parts = substitute(value, |found| {
                Ok::<_, ()>(format!("<{}|{}|{}>", found.provider, found.path, found.key))
            });
            assert_eq!(parts.as_deref(), Ok(expected));
        }
    }

    #[test]
    fn a_resolved_value_is_not_substituted_again() {
        let result = substitute("${env:A}", |found| match found.key {
            "A" => Ok("${env:B}".into()),
            _ => Err(()),
        });
        assert_eq!(result.as_deref(), Ok("${env:B}"));
    }

    proptest! {
        #[test]
        fn text_outside_placeholders_is_preserved(value in "[${}:aé]{0,24}") {
            let result = substitute(&value, |found| Ok::<_, ()>(found.text.into()));
            prop_assert_eq!(result, Ok(value));
        }
    }
}
