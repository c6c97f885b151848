#![no_main]

#[path = "../src/validator.rs"]
mod validator;

libfuzzer_sys::fuzz_target!(|data: &[u8]| validator::run(data));
