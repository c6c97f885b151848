//! Whether a store gives a name once, which is all that a load rests on.
//!
//! Places that speak S3's protocol may not know the condition under which a file is put there (`If-None-Match`), and take it
//! all the same: then two loaders could both decide on a range, and what the second one loaded would be there twice.

use super::{LoadError, Store};

/// A file that stays. So loaders that begin at once do not take it from each other, and whoever was killed here has left nothing
/// to put right. Readers of tables leave it out, as all that is in this folder.
const NAME: &str = "_ottla/first";

fn name(topic: &str) -> String {
    format!("{topic}/{NAME}")
}

/// Has the store answer for the first time. Changes nothing.
pub(super) async fn meet<S: Store>(store: &S, topic: &str) -> Result<(), LoadError> {
    store.read(&name(topic)).await?;
    Ok(())
}

/// Puts a file in place twice, where the store's kind alone is no promise. One refusal is proof, whoever was the first.
pub(super) async fn hold<S: Store>(store: &S, topic: &str) -> Result<(), LoadError> {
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
    fn a_store_that_replaces_what_is_there_is_found_out_each_time_and_others_never() {
        let store = MemoryStore::default();
        for _ in 0..3 {
            assert!(hold(&store, "t").now_or_never().unwrap().is_ok());
        }
        assert_eq!(store.inner().files["t/_ottla/first"], b"the first stays\n");
        store.inner().replaces = true;
        for _ in 0..3 {
            let told = hold(&store, "t").now_or_never().unwrap();
            assert!(matches!(told, Err(LoadError::Replaces)));
        }
    }
}
