//! See `norn_properties::message_set`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| norn_properties::message_set(input));
