//! Producer ids, producer state and transactions.

pub mod describe_producers;
pub mod describe_transactions;
pub mod init_producer_id;
pub mod list_transactions;
pub mod write_txn_markers;
