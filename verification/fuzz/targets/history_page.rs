//! Runs [`drachma_fuzz::history_page`].
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    drachma_fuzz::history_page(data);
});
