//! Runs [`drachma_fuzz::handshake`].
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    drachma_fuzz::handshake(data);
});
