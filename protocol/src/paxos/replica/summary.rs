//! A readable summary of a replica's state.

use super::Replica;
use crate::role::Summary;

impl Replica {
    /// A summary of its state.
    pub fn shown(&self) -> Summary {
        let acceptor = &self.acceptor;
        let executor = &self.executor;
        let mut shown = vec![
            ("promised", acceptor.promise().to_string()),
            ("log accepted under", acceptor.accepted().to_string()),
            ("log length", acceptor.log().length().to_string()),
            ("of it on disk", acceptor.written().to_string()),
            ("chosen", acceptor.log().chosen().to_string()),
        ];
        let leader = self.common.leader;
        let leader = leader.map_or_else(|| "none heard".to_owned(), |(node, ballot)| format!("{node} ({ballot})"));
        shown.push(("leader", leader));
        if let Some(ballot) = executor.serving {
            shown.push(("serves under", ballot.to_string()));
        }
        if let Some(source) = self.learner.source() {
            shown.push(("catches up from", source.to_string()));
        }
        if !self.may_vote() {
            let maybe_truncated = acceptor.is_maybe_truncated();
            let why = if maybe_truncated { "its log tail may be lost" } else { "it is not a voter" };
            shown.push(("not voting", why.to_owned()));
        }
        shown.extend(executor.ledger.view().shown());
        shown
    }
}
