//! The interface of an object store. Programs use it as `ottla_io::objects`. It is a crate so that
//! `ottla-cloud` and `ottla-io` compile side by side.

use std::{fmt, io::Result, ops::Range};

use bytes::Bytes;
use futures_util::future::BoxFuture;

/// Identifies the contents of an object. A store may derive it from them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    #[doc(hidden)]
    pub tag: Option<String>,
    #[doc(hidden)]
    pub generation: Option<String>,
}

/// A bucket, or a part of one.
pub trait ObjectStore: fmt::Debug + Send + Sync + 'static {
    /// Reads a whole object, or returns `None` if it does not exist. It sees every completed write.
    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<(Bytes, Version)>>>;

    /// Reads a part of an object. Fails with `NotFound` if it does not exist. A part that extends
    /// past the end fails or is shortened.
    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> BoxFuture<'a, Result<Bytes>>;

    /// Atomically writes an object if it has the `expected` version; `None` expects no object.
    /// Returns the new version, or `None` if the condition does not hold. A store that has retried
    /// the request may return `None` although the first attempt has succeeded.
    fn put_if<'a>(
        &'a self,
        name: &'a str,
        contents: Bytes,
        expected: Option<&'a Version>,
    ) -> BoxFuture<'a, Result<Option<Version>>>;

    /// Starts to write an object whose name is never used again. A part of it may be visible early.
    fn create<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Box<dyn ObjectWriter>>>;

    /// The names of all objects below `directory`, relative to it. The list may be outdated.
    fn list<'a>(&'a self, directory: &'a str) -> BoxFuture<'a, Result<Vec<String>>>;

    /// Deletes an object, if it exists.
    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>>;

    /// Removes what is left of a directory whose objects have been deleted.
    fn remove_directory<'a>(&'a self, directory: &'a str) -> BoxFuture<'a, Result<()>> {
        let _ = directory;
        Box::pin(async { Ok(()) })
    }
}

/// An object that is being written.
pub trait ObjectWriter: Send {
    /// Appends bytes.
    fn write(&mut self, bytes: Bytes) -> BoxFuture<'_, Result<()>>;

    /// Completes the object.
    fn finish(self: Box<Self>) -> BoxFuture<'static, Result<()>>;
}
