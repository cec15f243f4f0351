//! The two-phase commit decision tables, which define how a group reacts to each record in its log.
//!
//! Each function takes a short summary of what the group knows and returns one row; the ledger then carries it out. So
//! votes, decisions and acknowledgements depend only on applied state (hazard S9). Cases that no input can cause are
//! asserted; all others have a row.

use crate::ledger::Known;
use crate::message::command::Verdict;
use crate::message::txn::Refusal;
use crate::model::{Outcome, Reason};
use crate::planted::{Bug, planted};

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
pub enum Record {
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
    /// P1: the id has committed here before: vote `AlreadyCommitted` (hazard S8).
    Committed,
    /// P2: the id was rejected here before: repeat the rejection.
    Rejected(Reason),
    /// P3: the id has an outcome with other content: vote no, because of the conflict.
    Conflict,
    /// P4: this group itself has an operation in progress under the id: vote `Die`.
    Busy,
    /// P5: the id is new: evaluate the prepare.
    Fresh,
    /// P6: prepared before: repeat the yes vote.
    Repeat,
    /// P7: it still waits: no response. The vote follows when it leaves the queue.
    Quiet,
    /// P8: an older attempt still waits and has not voted: discard it, and evaluate this one (hazard S7).
    Replace,
    /// P9: the attempt is older than the one held, so this is a late copy: no response.
    Stale,
    /// P10: an older attempt has voted yes, and its end is not known here: vote `Die`. A prepare is sent together with
    /// its `Begin`, so it does not prove that the `Begin` took effect and the older attempt was aborted. If the older
    /// one was committed and its resolve is late, discarding it would lose one side of the transaction.
    Unresolved,
}

/// The reaction to a `Begin`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum BeginRow {
    /// B1: its ballot is not that of the last leader that started: no effect (hazard S35).
    Stale,
    /// B2: the id has an outcome: begin nothing.
    Known,
    /// B3: a copy of a live `Begin`: no effect.
    Repeated,
    /// B4: another attempt, or an operation within this group, is in progress under the id: no effect.
    UnderWay,
    /// B5: this attempt, or a newer one, has ended: no effect (hazard S7).
    Ended,
    /// B6: begin.
    Fresh,
    /// B7: begin, and replace the record of the older attempt, which has ended.
    Again,
}

/// The reaction to a `Decide`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum DecideRow {
    /// D1: there was no `Begin`: no effect (hazard S9).
    NoBegin,
    /// D2: the record is of another attempt: no effect.
    OtherAttempt,
    /// D3: already decided: the first decision counts.
    Second,
    /// D4: a commit without this group's own yes vote: no effect.
    Unprepared,
    /// D5: apply the transaction, and record the outcome.
    Commit,
    /// D6: release everything; the id has no outcome.
    Abort,
    /// D7: release everything, and record the rejection.
    Reject(Reason),
}

/// The reaction to a `Resolve`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ResolveRow {
    /// R1: a commit of a prepared attempt: apply it, record the outcome, acknowledge.
    Apply,
    /// R2: a prepared attempt was not committed: release it, record a rejection, acknowledge.
    Release,
    /// R3: a waiting attempt was not committed: remove it from the queue, record a rejection, acknowledge (hazard L12).
    TakeOut,
    /// R4: a commit of an attempt that has not voted yet: do not acknowledge.
    Premature,
    /// R5: nothing is held, and nothing has to be done: acknowledge.
    Acknowledge,
    /// R6: a rejection, and nothing is held: record it if it is a cancellation, which needs no content; acknowledge.
    Record,
    /// R7: the commit was applied before: acknowledge, without applying it again (hazard S8).
    Applied,
    /// R8: a commit that this group does not know: never acknowledge it (hazard S11).
    Unknown,
    /// R9: the end of another attempt than the one held, which does not affect the one held: acknowledge, change
    /// nothing (hazard S7). This can be an attempt that never began, even after an older one was committed.
    Other,
    /// R10: the id was rejected under a newer attempt than the one held, so no attempt can ever commit: release the
    /// held one, continue as in R6.
    ReleaseOlder,
    /// R11: a commit of another attempt than the one held: do not acknowledge.
    OtherCommit,
    /// R12: contradicts the outcome recorded here, or an operation that this group itself decides: do not acknowledge.
    Contradiction,
}

/// The reaction to a `Cancel`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum CancelRow {
    /// F1: the id has an outcome: return it.
    Settled,
    /// F2: a transaction is in progress, undecided: reject it now as cancelled.
    Decide,
    /// F3: an operation waits: remove it from the queue, and reject it as cancelled.
    TakeOut,
    /// F4: the id is unknown: record it as cancelled.
    Record,
}

/// The vote on one transfer of a bundle. The home looks at the debit side only, the target at the credit side, whatever
/// else they own.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum TransferRow {
    /// V1: the id has an outcome with this content: that is the result.
    Known(Outcome),
    /// V2: the id has an outcome with other content: no.
    Conflict,
    /// V3: an operation is in progress under the id: the request waits for its result (hazard S16).
    Busy,
    /// V4: the account is in another group.
    Moved,
    /// V5: no such account, another ledger, or no room whatever happens to the transactions in doubt: no.
    No(Reason),
    /// V6: it depends on transactions in doubt, on a lock or on waiting operations, or its bundle may have ended before
    /// (hazard S37): it continues separately.
    Later,
    /// V7: yes. The group holds what the transfer needs.
    Yes,
    /// V8: the user may not use the account. This comes before all other rows, and nothing is recorded.
    Denied,
}

impl TransferRow {
    /// The refusal, unless the vote is yes.
    pub fn refusal(self) -> Option<Refusal> {
        Some(match self {
            TransferRow::Known(outcome) => Refusal::Known(outcome),
            TransferRow::Conflict => Refusal::No(Reason::IdConflict),
            TransferRow::Busy => Refusal::Busy,
            TransferRow::Moved => Refusal::Moved,
            TransferRow::No(reason) => Refusal::No(reason),
            TransferRow::Later => Refusal::Later,
            TransferRow::Denied => Refusal::Denied,
            TransferRow::Yes => return None,
        })
    }
}

/// The reaction to a `Bundle`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum BundleRow {
    /// K1: at home: its ballot is not that of the last leader that started: no effect (hazard S35).
    Stale,
    /// K2: the bundle is new: vote.
    Fresh,
    /// K3: prepared before: repeat the votes.
    Repeated,
    /// K4: at home: it has ended: no effect.
    Over,
}

/// The reaction to a `BundleEnd`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum BundleEndRow {
    /// E1: the bundle is prepared here: post what commits, release the rest, record rejections.
    End,
    /// E2: at home: it is not prepared, so an earlier end counts: no effect.
    Second,
    /// E3: at the target: nothing is held, and everything that commits is posted: acknowledge.
    Acknowledge,
    /// E4: at the target: it commits what this group does not know: never acknowledge it (hazard S11).
    Unknown,
    /// E5: it commits what this group has refused: no effect.
    Contradiction,
}

macro_rules! labels {
    ($($row:ident { $($variant:ident $(($field:pat))? => $label:ident),+ $(,)? })+) => {
        /// Identifies a row of these tables.
        #[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
        #[allow(missing_docs)]
        pub enum Row { $($($label),+),+ }

        impl Row {
            /// Every row.
            pub const ALL: &'static [Row] = &[$($(Row::$label),+),+];

            /// The row's name in the table.
            pub const fn name(self) -> &'static str {
                match self { $($(Row::$label => stringify!($label)),+),+ }
            }
        }

        $(impl $row {
            /// The row of the tables.
            pub fn row(&self) -> Row {
                match self { $($row::$variant $(($field))? => Row::$label),+ }
            }

            /// The row's name in the table.
            pub fn label(&self) -> &'static str {
                self.row().name()
            }
        })+
    };
}
labels! {
    PrepareRow { Committed => P1, Rejected(_) => P2, Conflict => P3, Busy => P4, Fresh => P5, Repeat => P6,
        Quiet => P7, Replace => P8, Stale => P9, Unresolved => P10 }
    BeginRow { Stale => B1, Known => B2, Repeated => B3, UnderWay => B4, Ended => B5, Fresh => B6, Again => B7 }
    DecideRow { NoBegin => D1, OtherAttempt => D2, Second => D3, Unprepared => D4, Commit => D5, Abort => D6,
        Reject(_) => D7 }
    ResolveRow { Apply => R1, Release => R2, TakeOut => R3, Premature => R4, Acknowledge => R5, Record => R6,
        Applied => R7, Unknown => R8, Other => R9, ReleaseOlder => R10, OtherCommit => R11, Contradiction => R12 }
    CancelRow { Settled => F1, Decide => F2, TakeOut => F3, Record => F4 }
    TransferRow { Known(_) => V1, Conflict => V2, Busy => V3, Moved => V4, No(_) => V5, Later => V6, Yes => V7,
        Denied => V8 }
    BundleRow { Stale => K1, Fresh => K2, Repeated => K3, Over => K4 }
    BundleEndRow { End => E1, Second => E2, Acknowledge => E3, Unknown => E4, Contradiction => E5 }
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
    /// Counts the use of a row.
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
/// What is held comes before what is known. The outcome of an id may arrive with the shard of its first account while this
/// group still holds its own part of the transaction (hazard G3).
pub fn prepare(known: Known, held: HeldAttempt) -> PrepareRow {
    match (held, known) {
        (HeldAttempt::Own, _) => PrepareRow::Busy,
        (HeldAttempt::This { waiting: false }, _) => PrepareRow::Repeat,
        (HeldAttempt::This { waiting: true }, _) => PrepareRow::Quiet,
        (HeldAttempt::Older { waiting: false }, _) => PrepareRow::Unresolved,
        (HeldAttempt::Newer, _) => PrepareRow::Stale,
        (_, Known::Committed) => PrepareRow::Committed,
        (_, Known::Rejected(reason)) => PrepareRow::Rejected(reason),
        (_, Known::Conflict) => PrepareRow::Conflict,
        (HeldAttempt::Nothing, Known::Open) => PrepareRow::Fresh,
        (HeldAttempt::Older { waiting: true }, Known::Open) => PrepareRow::Replace,
    }
}

/// Decides on a `Begin` at the coordinator. `current`: its ballot is that of the last leader that started. `rival`:
/// another operation is in progress under the id, outside the coordinator's records: in this group, or an attempt whose
/// home was another one (hazards G3, G5).
///
/// # Panics
/// If a record is live under an id that has an outcome. An outcome ends the record.
pub fn begin(current: bool, known: Known, record: Record, rival: bool) -> BeginRow {
    let live = matches!(record, Record::Live | Record::LiveOther);
    assert!(known == Known::Open || !live, "an outcome ends the record of its id");
    match (current, known, record) {
        (false, ..) => BeginRow::Stale,
        (true, _, Record::Live) => BeginRow::Repeated,
        (true, _, Record::LiveOther) => BeginRow::UnderWay,
        (true, Known::Committed | Known::Rejected(_) | Known::Conflict, _) if rival => BeginRow::UnderWay,
        (true, Known::Committed | Known::Rejected(_) | Known::Conflict, _) => BeginRow::Known,
        (true, Known::Open, Record::Ended | Record::EndedNewer) => BeginRow::Ended,
        (true, Known::Open, Record::Nothing | Record::EndedOlder) if rival => BeginRow::UnderWay,
        (true, Known::Open, Record::Nothing) => BeginRow::Fresh,
        (true, Known::Open, Record::EndedOlder) => BeginRow::Again,
    }
}

/// Decides on a `Decide` at the coordinator. `prepared`: this group has voted yes and holds what it needs.
///
/// # Panics
/// If this group is prepared for an attempt that is not live. A decision releases whatever is held.
pub fn decide(record: Record, prepared: bool, verdict: Verdict) -> DecideRow {
    assert!(!prepared || record == Record::Live, "a coordinator is only prepared for live attempts");
    match (record, verdict) {
        (Record::Nothing, _) => DecideRow::NoBegin,
        (Record::LiveOther | Record::EndedOlder | Record::EndedNewer, _) => DecideRow::OtherAttempt,
        (Record::Ended, _) => {
            planted!(Bug::SecondDecision => decide(Record::Live, true, verdict), else DecideRow::Second)
        }
        (Record::Live, Verdict::Commit) if !prepared => DecideRow::Unprepared,
        (Record::Live, Verdict::Commit) => DecideRow::Commit,
        (Record::Live, Verdict::Abort) => DecideRow::Abort,
        (Record::Live, Verdict::Reject(rejection)) => DecideRow::Reject(rejection.reason),
    }
}

/// Decides on a `Resolve` at a participant. It has no content to compare, so `known` is never a conflict.
///
/// # Panics
/// If `known` is a conflict.
pub fn resolve(known: Known, held: HeldAttempt, verdict: Verdict) -> ResolveRow {
    assert!(known != Known::Conflict, "a resolve has no content that could conflict");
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
        (HeldAttempt::Nothing, Known::Committed, Verdict::Commit) => ResolveRow::Applied,
        // Other content has committed since, and its outcome has come with the shard of the id.
        (HeldAttempt::Nothing, Known::Committed, Verdict::Reject(_)) if !verdict.is_final() => ResolveRow::Acknowledge,
        (HeldAttempt::Nothing, Known::Committed, Verdict::Reject(_)) => ResolveRow::Contradiction,
        (HeldAttempt::Nothing, Known::Rejected(_), Verdict::Commit) => ResolveRow::Contradiction,
        (HeldAttempt::Nothing, _, Verdict::Commit) => ResolveRow::Unknown,
        (HeldAttempt::Nothing, Known::Open, Verdict::Reject(_)) => ResolveRow::Record,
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

/// Votes on a transfer of a bundle. `rival`: an operation is in progress under the id, or at the target an attempt whose end
/// is not known there. `account` judges the account, and reserves what a yes needs.
///
/// What is in progress comes before what is known (hazard G3).
pub fn transfer(known: Known, rival: bool, account: impl FnOnce() -> TransferRow) -> TransferRow {
    match (rival, known) {
        (true, _) => TransferRow::Busy,
        (_, Known::Committed) => TransferRow::Known(Outcome::Committed),
        (_, Known::Rejected(reason)) => TransferRow::Known(Outcome::Rejected(reason)),
        (_, Known::Conflict) => TransferRow::Conflict,
        (_, Known::Open) => account(),
    }
}

/// Decides on a `Bundle`. `stale`: this group is its home, and a newer leader has started. `open`: it is prepared here.
/// `ended`: its end is recorded here.
pub fn bundle(stale: bool, open: bool, ended: bool) -> BundleRow {
    match (open, ended) {
        (true, _) => BundleRow::Repeated,
        (_, true) => BundleRow::Over,
        _ if stale => BundleRow::Stale,
        _ => BundleRow::Fresh,
    }
}

/// Decides on a `BundleEnd`. `fits`: whether it agrees with the votes here, if the bundle is prepared. `posted`: whether
/// everything that commits is posted here; only asked if nothing is prepared.
pub fn bundle_end(home: bool, fits: Option<bool>, posted: impl FnOnce() -> bool) -> BundleEndRow {
    match fits {
        Some(true) => BundleEndRow::End,
        Some(false) => BundleEndRow::Contradiction,
        None if home => BundleEndRow::Second,
        None if planted!(Bug::UnknownBundleEnded => true, else posted()) => BundleEndRow::Acknowledge,
        None => BundleEndRow::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REASON: Reason = Reason::ExceedsCredits;
    const YES: HeldAttempt = HeldAttempt::This { waiting: false };
    const OLDER: HeldAttempt = HeldAttempt::Older { waiting: false };
    const WAITS: HeldAttempt = HeldAttempt::This { waiting: true };

    fn unasked() -> TransferRow {
        unreachable!("the id decides")
    }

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
        p1_committed_before: prepare(Known::Committed, HeldAttempt::Nothing) => PrepareRow::Committed, "P1";
        p2_rejected_before: prepare(Known::Rejected(REASON), HeldAttempt::Nothing) => PrepareRow::Rejected(REASON), "P2";
        p3_other_content: prepare(Known::Conflict, HeldAttempt::Nothing) => PrepareRow::Conflict, "P3";
        p4_own_operation_under_way: prepare(Known::Open, HeldAttempt::Own) => PrepareRow::Busy, "P4";
        p5_first_heard: prepare(Known::Open, HeldAttempt::Nothing) => PrepareRow::Fresh, "P5";
        p6_prepared_before: prepare(Known::Open, YES) => PrepareRow::Repeat, "P6";
        p7_still_waits: prepare(Known::Open, WAITS) => PrepareRow::Quiet, "P7";
        p8_newer_attempt: prepare(Known::Open, HeldAttempt::Older { waiting: true }) => PrepareRow::Replace, "P8";
        p10_newer_attempt_of_a_yes: prepare(Known::Open, OLDER) => PrepareRow::Unresolved, "P10";
        p9_older_attempt: prepare(Known::Open, HeldAttempt::Newer) => PrepareRow::Stale, "P9";
        b1_older_ballot: begin(false, Known::Open, Record::Nothing, false) => BeginRow::Stale, "B1";
        b2_outcome: begin(true, Known::Committed, Record::Nothing, false) => BeginRow::Known, "B2";
        b2_outcome_of_an_ended_record: begin(true, Known::Conflict, Record::Ended, false) => BeginRow::Known, "B2";
        b3_second_copy: begin(true, Known::Open, Record::Live, false) => BeginRow::Repeated, "B3";
        b4_other_attempt_live: begin(true, Known::Open, Record::LiveOther, false) => BeginRow::UnderWay, "B4";
        b4_one_group_operation: begin(true, Known::Open, Record::Nothing, true) => BeginRow::UnderWay, "B4";
        b4_one_group_operation_after_an_end: begin(true, Known::Open, Record::EndedOlder, true)
            => BeginRow::UnderWay, "B4";
        b5_ended: begin(true, Known::Open, Record::Ended, false) => BeginRow::Ended, "B5";
        b5_a_newer_one_ended: begin(true, Known::Open, Record::EndedNewer, false) => BeginRow::Ended, "B5";
        b6_fresh: begin(true, Known::Open, Record::Nothing, false) => BeginRow::Fresh, "B6";
        b7_after_an_older_one_ended: begin(true, Known::Open, Record::EndedOlder, false) => BeginRow::Again, "B7";
        d1_no_begin: decide(Record::Nothing, false, Verdict::Commit) => DecideRow::NoBegin, "D1";
        d2_other_attempt_live: decide(Record::LiveOther, false, Verdict::Abort) => DecideRow::OtherAttempt, "D2";
        d2_other_attempt_ended: decide(Record::EndedNewer, false, Verdict::Commit) => DecideRow::OtherAttempt, "D2";
        d3_second: decide(Record::Ended, false, Verdict::Commit) => DecideRow::Second, "D3";
        d4_not_prepared: decide(Record::Live, false, Verdict::Commit) => DecideRow::Unprepared, "D4";
        d5_commit: decide(Record::Live, true, Verdict::Commit) => DecideRow::Commit, "D5";
        d6_abort: decide(Record::Live, true, Verdict::Abort) => DecideRow::Abort, "D6";
        d6_abort_unprepared: decide(Record::Live, false, Verdict::Abort) => DecideRow::Abort, "D6";
        d7_reject: decide(Record::Live, false, Verdict::Reject(REASON.into())) => DecideRow::Reject(REASON), "D7";
        r1_commit: resolve(Known::Open, YES, Verdict::Commit) => ResolveRow::Apply, "R1";
        r2_abort: resolve(Known::Open, YES, Verdict::Abort) => ResolveRow::Release, "R2";
        r2_reject: resolve(Known::Open, YES, Verdict::Reject(REASON.into())) => ResolveRow::Release, "R2";
        r3_abort_of_a_waiter: resolve(Known::Open, WAITS, Verdict::Abort) => ResolveRow::TakeOut, "R3";
        r4_commit_of_a_waiter: resolve(Known::Open, WAITS, Verdict::Commit) => ResolveRow::Premature, "R4";
        r5_unknown_abort: resolve(Known::Open, HeldAttempt::Nothing, Verdict::Abort) => ResolveRow::Acknowledge, "R5";
        r5_late_abort: resolve(Known::Committed, HeldAttempt::Nothing, Verdict::Abort) => ResolveRow::Acknowledge, "R5";
        r5_repeated_reject: resolve(Known::Rejected(REASON), HeldAttempt::Nothing, Verdict::Reject(REASON.into()))
            => ResolveRow::Acknowledge, "R5";
        r6_unknown_reject: resolve(Known::Open, HeldAttempt::Nothing, Verdict::Reject(REASON.into())) => ResolveRow::Record, "R6";
        r7_repeated_commit: resolve(Known::Committed, HeldAttempt::Nothing, Verdict::Commit) => ResolveRow::Applied, "R7";
        r8_unknown_commit: resolve(Known::Open, HeldAttempt::Nothing, Verdict::Commit) => ResolveRow::Unknown, "R8";
        r9_end_of_an_older_attempt: resolve(Known::Open, HeldAttempt::Newer, Verdict::Abort) => ResolveRow::Other, "R9";
        r9_rejection_of_an_older_attempt: resolve(Known::Open, HeldAttempt::Newer, Verdict::Reject(REASON.into()))
            => ResolveRow::Other, "R9";
        r9_abort_of_a_newer_attempt: resolve(Known::Open, OLDER, Verdict::Abort) => ResolveRow::Other, "R9";
        r9_conflict_of_a_newer_attempt: resolve(Known::Open, OLDER, Verdict::Reject(Reason::IdConflict.into()))
            => ResolveRow::Other, "R9";
        r10_rejection_of_a_newer_attempt: resolve(Known::Open, OLDER, Verdict::Reject(REASON.into()))
            => ResolveRow::ReleaseOlder, "R10";
        r11_commit_of_an_older_attempt: resolve(Known::Open, HeldAttempt::Newer, Verdict::Commit)
            => ResolveRow::OtherCommit, "R11";
        r11_commit_of_a_newer_attempt: resolve(Known::Open, OLDER, Verdict::Commit)
            => ResolveRow::OtherCommit, "R11";
        r12_commit_of_a_rejection: resolve(Known::Rejected(REASON), HeldAttempt::Nothing, Verdict::Commit)
            => ResolveRow::Contradiction, "R12";
        r12_rejection_of_a_commit: resolve(Known::Committed, HeldAttempt::Nothing, Verdict::Reject(REASON.into()))
            => ResolveRow::Contradiction, "R12";
        r12_own: resolve(Known::Open, HeldAttempt::Own, Verdict::Abort) => ResolveRow::Contradiction, "R12";
        f1_settled: cancel(true, false, false) => CancelRow::Settled, "F1";
        f2_live: cancel(false, true, false) => CancelRow::Decide, "F2";
        f3_waiting: cancel(false, false, true) => CancelRow::TakeOut, "F3";
        f4_unknown: cancel(false, false, false) => CancelRow::Record, "F4";
        v1_committed: transfer(Known::Committed, false, unasked) => TransferRow::Known(Outcome::Committed), "V1";
        v1_rejected: transfer(Known::Rejected(REASON), false, unasked)
            => TransferRow::Known(Outcome::Rejected(REASON)), "V1";
        v2_other_content: transfer(Known::Conflict, false, unasked) => TransferRow::Conflict, "V2";
        v3_under_way: transfer(Known::Open, true, unasked) => TransferRow::Busy, "V3";
        v3_known_and_held: transfer(Known::Committed, true, unasked) => TransferRow::Busy, "V3";
        v4_account_elsewhere: transfer(Known::Open, false, || TransferRow::Moved) => TransferRow::Moved, "V4";
        v5_no_room: transfer(Known::Open, false, || TransferRow::No(REASON)) => TransferRow::No(REASON), "V5";
        v6_may_have_room_later: transfer(Known::Open, false, || TransferRow::Later) => TransferRow::Later, "V6";
        v7_room: transfer(Known::Open, false, || TransferRow::Yes) => TransferRow::Yes, "V7";
        k1_older_ballot: bundle(true, false, false) => BundleRow::Stale, "K1";
        k2_first_copy: bundle(false, false, false) => BundleRow::Fresh, "K2";
        k3_second_copy: bundle(false, true, false) => BundleRow::Repeated, "K3";
        k3_second_copy_for_a_new_leader: bundle(true, true, false) => BundleRow::Repeated, "K3";
        k4_ended: bundle(false, false, true) => BundleRow::Over, "K4";
        e1_end: bundle_end(true, Some(true), || false) => BundleEndRow::End, "E1";
        e2_second_end: bundle_end(true, None, || true) => BundleEndRow::Second, "E2";
        e3_ended_before: bundle_end(false, None, || true) => BundleEndRow::Acknowledge, "E3";
        e4_unknown: bundle_end(false, None, || false) => BundleEndRow::Unknown, "E4";
        e5_other_votes: bundle_end(false, Some(false), || true) => BundleEndRow::Contradiction, "E5";
    }

    #[test]
    fn g3_what_is_held_comes_before_what_is_known() {
        for known in [Known::Committed, Known::Rejected(REASON), Known::Conflict] {
            assert_eq!(prepare(known, YES), PrepareRow::Repeat);
            assert_eq!(prepare(known, OLDER), PrepareRow::Unresolved);
            assert_eq!(prepare(known, HeldAttempt::Newer), PrepareRow::Stale);
            assert_eq!(begin(true, known, Record::Nothing, true), BeginRow::UnderWay);
        }
        for known in [Known::Committed, Known::Rejected(REASON)] {
            assert_eq!(resolve(known, YES, Verdict::Commit), ResolveRow::Apply);
            assert_eq!(resolve(known, YES, Verdict::Abort), ResolveRow::Release);
        }
    }

    #[test]
    #[should_panic(expected = "an outcome ends the record of its id")]
    fn an_outcome_ends_a_record() {
        begin(true, Known::Committed, Record::Live, false);
    }

    #[test]
    #[should_panic(expected = "only prepared for live attempts")]
    fn a_decision_ends_what_the_coordinator_holds() {
        decide(Record::Ended, true, Verdict::Commit);
    }
}
