//! How a simulated run ends: it passes, fails, or cannot be judged.
//!
//! Finding nothing is not enough to pass. [`RunVerdict::Passed`] contains a [`FinalChecks`], which only
//! [`RunVerdict::from_final_checks`] can create, after every checker has accepted the final state of every group.

use std::fmt;

use drachma_protocol::ids::GroupId;

use crate::checkers::{Checkers, FinalState, Violation};

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum RunVerdict {
    /// Every check has held, including the final ones.
    Passed(FinalChecks),
    /// This check was the first to fail.
    Failed(Violation),
    /// No check has failed, but the final ones could not run.
    NotJudged(NotJudged),
}

/// Proof that every checker has accepted the final state of a cluster.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct FinalChecks(());

/// Why a run has no verdict.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum NotJudged {
    /// The faults have exceeded what a group is designed to survive.
    TooManyDisksLost,
    /// This open group has no running replica whose state could be checked.
    NoReplica(GroupId),
    /// The cluster has not recovered, in a test that allows that.
    NotRecovered,
    /// The run was stopped early, for example by the shrinker's limit on events.
    Unfinished,
}

impl RunVerdict {
    pub(crate) fn from_final_checks(checkers: &mut Checkers, end: &FinalState<'_>) -> RunVerdict {
        if let Err(violation) = checkers.check_each(|checker| checker.at_end(end)) {
            return RunVerdict::Failed(violation);
        }
        // The checkers loop over the replicas, so they would accept a group without any.
        match end.facts.iter().find(|fact| !end.groups.contains_key(&fact.group)) {
            Some(unseen) => RunVerdict::NotJudged(NotJudged::NoReplica(unseen.group)),
            None => RunVerdict::Passed(FinalChecks(())),
        }
    }

    /// Whether every check has run and held.
    pub fn has_passed(&self) -> bool {
        matches!(self, RunVerdict::Passed(_))
    }

    /// Whether a check has failed. A run that was not judged has neither passed nor failed.
    pub fn has_failed(&self) -> bool {
        matches!(self, RunVerdict::Failed(_))
    }

    /// The check that has failed, if any.
    pub fn violation(&self) -> Option<&Violation> {
        match self {
            RunVerdict::Failed(violation) => Some(violation),
            RunVerdict::Passed(_) | RunVerdict::NotJudged(_) => None,
        }
    }
}

impl fmt::Display for RunVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RunVerdict::Passed(_) => f.write_str("passed, including the final checks"),
            RunVerdict::Failed(Violation { checker, class, text }) => write!(f, "{checker} ({class}): {text}"),
            RunVerdict::NotJudged(reason) => write!(f, "not judged, because {reason}"),
        }
    }
}

impl fmt::Display for NotJudged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NotJudged::TooManyDisksLost => f.write_str("a group lost too many disks to recover"),
            NotJudged::NoReplica(group) => write!(f, "{group} had no running replica at the end"),
            NotJudged::NotRecovered => f.write_str("the cluster did not recover"),
            NotJudged::Unfinished => f.write_str("the run was stopped before its end"),
        }
    }
}
