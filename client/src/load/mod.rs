//! Loading topics into files, in parallel and each record once.
//!
//! [`load_topic`] loads one topic: a task for each partition carries the steps of an
//! [`ottla_core::load::Load`], which decides, to a [`Store`] (HDFS, an object store, a folder) and a [`Format`]
//! (Parquet, JSON lines). Several processes may load one topic at once: whoever decides on a range first has loaded it.
//! A [`Table`] has what they have decided on. `ottla-load` is this with a command line, and the simulator runs it too.

#[cfg(test)]
pub(crate) mod broker;
mod columns;
mod error;
mod files;
mod local_store;
mod format;
mod migration;
mod partition;
mod plan;
mod progress;
mod settings;
mod member;
mod source;
mod start;
mod store;
mod table;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod topic;
mod store_check;
mod scheduler;
mod stall_probe;

pub use columns::ColumnHistory;
pub use error::LoadError;
pub use local_store::{LocalStore, LocalFile};
pub use format::{Format, Lines, LinesRows, Rows, EncodeError};
pub use ottla_core::load::{
    Decision, Layout, LoadConfig, Loaded, Stopped, decision_name, field_folder,
};
pub use plan::{PartitionPlan, decided, lost, plan_topic};
pub use progress::{PartitionProgress, Progress};
pub use settings::SettingsMismatch;
pub use store::{Store, StoreError, StoreFile};
pub use table::{Manifest, Manifests, PlainManifests, Table, TableError, TableFile};
pub use topic::load_topic;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use crate::{OffsetSpec, consumer::ConsumerConfig, sync::Flag};

/// What is loaded, and how.
#[derive(Clone, Debug)]
pub struct LoadOptions {
    /// Where the brokers are, each `host:port`.
    pub bootstrap: Vec<String>,
    /// What the consumers have in common. With a `group_id`, all loaders of that group share the partitions, and commit what
    /// is loaded, for tools that show the lag.
    pub consumer: ConsumerConfig,
    /// Where the store is, for people, and to tell loaders apart that have one group and load into two places.
    pub target: String,
    /// Whether to go on for ever, and not to end where the topic ends now.
    pub follow: bool,
    /// The partitions; all if there are none. A group has to load all: it shares out every one, and would leave those unloaded that
    /// fall to a member which does not want them.
    pub partitions: BTreeSet<i32>,
    /// Where a partition begins that nobody has loaded yet, as it is when the load begins.
    pub origin: OffsetSpec,
    /// When files end.
    pub ranges: LoadConfig,
    /// Into which folders records go.
    pub layout: Layout,
    /// Partitions of a topic that are loaded at once. Where a load that goes on has more, they take turns.
    pub parallel: usize,
    /// How long the store may take for one step.
    pub store_timeout: Duration,
    /// How long to try again what fails in a row; for ever if there is none.
    pub patience: Option<Duration>,
    /// What to do with records that do not fit the format.
    pub unfit: OnInvalid,
}

/// What becomes of a record that cannot be written in the format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnInvalid {
    /// The load commits the records before it, then stops the partition with its offset.
    #[default]
    Stop,
    /// It goes to a file below `_dead`, as a line of JSON with the reason.
    SetAside,
}

/// Stops loads: what they have is decided on first.
#[derive(Clone, Debug, Default)]
pub struct Stop(Arc<Flag>);

impl Stop {
    /// Has them end.
    pub fn stop(&self) {
        self.0.set();
    }

    /// Whether they are to end.
    #[must_use]
    pub fn is_set(&self) -> bool {
        self.0.is_set()
    }

    async fn wait(&self) {
        self.0.wait().await;
    }
}
