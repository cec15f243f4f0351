//! Runs [`drachma_fuzz::ledger_snapshot`].
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    drachma_fuzz::ledger_snapshot(data);
});
