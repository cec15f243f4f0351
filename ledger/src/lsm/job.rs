//! Background work, shared by the requester and the thread that does it.

use std::sync::{Arc, OnceLock};

use super::file::{RowDevice, Unreadable, catch_holes};

/// Work that yields a result.
pub(crate) trait Runnable {
    type Output;

    /// Does the work, writing to `device`.
    fn run<D: RowDevice>(&self, device: &mut D) -> Result<Self::Output, D::Error>;
}

/// Work and its result. The requester polls it for the result.
pub(crate) struct Job<T: Runnable> {
    pub(super) work: T,
    result: OnceLock<Result<T::Output, Unreadable>>,
}

impl<T: Runnable> Job<T> {
    /// Work that is not done yet.
    pub(crate) fn new(work: T) -> Arc<Job<T>> {
        Arc::new(Job { work, result: OnceLock::new() })
    }

    /// Does the work, unless it is done already.
    pub(super) fn execute<D: RowDevice>(&self, device: &mut D) -> Result<(), D::Error> {
        if !self.is_done() {
            let result = match catch_holes(|| self.work.run(device)) {
                Ok(output) => Ok(output?),
                Err(hole) => Err(hole),
            };
            // If another thread was faster, its result is as good.
            let _ = self.result.set(result);
        }
        Ok(())
    }

    /// Ends the work without a result.
    pub(super) fn skip(&self) {
        let _ = self.result.set(Err(Unreadable));
    }

    pub(crate) fn is_done(&self) -> bool {
        self.result.get().is_some()
    }

    /// The result, once the work is done. It has none if it has met a hole, and is repeated after the repair.
    pub(super) fn result(&self) -> Option<Result<&T::Output, Unreadable>> {
        self.result.get().map(|result| result.as_ref().map_err(|hole| *hole))
    }
}
