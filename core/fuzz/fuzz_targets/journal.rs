#![no_main]

#[path = "../src/recovery.rs"]
pub mod recovery;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    recovery::journal(data);
});
