//! Checks that a store supports put-if-absent, on which exactly-once loading depends.
//!
//! Some S3-compatible stores ignore `If-None-Match` and accept the write. Two loaders could then
//! both commit a range and duplicate its records.

use super::{LoadError, Store};

/// The probe file. It is never removed, so concurrent checks do not interfere and a crash needs no
/// clean-up. Table readers skip its directory.
const NAME: &str = "_ottla/first";

fn name(topic: &str) -> String {
    format!("{topic}/{NAME}")
}

/// Sends a first request to the store. Writes nothing.
pub(super) async fn check_reachable<S: Store>(store: &S, topic: &str) -> Result<(), LoadError> {
    store.read(&name(topic)).await?;
    Ok(())
}

/// Puts the probe file twice, if the store needs the check. One rejection proves support,
/// regardless of which loader wrote the file.
pub(super) async fn check_conditional_put<S: Store>(
    store: &S,
    topic: &str,
) -> Result<(), LoadError> {
    if !store.needs_conditional_put_check() {
        return Ok(());
    }
    for text in ["the first stays\n", "the second is refused\n"] {
        if !store.put_new(&name(topic), text.into()).await? {
            return Ok(());
        }
    }
    Err(LoadError::Replaces)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::load::testing::MemoryStore;

    #[test]
    fn check_fails_every_time_only_for_store_that_overwrites() {
        let store = MemoryStore::default();
        for _ in 0..3 {
            assert!(
                check_conditional_put(&store, "t")
                    .now_or_never()
                    .unwrap()
                    .is_ok()
            );
        }
        assert_eq!(store.inner().files["t/_ottla/first"], b"the first stays\n");
        store.inner().replaces = true;
        for _ in 0..3 {
            let result = check_conditional_put(&store, "t").now_or_never().unwrap();
            assert!(matches!(result, Err(LoadError::Replaces)));
        }
    }
}
