//! The two-phase commit decision tables, which define how a group reacts to each record in its log.
//!
//! Each function takes a summary of the group's applied state and returns one row, which the ledger then executes. Only
//! chosen entries are applied, so no vote, decision or acknowledgement can be lost in a failover.
//!
//! Messages between groups can be lost, duplicated and reordered, so every combination that an input can cause has a
//! row. The others are asserted. A row is named after its table and its number there, such as `begin-4`.

use drachma_protocol::message::command::Verdict;
use drachma_protocol::model::{Outcome, Reason, Rejection, TransferResult};
use drachma_protocol::planted::planted;

use crate::PriorOutcome;

/// What is held under a transaction's id, compared with a given attempt.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum HeldAttempt {
    /// Nothing.
    Nothing,
    /// The same attempt: prepared, or waiting to be prepared.
    This {
        /// Whether it waits. Otherwise it has voted yes.
        waiting: bool,
    },
    /// An older attempt.
    Older {
        /// Whether it waits. Otherwise it has voted yes.
        waiting: bool,
    },
    /// A newer attempt.
    Newer,
    /// An operation that this group itself decides, as coordinator or as a queued operation.
    Own,
}

/// The coordinator's record, compared with a given attempt.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum RecordState {
    /// Nothing.
    Nothing,
    /// The same attempt, undecided.
    Live,
    /// Another attempt, undecided.
    LiveOther,
    /// The same attempt, decided.
    Ended,
    /// An older attempt, decided.
    EndedOlder,
    /// A newer attempt, decided.
    EndedNewer,
}

/// The reaction to a `Prepare`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum PrepareRow {
    /// `prepare-1`: the id has committed here before: vote `AlreadyCommitted`, so that it does not take effect twice.
    Committed,
    /// `prepare-2`: the id was rejected here before: repeat the rejection.
    Rejected(Reason),
    /// `prepare-3`: the id has an outcome with other content: vote no, because of the conflict.
    Conflict,
    /// `prepare-4`: this group itself has an operation in progress under the id: vote `InProgress`.
    Busy,
    /// `prepare-5`: the id is new: evaluate the prepare.
    Fresh,
    /// `prepare-6`: prepared before: repeat the yes vote.
    Repeat,
    /// `prepare-7`: it still waits: no response. The vote follows when it leaves the queue.
    Quiet,
    /// `prepare-8`: an older attempt still waits: discard it, and evaluate this one. It has not voted, so it cannot
    /// have committed.
    Replace,
    /// `prepare-9`: the attempt is older than the one held, so this is a late copy: no response.
    Stale,
    /// `prepare-10`: an older attempt has voted yes, and its end is not known here: vote `InProgress`. A prepare does not
    /// wait for its `Begin`, so it does not prove that the `Begin` took effect and the older attempt was aborted.
    /// If the older one was committed and its resolve is late, discarding it would lose one side of the transaction.
    Unresolved,
}

/// The reaction to a `Begin`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum BeginRow {
    /// `begin-1`: a newer leader has started since it was proposed: no effect. That leader may have served clients
    /// without knowing of it.
    Stale,
    /// `begin-2`: the id has an outcome: begin nothing.
    Known,
    /// `begin-3`: a copy of a live `Begin`: no effect.
    Repeated,
    /// `begin-4`: another attempt, or an operation within this group, is in progress under the id: no effect.
    UnderWay,
    /// `begin-5`: this attempt, or a newer one, has ended: no effect, or an attempt could be decided twice.
    Ended,
    /// `begin-6`: the id is new: begin.
    Fresh,
    /// `begin-7`: begin, and replace the record of the older attempt, which has ended.
    Again,
}

/// The reaction to a `Decide`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum DecideRow {
    /// `decide-1`: there was no `Begin`: no effect.
    NoBegin,
    /// `decide-2`: the record is of another attempt: no effect.
    OtherAttempt,
    /// `decide-3`: already decided: the first decision counts.
    Second,
    /// `decide-4`: a commit without this group's own yes vote: no effect.
    Unprepared,
    /// `decide-5`: apply the transaction, and record the outcome.
    Commit,
    /// `decide-6`: release everything; the id has no outcome.
    Abort,
    /// `decide-7`: release everything, and record the rejection.
    Reject(Reason),
}

/// The reaction to a `Resolve`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ResolveRow {
    /// `resolve-1`: a commit of a prepared attempt: apply it, record the outcome, acknowledge.
    Apply,
    /// `resolve-2`: a prepared attempt was not committed: release it, record a rejection, acknowledge.
    Release,
    /// `resolve-3`: a waiting attempt was not committed: remove it from the queue so that it is never granted, record a
    /// rejection, acknowledge.
    TakeOut,
    /// `resolve-4`: a commit of an attempt that has not voted yet: do not acknowledge.
    Premature,
    /// `resolve-5`: nothing is held, and nothing has to be done: acknowledge.
    Acknowledge,
    /// `resolve-6`: a rejection, and nothing is held: record it if it is a cancellation, which needs no content;
    /// acknowledge.
    Record,
    /// `resolve-7`: the commit was applied before: acknowledge, without applying it again.
    Applied,
    /// `resolve-8`: a commit that this group does not know: never acknowledge it. The coordinator would forget a
    /// transaction of which one side is missing.
    Unknown,
    /// `resolve-9`: an attempt other than the held one has ended: acknowledge, and change nothing, because the held one
    /// may commit. That is true even of an older one: the newer attempt may never have begun.
    Other,
    /// `resolve-10`: the id was rejected under a newer attempt than the one held, so no attempt can ever commit:
    /// release the held one, continue as in `resolve-6`.
    ReleaseOlder,
    /// `resolve-11`: a commit of another attempt than the one held: do not acknowledge.
    OtherCommit,
    /// `resolve-12`: contradicts the outcome recorded here, or an operation that this group itself decides: do not
    /// acknowledge.
    Contradiction,
}

/// The reaction to a `Cancel`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum CancelRow {
    /// `cancel-1`: the id has an outcome: return it.
    Settled,
    /// `cancel-2`: a transaction is in progress, undecided: reject it now as cancelled.
    Decide,
    /// `cancel-3`: an operation waits: remove it from the queue, and reject it as cancelled.
    TakeOut,
    /// `cancel-4`: the id is unknown: record it as cancelled.
    Record,
}

/// A target's reaction to a `Bundle`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum BundleRow {
    /// `bundle-1`: the bundle is new: vote on each item.
    Fresh,
    /// `bundle-2`: it is open: repeat the votes.
    Repeated,
    /// `bundle-3`: it is not above the mark, so it may have ended here: reserve nothing, and vote `Later`.
    Late,
    /// `bundle-4`: too many bundles of its home are open: vote `Full`.
    Full,
}

/// The home's reaction to a `BundleDecide`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum BundleDecideRow {
    /// `bundle-decide-1`: decide each item.
    Fresh,
    /// `bundle-decide-2`: a newer leader has started since it was proposed: void. That leader may have told the targets
    /// to release the bundle.
    Stale,
    /// `bundle-decide-3`: it may have been applied before: void. An item that was aborted then must not commit now.
    Repeated,
}

/// The home's decision on one item of a bundle. Only the first two rows write anything.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ItemRow {
    /// `item-1`: all groups agree: post the home's sides, and record the outcome.
    Commit,
    /// `item-2`: the first group that does not agree says no: record the rejection.
    Reject(Rejection),
    /// `item-3`: the id has an outcome: that is the result, or a conflict if the content differs.
    Known(Outcome),
    /// `item-4`: another operation is in progress under the id.
    InProgress,
    /// `item-5`: it would have to wait in one of its groups.
    Later,
    /// `item-6`: a vote is missing.
    Unanswered,
    /// `item-7`: it is denied, an account has moved, or a group is full: the client gets this result.
    Refused(TransferResult),
}

/// A target's reaction to a `BundleEnd`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum BundleEndRow {
    /// `bundle-end-1`: the bundle is open: post what commits, release the rest, raise the mark, acknowledge.
    End,
    /// `bundle-end-2`: it has ended before, or the end commits nothing: raise the mark, acknowledge.
    Acknowledge,
    /// `bundle-end-3`: it commits a bundle that this group cannot have voted on: never acknowledge it, as in
    /// `resolve-8`.
    Unknown,
    /// `bundle-end-4`: it commits what this group has refused: no effect.
    Contradiction,
}

macro_rules! labels {
    ($($row:ident { $($variant:ident $(($field:pat))? => $label:ident $name:literal),+ $(,)? })+) => {
        /// Identifies a row of these tables.
        #[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
        #[allow(missing_docs)]
        pub enum Row { $($($label),+),+ }

        impl Row {
            pub const ALL: &'static [Row] = &[$($(Row::$label),+),+];

            /// The row's name, such as `prepare-10`.
            pub const fn name(self) -> &'static str {
                match self { $($(Row::$label => $name),+),+ }
            }
        }

        $(impl $row {
            pub fn row(&self) -> Row {
                match self { $($row::$variant $(($field))? => Row::$label),+ }
            }

            /// The row's name, such as `prepare-10`.
            pub fn label(&self) -> &'static str {
                self.row().name()
            }
        })+
    };
}
labels! {
    PrepareRow {
        Committed => Prepare1 "prepare-1", Rejected(_) => Prepare2 "prepare-2", Conflict => Prepare3 "prepare-3",
        Busy => Prepare4 "prepare-4", Fresh => Prepare5 "prepare-5", Repeat => Prepare6 "prepare-6",
        Quiet => Prepare7 "prepare-7", Replace => Prepare8 "prepare-8", Stale => Prepare9 "prepare-9",
        Unresolved => Prepare10 "prepare-10",
    }
    BeginRow {
        Stale => Begin1 "begin-1", Known => Begin2 "begin-2", Repeated => Begin3 "begin-3",
        UnderWay => Begin4 "begin-4", Ended => Begin5 "begin-5", Fresh => Begin6 "begin-6", Again => Begin7 "begin-7",
    }
    DecideRow {
        NoBegin => Decide1 "decide-1", OtherAttempt => Decide2 "decide-2", Second => Decide3 "decide-3",
        Unprepared => Decide4 "decide-4", Commit => Decide5 "decide-5", Abort => Decide6 "decide-6",
        Reject(_) => Decide7 "decide-7",
    }
    ResolveRow {
        Apply => Resolve1 "resolve-1", Release => Resolve2 "resolve-2", TakeOut => Resolve3 "resolve-3",
        Premature => Resolve4 "resolve-4", Acknowledge => Resolve5 "resolve-5", Record => Resolve6 "resolve-6",
        Applied => Resolve7 "resolve-7", Unknown => Resolve8 "resolve-8", Other => Resolve9 "resolve-9",
        ReleaseOlder => Resolve10 "resolve-10", OtherCommit => Resolve11 "resolve-11",
        Contradiction => Resolve12 "resolve-12",
    }
    CancelRow {
        Settled => Cancel1 "cancel-1", Decide => Cancel2 "cancel-2", TakeOut => Cancel3 "cancel-3",
        Record => Cancel4 "cancel-4",
    }
    BundleRow {
        Fresh => Bundle1 "bundle-1", Repeated => Bundle2 "bundle-2", Late => Bundle3 "bundle-3",
        Full => Bundle4 "bundle-4",
    }
    BundleDecideRow {
        Fresh => BundleDecide1 "bundle-decide-1", Stale => BundleDecide2 "bundle-decide-2",
        Repeated => BundleDecide3 "bundle-decide-3",
    }
    ItemRow {
        Commit => Item1 "item-1", Reject(_) => Item2 "item-2", Known(_) => Item3 "item-3", InProgress => Item4 "item-4",
        Later => Item5 "item-5", Unanswered => Item6 "item-6", Refused(_) => Item7 "item-7",
    }
    BundleEndRow {
        End => BundleEnd1 "bundle-end-1", Acknowledge => BundleEnd2 "bundle-end-2",
        Unknown => BundleEnd3 "bundle-end-3", Contradiction => BundleEnd4 "bundle-end-4",
    }
}

/// How often a replica has used each row since it started. For statistics; not part of the replicated state.
#[derive(Clone, Debug)]
pub struct RowCounts([u64; Row::ALL.len()]);

impl Default for RowCounts {
    fn default() -> RowCounts {
        RowCounts([0; Row::ALL.len()])
    }
}

impl RowCounts {
    pub fn add(&mut self, row: Row) {
        self.0[row as usize] += 1;
    }

    /// How often a row was used.
    pub fn of(&self, row: Row) -> u64 {
        self.0[row as usize]
    }
}

/// Decides on a `Prepare` at a participant.
///
/// A held attempt takes precedence over a stored outcome. The outcome may have arrived with the shard of the id's first
/// account, while this group has yet to apply its own part of the transaction.
pub fn prepare(known: PriorOutcome, held: HeldAttempt) -> PrepareRow {
    match (held, known) {
        (HeldAttempt::Own, _) => PrepareRow::Busy,
        (HeldAttempt::This { waiting: false }, _) => PrepareRow::Repeat,
        (HeldAttempt::This { waiting: true }, _) => PrepareRow::Quiet,
        (HeldAttempt::Older { waiting: false }, _) => PrepareRow::Unresolved,
        (HeldAttempt::Newer, _) => PrepareRow::Stale,
        (_, PriorOutcome::Committed) => PrepareRow::Committed,
        (_, PriorOutcome::Rejected(reason)) => PrepareRow::Rejected(reason),
        (_, PriorOutcome::Conflict) => PrepareRow::Conflict,
        (HeldAttempt::Nothing, PriorOutcome::Open) => PrepareRow::Fresh,
        (HeldAttempt::Older { waiting: true }, PriorOutcome::Open) => PrepareRow::Replace,
    }
}

/// Decides on a `Begin` at the coordinator.
///
/// `current` says that its ballot is that of the last leader that started. `rival` says that an operation without a
/// coordinator's record here is in progress under the id: a single-group operation, or an attempt from the id's
/// previous home, which only that group can end.
///
/// # Panics
/// If a record is live under an id that has an outcome. An outcome ends the record.
pub fn begin(current: bool, known: PriorOutcome, record: RecordState, rival: bool) -> BeginRow {
    let live = matches!(record, RecordState::Live | RecordState::LiveOther);
    assert!(known == PriorOutcome::Open || !live, "an outcome ends the record of its id");
    match (current, known, record) {
        (false, ..) => BeginRow::Stale,
        (true, _, RecordState::Live) => BeginRow::Repeated,
        (true, _, RecordState::LiveOther) => BeginRow::UnderWay,
        (true, PriorOutcome::Committed | PriorOutcome::Rejected(_) | PriorOutcome::Conflict, _) if rival => {
            BeginRow::UnderWay
        }
        (true, PriorOutcome::Committed | PriorOutcome::Rejected(_) | PriorOutcome::Conflict, _) => BeginRow::Known,
        (true, PriorOutcome::Open, RecordState::Ended | RecordState::EndedNewer) => BeginRow::Ended,
        (true, PriorOutcome::Open, RecordState::Nothing | RecordState::EndedOlder) if rival => BeginRow::UnderWay,
        (true, PriorOutcome::Open, RecordState::Nothing) => BeginRow::Fresh,
        (true, PriorOutcome::Open, RecordState::EndedOlder) => BeginRow::Again,
    }
}

/// Decides on a `Decide` at the coordinator. `prepared`: this group has voted yes and holds what it needs.
///
/// # Panics
/// If this group is prepared for an attempt that is not live. A decision releases whatever is held.
pub fn decide(record: RecordState, prepared: bool, verdict: Verdict) -> DecideRow {
    assert!(!prepared || record == RecordState::Live, "a coordinator is only prepared for live attempts");
    match (record, verdict) {
        (RecordState::Nothing, _) => DecideRow::NoBegin,
        (RecordState::LiveOther | RecordState::EndedOlder | RecordState::EndedNewer, _) => DecideRow::OtherAttempt,
        (RecordState::Ended, _) => {
            planted!(Bug::SecondDecision => decide(RecordState::Live, true, verdict), else DecideRow::Second)
        }
        (RecordState::Live, Verdict::Commit) if !prepared => DecideRow::Unprepared,
        (RecordState::Live, Verdict::Commit) => DecideRow::Commit,
        (RecordState::Live, Verdict::Abort) => DecideRow::Abort,
        (RecordState::Live, Verdict::Reject(rejection)) => DecideRow::Reject(rejection.reason),
    }
}

/// Decides on a `Resolve` at a participant. It has no content to compare, so `known` is never a conflict.
///
/// # Panics
/// If `known` is a conflict.
pub fn resolve(known: PriorOutcome, held: HeldAttempt, verdict: Verdict) -> ResolveRow {
    assert!(known != PriorOutcome::Conflict, "a resolve has no content that could conflict");
    let commit = verdict == Verdict::Commit;
    match (held, known, verdict) {
        (HeldAttempt::Own, ..) => ResolveRow::Contradiction,
        (HeldAttempt::This { waiting: false }, ..) if commit => ResolveRow::Apply,
        (HeldAttempt::This { waiting: false }, ..) => ResolveRow::Release,
        (HeldAttempt::This { waiting: true }, ..) if commit => ResolveRow::Premature,
        (HeldAttempt::This { waiting: true }, ..) => ResolveRow::TakeOut,
        (HeldAttempt::Older { .. } | HeldAttempt::Newer, ..) if commit => ResolveRow::OtherCommit,
        // A conflict only concerns the content of one attempt.
        (HeldAttempt::Older { .. }, _, Verdict::Reject(_)) if verdict.is_final() => ResolveRow::ReleaseOlder,
        (HeldAttempt::Older { .. }, ..) => ResolveRow::Other,
        (HeldAttempt::Newer, ..) => planted!(Bug::OlderAbortReleases => ResolveRow::Release, else ResolveRow::Other),
        (HeldAttempt::Nothing, PriorOutcome::Committed, Verdict::Commit) => ResolveRow::Applied,
        // Other content has committed since, and its outcome has come with the shard of the id.
        (HeldAttempt::Nothing, PriorOutcome::Committed, Verdict::Reject(_)) if !verdict.is_final() => {
            ResolveRow::Acknowledge
        }
        (HeldAttempt::Nothing, PriorOutcome::Committed, Verdict::Reject(_)) => ResolveRow::Contradiction,
        (HeldAttempt::Nothing, PriorOutcome::Rejected(_), Verdict::Commit) => ResolveRow::Contradiction,
        (HeldAttempt::Nothing, _, Verdict::Commit) => ResolveRow::Unknown,
        (HeldAttempt::Nothing, PriorOutcome::Open, Verdict::Reject(_)) => ResolveRow::Record,
        (HeldAttempt::Nothing, _, Verdict::Abort | Verdict::Reject(_)) => ResolveRow::Acknowledge,
    }
}

/// Decides on a `Cancel` in the id's own group. `live`: a transaction is in progress under the id, undecided;
/// `waiting`: an operation within this group waits under it.
///
/// # Panics
/// If more than one of these is true.
pub fn cancel(settled: bool, live: bool, waiting: bool) -> CancelRow {
    let states = usize::from(settled) + usize::from(live) + usize::from(waiting);
    assert!(
        states <= 1,
        "an id has an outcome, an undecided transaction or a waiting operation, but never two of them"
    );
    match (settled, live, waiting) {
        (true, ..) => CancelRow::Settled,
        (_, true, _) => CancelRow::Decide,
        (.., true) => CancelRow::TakeOut,
        _ => CancelRow::Record,
    }
}

/// Decides on a `Bundle` at a target. An open bundle may be behind the mark, because ends come in any order.
pub fn bundle(is_open: bool, is_behind_mark: bool, is_full: bool) -> BundleRow {
    match (is_open, is_behind_mark, is_full) {
        (true, ..) => BundleRow::Repeated,
        (_, true, _) => BundleRow::Late,
        (.., true) => BundleRow::Full,
        _ => BundleRow::Fresh,
    }
}

/// Decides on a `BundleDecide`. `is_current`: its ballot is that of the last leader that started. `may_be_repeated`: it
/// is not numbered above the last decision, or an end of its bundle is stored.
pub fn bundle_decide(is_current: bool, may_be_repeated: bool) -> BundleDecideRow {
    match (is_current, may_be_repeated) {
        (false, _) => BundleDecideRow::Stale,
        (true, true) => BundleDecideRow::Repeated,
        (true, false) => BundleDecideRow::Fresh,
    }
}

/// Decides on a `BundleEnd` at a target. `fits`: whether it agrees with the votes, if the bundle is open.
pub fn bundle_end(fits: Option<bool>, has_commits: bool, is_behind_mark: bool) -> BundleEndRow {
    match fits {
        Some(true) => BundleEndRow::End,
        Some(false) => BundleEndRow::Contradiction,
        None if has_commits && !is_behind_mark && !planted!(Bug::UnknownBundleEnded) => BundleEndRow::Unknown,
        None => BundleEndRow::Acknowledge,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REASON: Reason = Reason::ExceedsCredits;
    const YES: HeldAttempt = HeldAttempt::This { waiting: false };
    const OLDER: HeldAttempt = HeldAttempt::Older { waiting: false };
    const WAITS: HeldAttempt = HeldAttempt::This { waiting: true };

    macro_rules! rows {
        ($($name:ident: $call:expr => $row:expr, $label:literal;)+) => {$(
            #[test]
            fn $name() {
                let row = $call;
                assert_eq!(row, $row);
                assert_eq!(row.label(), $label);
            }
        )+};
    }

    rows! {
        prepare_1_committed_before: prepare(PriorOutcome::Committed, HeldAttempt::Nothing)
            => PrepareRow::Committed, "prepare-1";
        prepare_2_rejected_before: prepare(PriorOutcome::Rejected(REASON), HeldAttempt::Nothing)
            => PrepareRow::Rejected(REASON), "prepare-2";
        prepare_3_other_content: prepare(PriorOutcome::Conflict, HeldAttempt::Nothing)
            => PrepareRow::Conflict, "prepare-3";
        prepare_4_own_operation_under_way: prepare(PriorOutcome::Open, HeldAttempt::Own)
            => PrepareRow::Busy, "prepare-4";
        prepare_5_first_heard: prepare(PriorOutcome::Open, HeldAttempt::Nothing) => PrepareRow::Fresh, "prepare-5";
        prepare_6_prepared_before: prepare(PriorOutcome::Open, YES) => PrepareRow::Repeat, "prepare-6";
        prepare_7_still_waits: prepare(PriorOutcome::Open, WAITS) => PrepareRow::Quiet, "prepare-7";
        prepare_8_newer_attempt: prepare(PriorOutcome::Open, HeldAttempt::Older { waiting: true })
            => PrepareRow::Replace, "prepare-8";
        prepare_10_newer_attempt_of_a_yes: prepare(PriorOutcome::Open, OLDER) => PrepareRow::Unresolved, "prepare-10";
        prepare_9_older_attempt: prepare(PriorOutcome::Open, HeldAttempt::Newer) => PrepareRow::Stale, "prepare-9";
        begin_1_older_ballot: begin(false, PriorOutcome::Open, RecordState::Nothing, false)
            => BeginRow::Stale, "begin-1";
        begin_2_outcome: begin(true, PriorOutcome::Committed, RecordState::Nothing, false)
            => BeginRow::Known, "begin-2";
        begin_2_outcome_of_an_ended_record: begin(true, PriorOutcome::Conflict, RecordState::Ended, false)
            => BeginRow::Known, "begin-2";
        begin_3_second_copy: begin(true, PriorOutcome::Open, RecordState::Live, false) => BeginRow::Repeated, "begin-3";
        begin_4_other_attempt_live: begin(true, PriorOutcome::Open, RecordState::LiveOther, false)
            => BeginRow::UnderWay, "begin-4";
        begin_4_one_group_operation: begin(true, PriorOutcome::Open, RecordState::Nothing, true)
            => BeginRow::UnderWay, "begin-4";
        begin_4_one_group_operation_after_an_end: begin(true, PriorOutcome::Open, RecordState::EndedOlder, true)
            => BeginRow::UnderWay, "begin-4";
        begin_5_ended: begin(true, PriorOutcome::Open, RecordState::Ended, false) => BeginRow::Ended, "begin-5";
        begin_5_a_newer_one_ended: begin(true, PriorOutcome::Open, RecordState::EndedNewer, false)
            => BeginRow::Ended, "begin-5";
        begin_6_fresh: begin(true, PriorOutcome::Open, RecordState::Nothing, false) => BeginRow::Fresh, "begin-6";
        begin_7_after_an_older_one_ended: begin(true, PriorOutcome::Open, RecordState::EndedOlder, false)
            => BeginRow::Again, "begin-7";
        decide_1_no_begin: decide(RecordState::Nothing, false, Verdict::Commit) => DecideRow::NoBegin, "decide-1";
        decide_2_other_attempt_live: decide(RecordState::LiveOther, false, Verdict::Abort)
            => DecideRow::OtherAttempt, "decide-2";
        decide_2_other_attempt_ended: decide(RecordState::EndedNewer, false, Verdict::Commit)
            => DecideRow::OtherAttempt, "decide-2";
        decide_3_second: decide(RecordState::Ended, false, Verdict::Commit) => DecideRow::Second, "decide-3";
        decide_4_not_prepared: decide(RecordState::Live, false, Verdict::Commit) => DecideRow::Unprepared, "decide-4";
        decide_5_commit: decide(RecordState::Live, true, Verdict::Commit) => DecideRow::Commit, "decide-5";
        decide_6_abort: decide(RecordState::Live, true, Verdict::Abort) => DecideRow::Abort, "decide-6";
        decide_6_abort_unprepared: decide(RecordState::Live, false, Verdict::Abort) => DecideRow::Abort, "decide-6";
        decide_7_reject: decide(RecordState::Live, false, Verdict::Reject(REASON.into()))
            => DecideRow::Reject(REASON), "decide-7";
        resolve_1_commit: resolve(PriorOutcome::Open, YES, Verdict::Commit) => ResolveRow::Apply, "resolve-1";
        resolve_2_abort: resolve(PriorOutcome::Open, YES, Verdict::Abort) => ResolveRow::Release, "resolve-2";
        resolve_2_reject: resolve(PriorOutcome::Open, YES, Verdict::Reject(REASON.into()))
            => ResolveRow::Release, "resolve-2";
        resolve_3_abort_of_a_waiter: resolve(PriorOutcome::Open, WAITS, Verdict::Abort)
            => ResolveRow::TakeOut, "resolve-3";
        resolve_4_commit_of_a_waiter: resolve(PriorOutcome::Open, WAITS, Verdict::Commit)
            => ResolveRow::Premature, "resolve-4";
        resolve_5_unknown_abort: resolve(PriorOutcome::Open, HeldAttempt::Nothing, Verdict::Abort)
            => ResolveRow::Acknowledge, "resolve-5";
        resolve_5_late_abort: resolve(PriorOutcome::Committed, HeldAttempt::Nothing, Verdict::Abort)
            => ResolveRow::Acknowledge, "resolve-5";
        resolve_5_repeated_reject:
            resolve(PriorOutcome::Rejected(REASON), HeldAttempt::Nothing, Verdict::Reject(REASON.into()))
            => ResolveRow::Acknowledge, "resolve-5";
        resolve_6_unknown_reject: resolve(PriorOutcome::Open, HeldAttempt::Nothing, Verdict::Reject(REASON.into()))
            => ResolveRow::Record, "resolve-6";
        resolve_7_repeated_commit: resolve(PriorOutcome::Committed, HeldAttempt::Nothing, Verdict::Commit)
            => ResolveRow::Applied, "resolve-7";
        resolve_8_unknown_commit: resolve(PriorOutcome::Open, HeldAttempt::Nothing, Verdict::Commit)
            => ResolveRow::Unknown, "resolve-8";
        resolve_9_end_of_an_older_attempt: resolve(PriorOutcome::Open, HeldAttempt::Newer, Verdict::Abort)
            => ResolveRow::Other, "resolve-9";
        resolve_9_rejection_of_an_older_attempt:
            resolve(PriorOutcome::Open, HeldAttempt::Newer, Verdict::Reject(REASON.into()))
            => ResolveRow::Other, "resolve-9";
        resolve_9_abort_of_a_newer_attempt: resolve(PriorOutcome::Open, OLDER, Verdict::Abort)
            => ResolveRow::Other, "resolve-9";
        resolve_9_conflict_of_a_newer_attempt:
            resolve(PriorOutcome::Open, OLDER, Verdict::Reject(Reason::IdConflict.into()))
            => ResolveRow::Other, "resolve-9";
        resolve_10_rejection_of_a_newer_attempt: resolve(PriorOutcome::Open, OLDER, Verdict::Reject(REASON.into()))
            => ResolveRow::ReleaseOlder, "resolve-10";
        resolve_11_commit_of_an_older_attempt: resolve(PriorOutcome::Open, HeldAttempt::Newer, Verdict::Commit)
            => ResolveRow::OtherCommit, "resolve-11";
        resolve_11_commit_of_a_newer_attempt: resolve(PriorOutcome::Open, OLDER, Verdict::Commit)
            => ResolveRow::OtherCommit, "resolve-11";
        resolve_12_commit_of_a_rejection: resolve(PriorOutcome::Rejected(REASON), HeldAttempt::Nothing, Verdict::Commit)
            => ResolveRow::Contradiction, "resolve-12";
        resolve_12_rejection_of_a_commit:
            resolve(PriorOutcome::Committed, HeldAttempt::Nothing, Verdict::Reject(REASON.into()))
            => ResolveRow::Contradiction, "resolve-12";
        resolve_12_own: resolve(PriorOutcome::Open, HeldAttempt::Own, Verdict::Abort)
            => ResolveRow::Contradiction, "resolve-12";
        cancel_1_settled: cancel(true, false, false) => CancelRow::Settled, "cancel-1";
        cancel_2_live: cancel(false, true, false) => CancelRow::Decide, "cancel-2";
        cancel_3_waiting: cancel(false, false, true) => CancelRow::TakeOut, "cancel-3";
        cancel_4_unknown: cancel(false, false, false) => CancelRow::Record, "cancel-4";
        bundle_1_first_copy: bundle(false, false, false) => BundleRow::Fresh, "bundle-1";
        bundle_2_second_copy: bundle(true, false, false) => BundleRow::Repeated, "bundle-2";
        bundle_2_overtaken_while_open: bundle(true, true, true) => BundleRow::Repeated, "bundle-2";
        bundle_3_may_have_ended: bundle(false, true, false) => BundleRow::Late, "bundle-3";
        bundle_4_too_many: bundle(false, false, true) => BundleRow::Full, "bundle-4";
        bundle_decide_1_fresh: bundle_decide(true, false) => BundleDecideRow::Fresh, "bundle-decide-1";
        bundle_decide_2_older_ballot: bundle_decide(false, false) => BundleDecideRow::Stale, "bundle-decide-2";
        bundle_decide_3_second_copy: bundle_decide(true, true) => BundleDecideRow::Repeated, "bundle-decide-3";
        bundle_end_1_end: bundle_end(Some(true), true, false) => BundleEndRow::End, "bundle-end-1";
        bundle_end_2_ended_before: bundle_end(None, true, true) => BundleEndRow::Acknowledge, "bundle-end-2";
        bundle_end_2_unknown_abort: bundle_end(None, false, false) => BundleEndRow::Acknowledge, "bundle-end-2";
        bundle_end_3_unknown_commit: bundle_end(None, true, false) => BundleEndRow::Unknown, "bundle-end-3";
        bundle_end_4_other_votes: bundle_end(Some(false), true, false) => BundleEndRow::Contradiction, "bundle-end-4";
    }

    #[test]
    fn a_held_attempt_takes_precedence_over_a_stored_outcome() {
        for known in [PriorOutcome::Committed, PriorOutcome::Rejected(REASON), PriorOutcome::Conflict] {
            assert_eq!(prepare(known, YES), PrepareRow::Repeat);
            assert_eq!(prepare(known, OLDER), PrepareRow::Unresolved);
            assert_eq!(prepare(known, HeldAttempt::Newer), PrepareRow::Stale);
            assert_eq!(begin(true, known, RecordState::Nothing, true), BeginRow::UnderWay);
        }
        for known in [PriorOutcome::Committed, PriorOutcome::Rejected(REASON)] {
            assert_eq!(resolve(known, YES, Verdict::Commit), ResolveRow::Apply);
            assert_eq!(resolve(known, YES, Verdict::Abort), ResolveRow::Release);
        }
    }

    #[test]
    #[should_panic(expected = "an outcome ends the record of its id")]
    fn an_outcome_ends_a_record() {
        begin(true, PriorOutcome::Committed, RecordState::Live, false);
    }

    #[test]
    #[should_panic(expected = "only prepared for live attempts")]
    fn a_decision_ends_what_the_coordinator_holds() {
        decide(RecordState::Ended, true, Verdict::Commit);
    }
}
