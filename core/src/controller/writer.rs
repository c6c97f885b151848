//! Applies records to the image, appends them, and holds their responses until they are committed.

use alloc::{collections::VecDeque, sync::Arc, vec::Vec};

use ottla_wire::metadata::MetadataRecord;
use serde::{Deserialize, Serialize};

use super::{ClusterView, ControllerSettings, Output, RequestError, Response};
use crate::{
    limits, marks,
    metadata::{
        IsrHistory, MetadataDelta, MetadataImage, ReplayError, TransactionBuffer, Undo,
        record_version,
    },
    partition::Ticket,
};

/// The unclean epoch and the ISR history of each state of a partition, which serialization skips.
pub(super) type Histories = Vec<(Option<i32>, IsrHistory)>;

/// An uncommitted append.
#[derive(Debug, Serialize, Deserialize)]
struct InFlight {
    last_offset: i64,
    #[serde(with = "crate::metadata::redact::records")]
    records: Arc<[MetadataRecord]>,
    undo: Vec<Undo>,
    /// The response to the request that produced the records.
    reply: Option<(Ticket, Response)>,
    /// Responses to later requests that wrote nothing. They depend only on this append being
    /// committed.
    read_only_replies: Vec<(Ticket, Response)>,
}

/// Owns the image, so that it changes only by records that are in the log or in flight.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RecordWriter {
    /// Includes uncommitted records.
    image: MetadataImage,
    transactions: TransactionBuffer,
    next_offset: i64,
    in_flight: VecDeque<InFlight>,
    committed: i64,
}

impl RecordWriter {
    pub(super) fn new() -> Self {
        Self {
            image: MetadataImage::new(),
            transactions: TransactionBuffer::default(),
            next_offset: 0,
            in_flight: VecDeque::new(),
            committed: -1,
        }
    }

    pub(super) const fn image(&self) -> &MetadataImage {
        &self.image
    }

    pub(super) const fn view<'a>(&'a self, settings: &'a ControllerSettings) -> ClusterView<'a> {
        let image = &self.image;
        ClusterView { settings, image }
    }

    pub(super) fn histories(&self) -> Histories {
        let undo = self.in_flight.iter().flat_map(|it| &it.undo);
        let states = self.image.partition_states(undo);
        Vec::from_iter(states.map(|it| (it.unclean_epoch, it.isr_history.clone())))
    }

    pub(super) fn restore_histories(&mut self, histories: Histories) {
        let undo = self.in_flight.iter_mut().flat_map(|it| &mut it.undo);
        for (state, history) in self.image.partition_states_mut(undo).zip(histories) {
            (state.unclean_epoch, state.isr_history) = history;
        }
    }

    pub(super) const fn next_offset(&self) -> i64 {
        self.next_offset
    }

    /// The next offset once `records` are appended.
    pub(super) fn offset_after(&self, records: &[MetadataRecord]) -> i64 {
        self.next_offset + i64::try_from(records.len()).unwrap_or(i64::MAX)
    }

    /// The offset of the last committed record.
    pub(super) const fn committed(&self) -> i64 {
        self.committed
    }

    pub(super) fn has_uncommitted(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Starts to write at `log_end`. Returns whether the previous leader left a transaction open.
    pub(super) fn activate(&mut self, log_end: i64) -> bool {
        (self.next_offset, self.committed) = (log_end, log_end - 1);
        let transactions = core::mem::take(&mut self.transactions);
        transactions.open_since().is_some()
    }

    /// Reserves the next offset for a quorum control record, and returns it.
    pub(super) fn reserve(&mut self) -> i64 {
        let last_offset = self.next_offset;
        self.next_offset += 1;
        self.in_flight.push_back(InFlight {
            last_offset,
            records: Arc::new([]),
            undo: Vec::new(),
            reply: None,
            read_only_replies: Vec::new(),
        });
        last_offset
    }

    pub(super) fn replay(
        &mut self,
        offset: i64,
        record: MetadataRecord,
    ) -> Result<(), ReplayError> {
        let image = &mut self.image;
        let mut ignored = MetadataDelta::default();
        self.transactions.feed(offset, record, |record| {
            image.replay(record, &mut ignored).map(|_| ())
        })?;
        self.next_offset = self.next_offset.max(offset + 1);
        self.committed = self.committed.max(offset);
        Ok(())
    }

    /// Checks that the records fit one batch. An oversized append would fail in the log, so a
    /// single request could stop the controller.
    pub(super) fn check_size(&self, records: &[MetadataRecord]) -> Result<(), RequestError> {
        super::check_count(records)?;
        let version = self.image.metadata_version();
        let mut bytes = limits::BATCH_HEADER_BYTES;
        for record in records {
            let value = record
                .to_bytes(record_version(record, version))
                .map_err(|_| RequestError::unwritable())?;
            bytes += value.len() + limits::METADATA_RECORD_OVERHEAD_BYTES;
            if bytes > limits::METADATA_BATCH_BYTES_MAX {
                return Err(RequestError::too_large());
            }
        }
        Ok(())
    }

    /// Applies and appends the records. A response without records waits for all pending appends,
    /// because it may depend on them. `before` sees each record and its offset before the image
    /// changes.
    pub(super) fn append(
        &mut self,
        records: Vec<MetadataRecord>,
        reply: Option<(Ticket, Response)>,
        out: &mut Vec<Output>,
        mut before: impl FnMut(&MetadataImage, &MetadataRecord, i64),
    ) -> Result<(), ReplayError> {
        if records.is_empty() {
            match (reply, self.in_flight.back_mut()) {
                (Some(reply), Some(last)) => last.read_only_replies.push(reply),
                (Some((ticket, response)), None) => out.push(Output::Reply {
                    ticket,
                    answer: Ok(response),
                }),
                (None, _) => {}
            }
            return Ok(());
        }
        let mut delta = MetadataDelta::default();
        let mut undo = Vec::with_capacity(records.len());
        for (offset, record) in (self.next_offset..).zip(&records) {
            before(&self.image, record, offset);
            match self.image.replay(record, &mut delta) {
                Ok(step) => undo.push(step),
                Err(error) => {
                    for step in undo.into_iter().rev() {
                        self.image.undo(step);
                    }
                    return Err(error);
                }
            }
        }
        let records: Arc<[MetadataRecord]> = records.into();
        let base_offset = self.next_offset;
        self.next_offset = self.offset_after(&records);
        self.in_flight.push_back(InFlight {
            last_offset: self.next_offset - 1,
            records: Arc::clone(&records),
            undo,
            reply,
            read_only_replies: Vec::new(),
        });
        out.push(Output::Append {
            base_offset,
            records,
        });
        Ok(())
    }

    pub(super) fn commit(&mut self, last_offset: i64, out: &mut Vec<Output>) {
        let done = |batch: &mut InFlight| batch.last_offset <= last_offset;
        let reply = |(ticket, response)| Output::Reply {
            ticket,
            answer: Ok(response),
        };
        while let Some(batch) = self.in_flight.pop_front_if(done) {
            self.committed = batch.last_offset;
            out.extend(batch.read_only_replies.into_iter().map(reply));
            out.push(Output::Publish {
                last_offset: batch.last_offset,
                records: batch.records,
            });
            out.extend(batch.reply.map(reply));
        }
        // On a standby, every replayed record is committed.
        self.committed = self.committed.max(last_offset);
    }

    /// Reverts all uncommitted records, and fails the requests that wait for them.
    pub(super) fn revert_uncommitted(&mut self, error: RequestError, out: &mut Vec<Output>) {
        marks::METADATA_TAKEN_BACK.reach();
        let mut tickets = Vec::new();
        while let Some(batch) = self.in_flight.pop_back() {
            for step in batch.undo.into_iter().rev() {
                self.image.undo(step);
            }
            let replies = batch.read_only_replies.into_iter().rev().chain(batch.reply);
            tickets.extend(replies.map(|(ticket, _)| ticket));
        }
        self.next_offset = self.committed + 1;
        let replies = tickets.into_iter().rev();
        out.extend(replies.map(|ticket| Output::Reply {
            ticket,
            answer: Err(error),
        }));
    }

    pub(super) fn assert_appends_cover_uncommitted_offsets(&self) {
        let (committed, next_offset) = (self.committed, self.next_offset);
        assert!(
            committed < next_offset,
            "committed offset {committed} is not below next offset {next_offset}"
        );
        let (Some(first), Some(last)) = (self.in_flight.front(), self.in_flight.back()) else {
            assert!(
                committed + 1 == next_offset,
                "no append is in flight, but the committed offset is {committed} and the next \
                 offset is {next_offset}"
            );
            return;
        };
        let (first, last) = (first.last_offset, last.last_offset);
        assert!(
            committed < first && first <= last && last + 1 == next_offset,
            "the appends in flight end at offsets {first} to {last}, but the committed offset is \
             {committed} and the next offset is {next_offset}"
        );
    }
}
