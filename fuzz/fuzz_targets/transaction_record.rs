//! See `norn_properties::transaction_record`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| norn_properties::transaction_record(input));
