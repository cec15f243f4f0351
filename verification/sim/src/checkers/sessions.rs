//! Nothing is executed under a session that its group does not know: neither after the group has said so, nor if the
//! session was invented.

use drachma_protocol::message::client::{RefusalReason, Response};

use super::refusals::check_not_executed;
use super::{Checker, FinalState, Verdict};

/// Checks that commands under unknown sessions are refused.
pub struct Sessions;

impl Checker for Sessions {
    fn name(&self) -> &'static str {
        "sessions"
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        for lost in &end.history.lost_sessions {
            for command in &lost.later {
                let is_refused = |response: &Response| match response {
                    Response::Refused(refused) => refused.why == RefusalReason::UnknownSession,
                    _ => false,
                };
                if let Some((at, wrong)) = command.answers.iter().find(|(_, response)| !is_refused(response)) {
                    let session = lost.session;
                    let group = lost.group;
                    let since = lost.since;
                    return Err(format!(
                        "at {at} {group} answered {wrong:?} under {session:?}, unknown since {since}: {command:?}"
                    ));
                }
                check_not_executed(end, &command.transfers, &command.accounts)?;
            }
        }
        Ok(())
    }
}
