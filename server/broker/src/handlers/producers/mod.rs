//! Producer ids, producer state and transactions.

pub(crate) mod add_offsets_to_txn;
pub(crate) mod add_partitions_to_txn;
pub mod describe_producers;
pub mod describe_transactions;
pub(crate) mod end_txn;
pub mod init_producer_id;
pub mod list_transactions;
pub mod write_txn_markers;

use ottla_core::{
    partition::ProducerIdAndEpoch,
    transaction::{Command, Reply, Request},
};
use ottla_io::Io;
use ottla_wire::{ErrorCode, Str};

use crate::{broker::Broker, transactions::call_coordinator};

/// Sends a command to the coordinator. Returns the producer's id and epoch from now on.
async fn change<I: Io>(
    broker: &Broker<I>,
    id: &Str,
    command: Command,
) -> Result<ProducerIdAndEpoch, ErrorCode> {
    next_producer(call_coordinator(broker, id, Request::Change(id.clone(), command)).await?)
}

fn next_producer(reply: Reply) -> Result<ProducerIdAndEpoch, ErrorCode> {
    match reply {
        Reply::Producer(producer) => Ok(producer),
        _ => Err(ErrorCode::UnknownServerError),
    }
}

/// The code for a client whose request version may predate PRODUCER_FENCED (KIP-588).
fn compatible(code: ErrorCode, knows_fenced: bool) -> i16 {
    match code {
        ErrorCode::ProducerFenced if !knows_fenced => ErrorCode::InvalidProducerEpoch as i16,
        code => code as i16,
    }
}
