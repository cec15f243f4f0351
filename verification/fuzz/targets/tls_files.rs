//! Runs [`drachma_fuzz::tls_files`].
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    drachma_fuzz::tls_files(data);
});
