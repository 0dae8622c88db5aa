//! See `norn_properties::format1`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| norn_properties::format1(input));
