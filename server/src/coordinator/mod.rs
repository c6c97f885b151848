//! The coordinators: [`Groups`] on `__consumer_offsets`, and transactions on `__transaction_state`.
//!
//! Both run on one driver (`shard`), once for each partition of their topic that this node leads.

mod appends;
mod groups;
mod load;
mod settings;
mod shard;
mod shards;
#[cfg(test)]
mod tests;
mod transactions;

pub use groups::Groups;
pub use settings::GroupSettings;
pub(crate) use transactions::{TransactionJob, Transactions};
