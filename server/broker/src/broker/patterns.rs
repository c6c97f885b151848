//! Matches the patterns of requests on one separate thread, where the requests take turns.

use std::sync::Arc;

use ottla_core::pattern::PatternCache;
use ottla_io::Io;
use ottla_wire::{ErrorCode, Str};
use tokio::sync::Mutex;

/// A node's compiled patterns. The mutex is fair.
#[derive(Debug, Default)]
pub(crate) struct Patterns(Arc<Mutex<PatternCache>>);

impl Patterns {
    /// The items whose whole name matches, or an error and its message.
    pub(crate) async fn filter<I: Io, T: Send + 'static>(
        &self,
        io: &I,
        pattern: &Str,
        items: Vec<T>,
        name: fn(&T) -> &str,
    ) -> Result<Vec<T>, (ErrorCode, Str)> {
        let (mut rest, mut matching) = (items.into_iter(), Vec::new());
        loop {
            // The task holds the lock, because it runs to its end even if the client disconnects.
            let (mut cache, pattern) = (Arc::clone(&self.0).lock_owned().await, pattern.clone());
            let turn = io.spawn_compute("match-pattern", move || {
                (
                    cache.match_some(&pattern, rest.as_slice().iter().map(name)),
                    rest,
                )
            });
            let Ok((results, items)) = turn.await else {
                return Err((
                    ErrorCode::CoordinatorNotAvailable,
                    "The broker is shutting down.".into(),
                ));
            };
            rest = items;
            let results = results.map_err(|error| {
                let message =
                    format!("The pattern is not a valid RE2 regular expression: {error}.");
                (ErrorCode::InvalidRegularExpression, Str::from(message))
            })?;
            let matched = results.into_iter().zip(&mut rest);
            matching.extend(matched.filter_map(|(is_match, item)| is_match.then_some(item)));
            if rest.as_slice().is_empty() {
                return Ok(matching);
            }
        }
    }
}
