#![no_main]

#[path = "../src/credentials.rs"]
pub mod credentials;

libfuzzer_sys::fuzz_target!(|data: &[u8]| credentials::token(data));
