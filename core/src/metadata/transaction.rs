//! Metadata transactions (KIP-868): groups of records that apply atomically.
//!
//! A controller brackets records that exceed one batch with `BeginTransaction` and
//! `EndTransaction`. Replay buffers those records until the end marker. An `AbortTransaction`,
//! which the next leader writes, discards them.

use alloc::vec::Vec;

use ottla_wire::metadata::MetadataRecord;
use serde::{Deserialize, Serialize};

/// Buffers the records of an open transaction.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TransactionBuffer {
    open: Option<OpenTransaction>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct OpenTransaction {
    start: i64,
    #[serde(with = "crate::metadata::redact::records")]
    records: Vec<MetadataRecord>,
}

impl TransactionBuffer {
    /// Passes the record at `offset` to `apply`, or buffers it if a transaction is open. The end of
    /// a transaction applies all buffered records.
    pub fn feed<E>(
        &mut self,
        offset: i64,
        record: MetadataRecord,
        mut apply: impl FnMut(&MetadataRecord) -> Result<(), E>,
    ) -> Result<(), E> {
        match (&record, &mut self.open) {
            (MetadataRecord::BeginTransaction(_), _) => {
                self.open = Some(OpenTransaction {
                    start: offset,
                    records: Vec::new(),
                });
                Ok(())
            }
            (MetadataRecord::EndTransaction(_), open) => {
                let records = open.take().unwrap_or_default().records;
                records.iter().try_for_each(apply)
            }
            (MetadataRecord::AbortTransaction(_), open) => {
                *open = None;
                Ok(())
            }
            (_, Some(open)) => {
                open.records.push(record);
                Ok(())
            }
            (record, None) => apply(record),
        }
    }

    /// The offset at which the open transaction began; `None` if none is open.
    #[must_use]
    pub fn open_since(&self) -> Option<i64> {
        self.open.as_ref().map(|open| open.start)
    }
}
