//! The last stable offset of a reopened log, against a replay of all its batches.

use proptest::{prelude::*, sample::Index};

use super::{
    TestBatch,
    fixture::{Fixture, small_config},
};
use crate::batch::Origin;

proptest! {
    #[test]
    fn last_stable_offset_waits_for_uncommitted_markers_after_a_restart_or_truncation(
        batches in prop::collection::vec((0..3_i64, any::<Option<bool>>()), 1..40),
        (committed, cut, is_clean) in any::<(Index, Option<Index>, bool)>(),
    ) {
        let mut fixture = Fixture::new(small_config());
        for &(producer, commit) in &batches {
            let batch = TestBatch {
                attributes: 0x10,
                producer: (producer, 0, -1),
                marker: commit.map(|commit| (commit, 0)),
                ..TestBatch::default()
            };
            fixture.append(batch, 0, Origin::Coordinator).unwrap();
            fixture.write();
        }
        if is_clean {
            fixture.log.close(&mut fixture.pending);
            fixture.write();
        }
        let end = cut.map_or(batches.len(), |cut| cut.index(batches.len()));
        let committed = committed.index(end + 1) as i64;
        fixture.high_watermark = committed;
        fixture.log = fixture.recover(end as i64, 0, is_clean).unwrap().log;
        fixture.truncate(end as i64);
        if let Some(mut search) = fixture.log.find_unreplicated(committed, fixture.now) {
            let mut read = None;
            while let Some(request) = search.step(&mut fixture.log, read.take()) {
                read = Some(fixture.disk.read(&request));
            }
        }
        let mut expected = fixture.replayed();
        for high_watermark in committed..=end as i64 {
            fixture.log.on_high_watermark(high_watermark);
            expected.on_high_watermark(high_watermark);
            let found = fixture.log.producers().first_unstable_offset();
            prop_assert_eq!(found, expected.first_unstable_offset(), "at {}", high_watermark);
        }
    }
}
