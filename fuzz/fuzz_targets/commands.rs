//! See `norn_properties::commands`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| norn_properties::commands(input));
