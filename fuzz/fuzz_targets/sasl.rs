//! See `norn_properties::sasl`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| norn_properties::sasl(input));
