//! Batches that fail to decompress, and failures with progress between them.

use std::sync::{Mutex, PoisonError};

use ottla_wire::records::Compression;

use super::*;
use crate::consumer::ConsumerRecord;

/// A batch with a valid CRC and an invalid compressed payload.
fn garbage(from: i64, end: i64) -> Piece {
    let mut batch = BatchBuilder::new().base_offset(from);
    for _ in from..end {
        batch.push(5, None, Some(b"value")).unwrap();
    }
    let built = batch.build_with(Compression::Zstd, |_| Ok::<_, ()>(vec![7; 40]));
    (end, Ok(built.unwrap()))
}

/// A batch with one record of the given size.
fn large(at: i64, bytes: usize) -> Piece {
    let mut batch = BatchBuilder::new().base_offset(at);
    let value = vec![b'x'; bytes];
    batch.push(5, None, Some(&value)).unwrap();
    let built = batch.build_compressed(Compression::Zstd, None);
    (at + 1, Ok(built.unwrap()))
}

#[test]
fn corrupt_payload_can_be_skipped_but_oversized_batch_cannot() {
    real::run(|io| async move {
        let log = vec![batch(0, 2), garbage(2, 5), large(5, 4 << 20), batch(6, 7)];
        let broker = Broker::start(&io, 1, log).await;
        let store = MemoryStore::default();
        let stopped = load(&io, &store, options(&broker)).await.unwrap_err();
        let expected = "the batch at offset 2 of t-0 is damaged: bad zstd data";
        assert!(stopped.to_string().starts_with(expected), "{stopped}");
        let mut skipping = options(&broker);
        skipping.ranges.skip_gaps = true;
        skipping.consumer.max_batch_bytes = 1 << 20;
        // The second load starts at the oversized batch.
        for _ in 0..2 {
            let stopped = load(&io, &store, skipping.clone()).await.unwrap_err();
            let expected = "the batch at offset 5 of t-0 is too large to decompress";
            assert!(stopped.to_string().starts_with(expected), "{stopped}");
            assert_eq!(loaded(&store), [0, 1]);
            assert_eq!(gaps(&store).await, [(2, 5)]);
        }
        // The batch is within the default limit.
        load(&io, &store, options(&broker)).await.unwrap();
        assert_eq!(loaded(&store), [0, 1, 5, 6]);
    })
    .unwrap();
}

/// JSON Lines whose `prepare` fails once for each of these offsets.
#[derive(Clone)]
struct FlakyFormat(Arc<Mutex<BTreeSet<i64>>>);

impl Format for FlakyFormat {
    type Rows = LinesRows;

    fn name(&self) -> String {
        Lines.name()
    }

    fn extension(&self) -> &str {
        "jsonl"
    }

    fn begin(&self) -> LinesRows {
        Lines.begin()
    }

    async fn prepare(&self, records: &[ConsumerRecord]) -> Result<(), StoreError> {
        let mut missing = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match records.iter().any(|record| missing.remove(&record.offset)) {
            true => Err(StoreError::transient("learn", "not yet")),
            false => Ok(()),
        }
    }
}

#[test]
fn read_progress_resets_retry_timeout() {
    real::run(|io| async move {
        let broker = Broker::start(&io, 1, vec![batch(0, 6)]).await;
        let store = MemoryStore::default();
        let mut short_timeout = options(&broker);
        short_timeout.consumer.max_poll_records = 1;
        // Less than the sum of the first three back-offs.
        short_timeout.patience = Some(Duration::from_millis(500));
        let flaky = FlakyFormat(Arc::new(Mutex::new((1..5).collect())));
        load_as(&io, &store, &flaky, short_timeout).await.unwrap();
        assert_eq!(loaded(&store), [0, 1, 2, 3, 4, 5]);
    })
    .unwrap();
}
