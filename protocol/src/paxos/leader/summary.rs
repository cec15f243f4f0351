//! Readable summaries of a leader role's state.

use crate::message::operator::{LeaderPhase, LeaderStatus};
use crate::role::Summary;

use super::{Leader, LeaderState};

impl Leader {
    /// A summary of its state.
    pub fn shown(&self) -> Summary {
        let mut shown = vec![("phase", self.phase().to_owned())];
        match &self.state {
            LeaderState::Following { .. } | LeaderState::PreVote(_) => {}
            LeaderState::Candidate(candidate) => {
                let promised_by: Vec<String> = candidate.promised_by().map(|node| node.to_string()).collect();
                shown.push(("stands with", candidate.ballot.to_string()));
                shown.push(("promised by", promised_by.join(", ")));
            }
            LeaderState::Leading(leading) => shown.extend(leading.summary()),
        }
        let common = &self.common;
        let leader =
            common.leader.map_or_else(|| "none known".to_owned(), |(ballot, node)| format!("{node} ({ballot})"));
        shown.push(("leader", leader));
        shown.push(("highest ballot", common.ballots.highest.to_string()));
        if common.no_quorum {
            shown.push(("quorum", "none was found".to_owned()));
        }
        shown
    }

    fn phase(&self) -> &'static str {
        match &self.state {
            LeaderState::Following { .. } => "follows",
            LeaderState::PreVote(_) => "asks whether others have lost the leader",
            LeaderState::Candidate(_) => "stands for election",
            LeaderState::Leading(leading) if leading.is_serving() => "leads and serves",
            LeaderState::Leading(_) => "leads, serves not yet",
        }
    }

    /// Its status for operators.
    pub fn status(&self) -> LeaderStatus {
        let common = &self.common;
        let status = LeaderStatus {
            phase: LeaderPhase::Following,
            ballot: common.ballots.highest,
            leader: common.leader.map(|(_, node)| node).filter(|node| !common.failure_detector.is_down(*node)),
            no_quorum: common.no_quorum,
            waiting: 0,
            in_flight: 0,
            elections: common.backoff.total,
            pre_votes: common.backoff.pre_votes,
            clocks: None,
            differ: Vec::new(),
            forked: common.past.forked().collect(),
            members: common.membership.known().cloned().map(Box::new),
            followers: Vec::new(),
        };
        match &self.state {
            LeaderState::Following { .. } => status,
            LeaderState::PreVote(_) => LeaderStatus { phase: LeaderPhase::PreVote, ..status },
            LeaderState::Candidate(_) => LeaderStatus { phase: LeaderPhase::Candidate, ..status },
            LeaderState::Leading(leading) => leading.status(common, status),
        }
    }
}
