//! Runs [`drachma_fuzz::history`].
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    drachma_fuzz::history(data);
});
