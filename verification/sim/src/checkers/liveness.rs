//! Once all faults are healed, everything completes within the time limit of the run: every request has a final answer,
//! no transaction is in doubt or waiting, every move has ended and left no record or copy, and the replicas of a group
//! have applied the same entries.

use super::{Checker, FinalState, Verdict, ViolationClass};

/// Checks that nothing is still unfinished at the end of a run.
pub struct Liveness;

impl Checker for Liveness {
    fn name(&self) -> &'static str {
        "liveness"
    }

    fn class(&self) -> ViolationClass {
        ViolationClass::Liveness
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        end.stuck.map_or(Ok(()), |text| Err(text.to_owned()))
    }
}
