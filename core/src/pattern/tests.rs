use alloc::format;

use proptest::prelude::*;

use super::*;

#[test]
fn corners_of_the_syntax_match_as_in_re2() {
    for (pattern, matching, other) in [
        ("a|ab", "ab", "abc"),
        (r"[\w-.]+", "a-.", "a,"),
        (r"[]a&&[-]+", "]&[-", "b"),
        (r"${env}|{x}|a{,2}|a{01}", "a{,2}", "a"),
        (r"\Qa.\E+\Q(", "a..(", "a.a.("),
        (r"\055\x2d\x{2D}\_\<", "---_<", "-"),
        (r"a\B.\b.", "ab-", "a-b"),
        (r"\pL{1,249}\P{^Nd}", "a1", "aa"),
        (r"\p{Greek}.", "αé", "aé"),
        (r"(?i)\x{212a}[^a](?-i:b)c", "kbbC", "kAbc"),
        (r"((?i)a)(?<n>b)[[:^digit:]]", "Abc", "ABc"),
        (r"(?m)a$\n^(?s:.).", "a\n\nb", "a\n\n\n"),
    ] {
        let results = PatternCache::default().match_some(pattern, [matching, other]);
        assert_eq!(results.unwrap(), [true, false], "{pattern}");
    }
}

#[test]
fn what_re2_lacks_is_a_syntax_error() {
    let patterns = r"* a** a++ a{1001} a{2,1} (?=a) (?x)a (?i-) (a)\1 a)(b ( [a [b-a] \Z \u0041 \ [[:no:]] \p{Alpha} (?<n>)(?<n>)";
    for pattern in patterns.split(' ') {
        assert!(
            matches!(Matcher::new(pattern), Err(PatternError::Syntax(_))),
            "{pattern}"
        );
    }
}

#[test]
fn size_and_depth_are_limited_and_parentheses_are_free() {
    assert_eq!(Matcher::new("((a{999}){999}){999}").err(), Some(TOO_LARGE));
    let nested = |depth, end: &str| Matcher::new(&("(".repeat(depth) + "a" + &end.repeat(depth)));
    assert!(nested(5000, ")").is_ok() && nested(crate::limits::PATTERN_DEPTH_MAX, ")+").is_ok());
    assert!(matches!(nested(5000, ")+"), Err(PatternError::Limit(..))));
    assert!(Matcher::new(&"(a)".repeat(5000)).unwrap().bytes() < 1 << 20);
    let long = Matcher::new("(a{1000}){30}")
        .unwrap()
        .run(&"a".repeat(30_000));
    assert_eq!(long, Err(TOO_SLOW));
}

#[test]
fn first_match_takes_turns_and_a_repeated_one_takes_one() {
    let names: Vec<String> = (0..300)
        .map(|n| format!("team-{n:04}.payments.v1"))
        .collect();
    let patterns: Vec<String> = (0..300)
        .map(|n| format!(r"(^team-{n:04}\.payments\..*)"))
        .collect();
    let (mut cache, pattern) = (PatternCache::default(), patterns.join("|"));
    for is_repeated in [false, true] {
        let (mut results, mut turns) = (Vec::new(), 0);
        while results.len() < names.len() {
            let rest = names[results.len()..].iter().map(String::as_str);
            results.extend(cache.match_some(&pattern, rest).unwrap());
            turns += 1;
        }
        assert_eq!(results, [true; 300]);
        assert_eq!(turns == 1, is_repeated);
    }
}

#[test]
fn cache_evicts_the_least_recently_used_pattern() {
    let mut cache = PatternCache::default();
    for n in 0..=PATTERNS_CACHED_MAX {
        cache.match_some(&format!("{n}"), []).unwrap();
    }
    assert_eq!(
        (cache.0.len(), &*cache.0.back().unwrap().pattern),
        (PATTERNS_CACHED_MAX, "1")
    );
    cache.0[2].results_bytes = PATTERN_CACHE_BYTES_MAX;
    cache.match_some("new", []).unwrap();
    assert_eq!(cache.0.len(), 3);
}

proptest! {
    #[test]
    fn both_automata_agree_on_ascii_names(
        pattern in r"(\(\?i\))?([ksſé.|*?^]|\[\^?[ksſé]\]|\\[wWbB]|\\[pP]N){0,4}",
        name in "[ksS1-]{0,2}",
    ) {
        let run = |is_ascii| Automaton::new(&pattern, is_ascii)?.run(&name).map(|it| it.0);
        prop_assert_eq!(run(true), run(false));
    }
}
