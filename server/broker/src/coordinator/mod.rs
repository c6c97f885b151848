//! The coordinators: [`Groups`] on `__consumer_offsets`, transactions on `__transaction_state`, and
//! share state on `__share_group_state`.
//!
//! All run on one driver (`shard`), once for each partition of their topic that this node leads.

mod appends;
mod groups;
mod load;
mod settings;
mod shard;
mod shards;
mod share;
#[cfg(test)]
mod tests;
mod transactions;

pub use groups::Groups;
pub use settings::GroupSettings;
pub(crate) use share::ShareStates;
pub(crate) use transactions::{TransactionJob, Transactions};
