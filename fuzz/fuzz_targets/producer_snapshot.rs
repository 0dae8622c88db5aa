//! See `norn_properties::producer_snapshot`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| norn_properties::producer_snapshot(input));
