//! See `norn_properties::mirror_source`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| norn_properties::mirror_source(input));
