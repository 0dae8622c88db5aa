//! See `norn_properties::tier_object`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| norn_properties::tier_object(input));
