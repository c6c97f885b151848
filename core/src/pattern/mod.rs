//! Matches whole names against the RE2 patterns of requests, in bounded memory and bounded turns.
//!
//! A pattern becomes a lazy DFA without capture groups. A known transition costs one lookup. A new
//! one visits each state of the NFA at most once, and that visit is the unit of work.

mod classes;
mod syntax;
#[cfg(test)]
mod tests;

use alloc::{
    collections::{BTreeMap, VecDeque},
    string::String,
    vec::Vec,
};

use regex_automata::{
    Anchored, Input,
    hybrid::dfa::{Cache, DFA},
    nfa::thompson::{self, WhichCaptures},
};

use crate::limits::{
    PATTERN_CACHE_BYTES_MAX, PATTERN_DFA_BYTES_MAX, PATTERN_NAME_WORK_MAX, PATTERN_NFA_BYTES_MAX,
    PATTERN_RESULTS_BYTES_MAX, PATTERN_TURN_WORK, PATTERNS_CACHED_MAX,
};

/// The memory of a stored result, without the bytes of its name.
const RESULT_OVERHEAD_BYTES: usize = 64;

/// Why a pattern is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PatternError {
    /// It is not in RE2's syntax.
    #[error("{0}")]
    Syntax(&'static str),
    /// It exceeds a limit, which has this value and unit.
    #[error("it exceeds the limit of {0} {1}")]
    Limit(usize, &'static str),
}

const TOO_LARGE: PatternError = PatternError::Limit(PATTERN_NFA_BYTES_MAX, "bytes when compiled");
const TOO_SLOW: PatternError = PatternError::Limit(PATTERN_NAME_WORK_MAX, "steps for one name");

#[derive(Clone, Debug)]
struct Automaton {
    dfa: DFA,
    cache: Cache,
}

impl Automaton {
    fn new(pattern: &str, is_ascii: bool) -> Result<Self, PatternError> {
        let config = thompson::Config::new()
            .which_captures(WhichCaptures::None)
            .nfa_size_limit(Some(PATTERN_NFA_BYTES_MAX));
        let nfa = thompson::Compiler::new()
            .configure(config)
            .build_from_hir(&syntax::parse(pattern, is_ascii)?)
            .map_err(|_| TOO_LARGE)?;
        let least = DFA::config().get_minimum_cache_capacity(&nfa);
        let capacity = least.map_err(|_| TOO_LARGE)? + PATTERN_DFA_BYTES_MAX;
        let dfa = DFA::builder()
            .configure(DFA::config().cache_capacity(capacity))
            .build_from_nfa(nfa)
            .map_err(|_| TOO_LARGE)?;
        let cache = dfa.create_cache();
        Ok(Self { dfa, cache })
    }

    /// Whether the name matches, and the work of the new transitions.
    fn run(&mut self, name: &str) -> Result<(bool, usize), PatternError> {
        let Self { dfa, cache } = self;
        let start = dfa.start_state_forward(cache, &Input::new(name).anchored(Anchored::Yes));
        let (mut state, mut work) = (start.map_err(|_| TOO_SLOW)?, 0);
        for byte in name.bytes() {
            if state.is_dead() {
                return Ok((false, work));
            }
            if state.is_tagged() || dfa.next_state_untagged(cache, state, byte).is_unknown() {
                work += dfa.get_nfa().states().len();
            }
            if work > PATTERN_NAME_WORK_MAX {
                return Err(TOO_SLOW);
            }
            state = dfa.next_state(cache, state, byte).map_err(|_| TOO_SLOW)?;
        }
        let end = dfa.next_eoi_state(cache, state).map_err(|_| TOO_SLOW)?;
        Ok((end.is_match(), work))
    }

    fn bytes(&self) -> usize {
        self.dfa.get_nfa().memory_usage() + self.cache.memory_usage()
    }
}

/// A compiled pattern.
#[derive(Clone, Debug)]
pub(crate) struct Matcher {
    pattern: String,
    /// For ASCII names, which all topic names are. It has one state for `\pL`, not hundreds.
    ascii: Automaton,
    /// Compiled for the first other name.
    unicode: Option<Automaton>,
    /// The names that needed new transitions, which a full DFA forgets.
    results: BTreeMap<String, bool>,
    results_bytes: usize,
}

impl Matcher {
    pub(crate) fn new(pattern: &str) -> Result<Self, PatternError> {
        Ok(Self {
            pattern: pattern.into(),
            ascii: Automaton::new(pattern, true)?,
            unicode: None,
            results: BTreeMap::new(),
            results_bytes: 0,
        })
    }

    /// Whether the whole name matches, and the work of the new transitions.
    pub(crate) fn run(&mut self, name: &str) -> Result<(bool, usize), PatternError> {
        if let Some(is_match) = self.results.get(name) {
            return Ok((*is_match, 0));
        }
        let automaton = match &mut self.unicode {
            _ if name.is_ascii() => &mut self.ascii,
            Some(unicode) => unicode,
            missing => missing.insert(Automaton::new(&self.pattern, false)?),
        };
        let (is_match, work) = automaton.run(name)?;
        if work > 0 && self.results_bytes < PATTERN_RESULTS_BYTES_MAX {
            self.results.insert(name.into(), is_match);
            self.results_bytes += name.len() + RESULT_OVERHEAD_BYTES;
        }
        Ok((is_match, work))
    }

    fn bytes(&self) -> usize {
        let unicode = self.unicode.as_ref().map_or(0, Automaton::bytes);
        self.pattern.len() + self.ascii.bytes() + unicode + self.results_bytes
    }
}

/// The recently used patterns, the latest first.
#[derive(Debug, Default)]
pub struct PatternCache(VecDeque<Matcher>);

impl PatternCache {
    /// Matches as many of the first names as one turn allows, and at least one if there is any.
    ///
    /// # Errors
    /// If the pattern is invalid or exceeds a limit.
    pub fn match_some<'a>(
        &mut self,
        pattern: &str,
        names: impl IntoIterator<Item = &'a str>,
    ) -> Result<Vec<bool>, PatternError> {
        let position = self.0.iter().position(|it| it.pattern == pattern);
        let cached = position.and_then(|at| self.0.remove(at));
        let mut matcher = cached.map_or_else(|| Matcher::new(pattern), Ok)?;
        let (mut results, mut total) = (Vec::new(), 0);
        for name in names {
            let (is_match, work) = matcher.run(name)?;
            results.push(is_match);
            total += work + name.len();
            if total >= PATTERN_TURN_WORK {
                break;
            }
        }
        let mut bytes = matcher.bytes();
        self.0.truncate(PATTERNS_CACHED_MAX - 1);
        self.0.retain(|it| {
            bytes += it.bytes();
            bytes <= PATTERN_CACHE_BYTES_MAX
        });
        self.0.push_front(matcher);
        Ok(results)
    }
}
