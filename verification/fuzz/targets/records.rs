//! Runs [`drachma_fuzz::records`].
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    drachma_fuzz::records(data);
});
