//! See `norn_properties::keys`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| norn_properties::keys(input));
