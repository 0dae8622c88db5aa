//! See `norn_properties::recovery_report`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| norn_properties::recovery_report(input));
