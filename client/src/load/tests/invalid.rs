//! Records that the format rejects.

use bytes::Bytes;

use super::*;
use crate::consumer::ConsumerRecord;

/// JSON lines that reject some offsets. Each pair of offsets has its own directory.
#[derive(Clone)]
pub(super) struct Rejecting {
    pub(super) offsets: &'static [i64],
    /// Whether `folder` rejects them, instead of `push`.
    pub(super) in_folder: bool,
}

pub(super) struct RejectingRows(&'static [i64], LinesRows);

fn reject(offsets: &[i64], record: &ConsumerRecord) -> Result<(), EncodeError> {
    match offsets.contains(&record.offset) {
        true => Err(EncodeError("is invalid".into())),
        false => Ok(()),
    }
}

impl Format for Rejecting {
    type Rows = RejectingRows;

    fn name(&self) -> String {
        Lines.name()
    }

    fn extension(&self) -> &str {
        "jsonl"
    }

    fn begin(&self) -> RejectingRows {
        RejectingRows(self.offsets, Lines.begin())
    }

    fn folder(&self, record: &ConsumerRecord) -> Result<String, EncodeError> {
        if self.in_folder {
            reject(self.offsets, record)?;
        }
        Ok(format!("pair={}/", record.offset / 2))
    }
}

impl Rows for RejectingRows {
    fn push(&mut self, record: &ConsumerRecord) -> Result<(), EncodeError> {
        reject(self.0, record)?;
        self.1.push(record)
    }

    fn len(&self) -> u64 {
        self.1.len()
    }

    fn held(&self) -> u64 {
        self.1.held()
    }

    fn take(&mut self) -> Vec<Bytes> {
        self.1.take()
    }

    fn settle(&mut self) -> Result<(), EncodeError> {
        self.1.flush()
    }

    fn finish(self) -> Result<Vec<Bytes>, EncodeError> {
        self.1.finish()
    }
}

fn has_empty_file(store: &MemoryStore) -> bool {
    store.inner().files.values().any(Vec::is_empty)
}

#[test]
fn records_before_an_invalid_one_are_loaded_and_the_error_names_it() {
    real::run(|io| async move {
        let broker = Broker::start(&io, 1, vec![batch(0, 3), batch(3, 6)]).await;
        // The first record, one in an open file, the first of a file, of a batch, and the last.
        let cases: [&[i64]; 5] = [&[0], &[1, 4], &[2], &[3], &[5]];
        for (offsets, in_folder) in cases.into_iter().flat_map(|it| [(it, false), (it, true)]) {
            let (store, format) = (MemoryStore::default(), Rejecting { offsets, in_folder });
            for _run in 0..2 {
                let stopped = load_as(&io, &store, &format, options(&broker)).await;
                let expected = format!("the record at offset {} of t-0 is invalid", offsets[0]);
                assert_eq!(stopped.unwrap_err().to_string(), expected);
                assert_eq!(loaded(&store), Vec::from_iter(0..offsets[0]));
            }
            let mut continuing = options(&broker);
            continuing.unfit = OnInvalid::SetAside;
            load_as(&io, &store, &format, continuing).await.unwrap();
            let valid = (0..6).filter(|offset| !offsets.contains(offset));
            assert_eq!(loaded(&store), Vec::from_iter(valid));
            assert!(!has_empty_file(&store));
        }
    })
    .unwrap();
}

#[test]
fn dead_letters_are_counted_once_and_apart_from_data_when_a_range_is_retried() {
    real::run(|io| async move {
        let broker = Broker::start(&io, 1, vec![batch(0, 5)]).await;
        let format = Rejecting {
            offsets: &[0, 1, 3],
            in_folder: false,
        };
        let store = MemoryStore::default();
        let error = StoreError::transient("write", "a data node is down");
        let decision = format!("{TOPIC}/{}", decision_name(0, 0));
        store.inner().failing_puts.insert(decision, error);
        let mut options = options(&broker);
        options.unfit = OnInvalid::SetAside;
        let (options, progress, stop) = (Arc::new(options), Progress::default(), Stop::default());
        let load = load_topic(&io, TOPIC, &store, &format, &options, &progress, &stop);
        load.await.unwrap();
        assert!(store.inner().failing_puts.is_empty());
        let (_, counts) = progress.partitions().pop_first().unwrap();
        let counts = [&counts.records, &counts.files, &counts.set_aside];
        assert_eq!(counts.map(|count| count.load(Ordering::Relaxed)), [2, 2, 3]);
        let dead = &store.inner().files["t/_dead/00000-00000000000000000000.dead"];
        assert_eq!(String::from_utf8_lossy(dead).lines().count(), 3);
    })
    .unwrap();
}
