//! See `norn_properties::share_record`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| norn_properties::share_record(input));
