//! Answers operators' questions about the applied state and the log, and describes the replica to them.

use bytes::Bytes;
use drachma_ledger::Ledger;
use drachma_ledger::lsm::catch_holes;
use drachma_protocol::ids::{Origin, Slot};
use drachma_protocol::message::client::{RefusalReason, Response};
use drachma_protocol::message::erasure::RetentionStatus;
use drachma_protocol::message::moves::ACCOUNTS_PER_MOVE_LIMIT;
use drachma_protocol::message::operator::{LogPage, OperatorAnswer, OperatorCall, PageCall};
use drachma_protocol::model::BATCH_LIMIT;
use drachma_protocol::time::Date;

use super::acceptor::Acceptor;
use super::common::Common;
use super::executor::Executor;
use super::learner::Learner;
use super::log_reader::{LogReader, Purpose};
use crate::paxos::PART_BYTES;
use crate::paxos::window::LogWindow;
use crate::role::{Effects, RoleSummary};

/// Maximum number of reads from the disk in progress at which another one for an operator may begin.
const SHOW_LIMIT: usize = 16;

/// Answers a call that only reads the state.
pub(super) fn read(call: OperatorCall, ledger: &Ledger) -> Response {
    let view = ledger.view();
    Response::Operator(match call {
        OperatorCall::Accounts(call) => OperatorAnswer::Accounts(view.accounts_page(&call)),
        OperatorCall::Keys(call) => OperatorAnswer::Keys(view.keys_page(&call)),
        OperatorCall::Shards(_) => OperatorAnswer::Shards(view.shards_page()),
        OperatorCall::MovedAccounts(call) => {
            OperatorAnswer::MovedAccounts(ledger.locations().moved_accounts_page(call))
        }
        OperatorCall::AccountOrder(call) => OperatorAnswer::AccountOrder(ledger.locations().account_order(call)),
        OperatorCall::LocateAccounts(call) if call.accounts.len() <= ACCOUNTS_PER_MOVE_LIMIT => {
            OperatorAnswer::LocateAccounts(ledger.locations().locate_accounts(&call.accounts))
        }
        OperatorCall::InDoubt(_) => OperatorAnswer::InDoubt(view.in_doubt_page()),
        OperatorCall::Posted(call) => return read_history(|| OperatorAnswer::Posted(view.posted_page(&call))),
        OperatorCall::PostedDigest(call) => {
            return read_history(|| OperatorAnswer::PostedDigest(view.posted_digest(&call)));
        }
        OperatorCall::Outcomes(call) if call.ids.len() <= BATCH_LIMIT => {
            return read_history(|| OperatorAnswer::Outcomes(view.outcomes_page(&call.ids)));
        }
        _ => return Response::refused(RefusalReason::Malformed),
    })
}

/// The result of a read of the history, or a refusal if the read needs rows that are damaged.
fn read_history(read: impl FnOnce() -> OperatorAnswer) -> Response {
    catch_holes(read).map_or(Response::refused(RefusalReason::Lagging), Response::Operator)
}

/// Shows chosen entries to an operator, except for those that only exist in a snapshot.
pub(super) fn show_log(
    origin: Origin,
    call: PageCall,
    reader: &mut LogReader,
    acceptor: &Acceptor,
    effects: &mut Effects,
) {
    let log = acceptor.log();
    let from = Slot(call.from).max(acceptor.disk_start().min(log.start()));
    let chosen = log.chosen();
    // Both numbers come from the caller, so their sum may overflow.
    let until = chosen.min(Slot(from.0.saturating_add(u64::from(call.limit))));
    if from >= until {
        show_page(origin, from, Vec::new(), log, effects);
    } else if from >= log.start() {
        show_page(origin, from, log.entries_from(from, until, PART_BYTES), log, effects);
    } else if reader.in_progress() >= SHOW_LIMIT {
        effects.reply(origin, Response::refused(RefusalReason::Overloaded));
    } else {
        reader.read(Purpose::Show(origin), from, until.min(log.start()), effects);
    }
}

pub(super) fn show_page(origin: Origin, from: Slot, entries: Vec<Bytes>, log: &LogWindow, effects: &mut Effects) {
    let page = LogPage { from, entries, chosen: log.chosen() };
    effects.reply(origin, Response::Operator(OperatorAnswer::Log(page)));
}

/// Since when old values are retained, by the live state or, since `in_snapshot`, by the last snapshot.
pub(super) fn retention(ledger: &Ledger, in_snapshot: Option<Date>) -> RetentionStatus {
    let stored = in_snapshot.map(|date| (date, "its snapshot"));
    // If the dates are equal, the live state is reported.
    let oldest = ledger.view().retained_since().into_iter().chain(stored).min_by_key(|(date, _)| *date);
    let (since, cause) = oldest.unzip();
    let period = ledger.view().capacity().retention();
    RetentionStatus { period, date: ledger.date(), since, cause: cause.unwrap_or_default().to_owned() }
}

/// Why the replica's promise does not count towards a majority, as far as it knows; `None` if it counts.
pub(super) fn abstention(acceptor: &Acceptor, common: &Common) -> Option<&'static str> {
    if acceptor.is_maybe_truncated() {
        return Some("its log tail may be lost");
    }
    (common.me.is_none() && !common.is_witness()).then_some("it is not a voter")
}

pub(super) fn summary(acceptor: &Acceptor, learner: &Learner, executor: &Executor, common: &Common) -> RoleSummary {
    let leader = common.leader.map(|leader| format!("{} ({})", leader.node, leader.ballot));
    let mut summary = vec![
        ("promised", acceptor.promise().to_string()),
        ("accepted ballot", acceptor.accepted().to_string()),
        ("log length", acceptor.log().length().to_string()),
        ("length on disk", acceptor.written().to_string()),
        ("chosen", acceptor.log().chosen().to_string()),
        ("leader", leader.unwrap_or_else(|| "unknown".to_owned())),
    ];
    summary.extend(executor.serving().map(|ballot| ("serving ballot", ballot.to_string())));
    summary.extend(learner.source().map(|source| ("catching up from", source.to_string())));
    summary.extend(abstention(acceptor, common).map(|why| ("not voting", why.to_owned())));
    summary.extend(executor.ledger().view().summary());
    summary
}
