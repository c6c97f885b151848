//! Object stores: a folder, memory, and with the `cloud` feature S3, GCS and Azure.
//!
//! A name is a relative path with `/` as its separator. A completed write is durable. A write that
//! fails or is dropped may still take effect, even later.

mod folder;
mod location;
mod memory;
#[cfg(test)]
mod tests;

#[cfg(feature = "cloud")]
#[doc(inline)]
pub use ottla_cloud as cloud;
#[doc(inline)]
pub use ottla_objects::{ObjectStore, ObjectWriter, Version};

#[doc(hidden)]
pub use self::folder::{FolderWriter, found, sync_parent};
pub use self::{folder::FolderStore, location::Location, memory::MemoryStore};

fn version_of(contents: &[u8]) -> Version {
    let digest = ring::digest::digest(&ring::digest::SHA256, contents);
    Version {
        tag: Some(format!("{digest:?}")),
        generation: None,
    }
}
