//! See `norn_properties::group_record`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| norn_properties::group_record(input));
