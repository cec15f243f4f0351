//! Always fails, to check that the simulator reports failures.

use super::{Checker, FinalState, Verdict};

/// A checker that fails at the end of every run.
pub struct Canary;

impl Checker for Canary {
    fn name(&self) -> &'static str {
        "canary"
    }

    fn at_end(&mut self, _end: &FinalState<'_>) -> Verdict {
        Err("the canary always fails".to_owned())
    }
}
