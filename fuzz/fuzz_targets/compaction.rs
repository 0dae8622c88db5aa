//! See `norn_properties::compaction`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| norn_properties::compaction(input));
