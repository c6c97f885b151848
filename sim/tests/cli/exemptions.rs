//! Runs in which a fault may lose data, and the checks that still apply to them.

use super::TestDir;

/// Runs a scenario that must pass, and returns its output.
fn passing(name: &str, options: &[&str], scenario: &str) -> String {
    let dir = TestDir::new(name);
    let (status, text) = dir.sim(&[&["run", &dir.file("s.toml", scenario)], options].concat());
    assert_eq!(status, Some(0), "{text}");
    text
}

#[test]
fn brokers_lose_their_page_caches_in_turn() {
    let scenario = "
        cluster = { brokers = 3, voters = 0, controllers = 1 }
        topics = [{ name = 't', partitions = 2, config = { 'flush.messages' = '1000000' } }]
        workload = { producers = 1, consumers = 1, duration = '40s', pause_max = '500ms' }
        expect = { staggered_cache_losses = true }
        faults = [
            { at = '2s', fault = 'power-loss', node = 'broker1', duration = '2s' },
            { at = '3s', fault = 'power-loss', node = 'broker2' },
            { at = '3s', fault = 'sync-errors', node = 'broker3' },
            { at = '35s', fault = 'power-loss', node = 'broker3' },
        ]";
    let text = passing("staggered", &[], scenario);
    assert!(text.contains("faults: 1 kill, 2 power loss\n"), "{text}");
    assert!(text.contains("had no effect: another broker"), "{text}");
}

#[test]
fn records_are_checked_after_damage_to_the_offsets_topic() {
    let scenario = "
        topics = [{ name = 't', partitions = 2 }]
        workload = { producers = 1, consumers = 1, members = 2, duration = '6s' }
        expect = { damaged = true }
        faults = [
            { at = '3s', fault = 'bit-rot', with = { files = '__consumer_offsets-', bits = 40 } },
            { at = '4s', fault = 'power-loss' },
        ]";
    let text = passing("offsets-damage", &["--json"], scenario);
    let summary: serde_json::Value = serde_json::from_str(text.lines().last().unwrap()).unwrap();
    assert!(
        summary["comparisons"]["lost_write"].as_u64() > Some(0),
        "{text}"
    );
}
