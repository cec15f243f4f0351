//! Determines whether a denial means that a request had no effect. The user's rights may have changed between two
//! attempts, so an earlier one may have been executed. Likewise, an unrecorded transaction may fail its condition
//! because another attempt has committed.
//!
//! If the leader is slow, the other nodes get [copies](crate::request) of a request. They usually refuse them, but
//! their refusals may arrive after the leader's denial.

use drachma_protocol::message::client::{RefusalReason, Response};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::connection::PendingResponse;

/// The attempts of a request other than the one that was answered last.
pub(crate) struct OtherAttempts {
    /// The attempts without a response; `None` once any attempt may have had an effect.
    open: Mutex<Option<Vec<PendingResponse>>>,
    until: Instant,
}

impl OtherAttempts {
    pub(crate) fn new(open: Option<Vec<PendingResponse>>, until: Instant) -> OtherAttempts {
        OtherAttempts { open: Mutex::new(open), until }
    }

    /// Whether all of them are refused in time. Several callers may wait for this, and may be dropped.
    pub(crate) async fn have_no_effect(&self) -> bool {
        let mut open = self.open.lock().await;
        while let Some(answers) = &mut *open {
            let Some(answer) = answers.last_mut() else { return true };
            let response = timeout_at(self.until, answer).await;
            answers.pop();
            // A deposed leader may already have proposed the command, so its refusal proves nothing.
            if !matches!(response, Ok(Some(Response::Refused(refused))) if refused.why != RefusalReason::Deposed) {
                *open = None;
            }
        }
        false
    }
}
