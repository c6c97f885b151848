//! Syntax checks for values that Kafka hands to Java's libraries: durations and regular
//! expressions.

/// Whether Java's `Duration.parse` accepts `text` (`PnDTnHnMn.nS`) and the result is not negative.
pub(crate) fn is_duration(text: &str) -> bool {
    duration_nanos(&text.to_ascii_uppercase()).is_some_and(|nanos| nanos >= 0)
}

pub(crate) fn duration_nanos(text: &str) -> Option<i128> {
    const SECOND: i128 = 1_000_000_000;
    let body = text.strip_prefix(['+', '-']).unwrap_or(text);
    let body = body.strip_prefix('P')?;
    let (days, mut time) = body.split_once('T').unwrap_or((body, ""));
    if body.is_empty() || body.ends_with('T') {
        return None;
    }
    let number = |digits: &str| digits.parse::<i64>().ok().map(i128::from);
    let mut nanos = match days {
        "" => 0,
        days => number(days.strip_suffix('D')?)? * 86_400 * SECOND,
    };
    for (unit, seconds) in [('H', 3600), ('M', 60)] {
        if let Some((count, rest)) = time.split_once(unit) {
            nanos += number(count)? * seconds * SECOND;
            time = rest;
        }
    }
    if !time.is_empty() {
        let seconds = time.strip_suffix('S')?;
        let (whole, fraction) = seconds.split_once(['.', ',']).unwrap_or((seconds, ""));
        if fraction.len() > 9 || !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let sign = if whole.starts_with('-') { -1 } else { 1 };
        nanos += number(whole)? * SECOND + sign * number(&alloc::format!("{fraction:0<9}"))?;
    }
    i64::try_from(nanos / SECOND).ok()?;
    Some(if text.starts_with('-') { -nanos } else { nanos })
}

/// Whether Java's `Pattern.compile` is certain to reject `pattern`: for unbalanced brackets, a
/// quantifier with nothing to repeat, or a backslash at the end. Other errors are not found.
pub(crate) fn is_malformed_regex(pattern: &str) -> bool {
    // Quoted sections and the comments flag change what brackets mean.
    if pattern.contains("\\Q") || pattern.contains('#') {
        return false;
    }
    let (mut groups, mut classes) = (0_usize, 0_usize);
    // The previous character; a letter stands for an escape sequence.
    let mut previous = '|';
    let mut chars = pattern.chars().peekable();
    while let Some(mut c) = chars.next() {
        match c {
            '\\' => match chars.next() {
                None => return true,
                Some('c') if chars.next().is_none() => return true,
                Some(_) => c = 'e',
            },
            '[' => {
                classes += 1;
                chars.next_if_eq(&'^');
                // At the start of a class it is a literal.
                chars.next_if_eq(&']');
            }
            ']' => classes = classes.saturating_sub(1),
            _ if classes > 0 => {}
            '(' => groups += 1,
            ')' if groups == 0 => return true,
            ')' => groups -= 1,
            '*' | '+' if matches!(previous, '|' | '(') => return true,
            '?' if previous == '|' => return true,
            _ => {}
        }
        previous = c;
    }
    groups > 0 || classes > 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_follow_javas_syntax_and_are_not_negative() {
        for valid in ["PT1H", "p1dt2h3m4.5s", "P0D", "PT-1H61M", "-PT-1S", "PT1,S"] {
            assert!(is_duration(valid), "{valid}");
        }
        for invalid in [
            "", "P", "PT", "P1DT", "P1Y", "1h", "-PT1H", "PT-0.5S", "PT1M1H",
        ] {
            assert!(!is_duration(invalid), "{invalid}");
        }
    }

    #[test]
    fn only_patterns_that_java_rejects_are_malformed() {
        for valid in [
            "a.*",
            "(?i)[a-z(]+\\(x{1}",
            "[]]",
            "a]",
            "[a[b]]",
            "\\Q(\\E",
            "\\|*",
        ] {
            assert!(!is_malformed_regex(valid), "{valid}");
        }
        for invalid in ["(", "a)", "[a", "*a", "a|+", "(*)", "a\\"] {
            assert!(is_malformed_regex(invalid), "{invalid}");
        }
    }
}
