//! Ottla's I/O traits (disk, network, clock, randomness, tasks and object stores) and their
//! production backends.
//!
//! The broker and the client are generic over [`Io`]. In production they use [`real`], which is
//! built on tokio. The simulator provides its own disk and network. Every backend must pass the
//! [`conformance`] suite, which keeps the simulated backend consistent with the real one.
//!
//! All returned futures are `Send` and may be dropped at any point. A dropped read has no effect. A
//! dropped write or sync may or may not take effect.

pub mod cache;
pub mod clock;
mod compat;
pub mod conformance;
pub mod disk;
pub mod host;
pub mod http;
#[doc(hidden)]
pub mod jvm;
pub mod kerberos;
pub mod net;
pub mod objects;
pub mod range;
pub mod real;
pub mod syncs;
pub mod task;
pub mod tls;

pub use clock::Clock;
#[allow(deprecated, reason = "aliases of released names")]
pub use compat::memory;
pub use disk::{Disk, File, OpenMode, read_credential_file};
pub use net::{Listener, Net, Stream};
pub use task::{Spawn, Task, TaskLost, lock};

/// A source of random bytes: the operating system in production, a seeded generator in the
/// simulator.
pub trait Random {
    /// Fills `bytes` with random data suitable for identifiers and for seeding generators.
    fn fill_random(&self, bytes: &mut [u8]);

    /// Returns a random 64-bit number, for example to seed a state machine's generator.
    fn random_u64(&self) -> u64 {
        let mut bytes = [0; 8];
        self.fill_random(&mut bytes);
        u64::from_le_bytes(bytes)
    }
}

/// A node's only access to disk, network, time, randomness and tasks. Cheap to clone.
pub trait Io: Clock + Random + Spawn + Clone + Send + Sync + 'static {
    /// The backend's file system implementation.
    type Disk: Disk;
    /// The backend's network implementation.
    type Net: Net;

    /// Returns the handle for file and directory operations.
    fn disk(&self) -> &Self::Disk;
    /// Returns the handle for listening and connecting.
    fn net(&self) -> &Self::Net;
}
