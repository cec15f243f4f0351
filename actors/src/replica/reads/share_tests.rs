//! Tests how a replica shares its queues and its time between greedy readers and an honest one.

use drachma_protocol::ids::{AccountId, Epoch, GroupId, NodeId, Origin, Slot, TransferId};
use drachma_protocol::log::record::RecoveredLog;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::changes::{ChangesCall, RowsRequest};
use drachma_protocol::message::client::{Call, QueryCall, Request, Response};
use drachma_protocol::message::command::CommandKind;
use drachma_protocol::message::cut::{CutCall, CutRequest};
use drachma_protocol::message::level::ReplicaReadCall;
use drachma_protocol::message::report::{PostingsPass, ReportCall, ReportPageRequest, ReportPass};
use drachma_protocol::model::{
    ChangeFilter, Grant, GroupBy, Grouping, List, ListFilter, ListOf, Operation, Transfer, UserRole,
};
use drachma_protocol::time::{Date, DateBasis, Moment, Span, Time, Timestamp};
use drachma_protocol::wire::codec::{Nothing, to_vec};

use crate::paxos::testing::{client_entry, ledger_after, lone_config};
use crate::replica::Replica;
use crate::role::local::{ConfirmedReads, CutTicket, PendingRead};
use crate::role::{Effect, Effects, Input, LocalMessage, Message, Role};

const ME: Address = Address { node: NodeId(1), group: GroupId(1), role: RoleKind::Replica };
const DEADLINE: Span = Span::from_millis(60_000);

/// A serving replica with 1,000 postings in ledger 1, and none in ledger 2.
fn replica() -> Replica {
    let transfer = |id| Transfer {
        id: TransferId(id),
        debit: AccountId(1 + id % 2),
        credit: AccountId(2 - id % 2),
        amount: 1,
        ledger: 1,
        user_data_32: 7,
        ..Transfer::default()
    };
    let transfers: Vec<Transfer> = (1..=1_000).map(transfer).collect();
    let ledger = ledger_after(client_entry(CommandKind::Transfers, 1_000, to_vec(&transfers)));
    let recovered = RecoveredLog { start: ledger.applied(), chosen: ledger.applied(), ..RecoveredLog::default() };
    let mut replica = Replica::with_ledger(lone_config(), recovered, ledger);
    replica.common.config.parts = 1024;
    replica.executor.pretend_to_serve();
    replica
}

/// Calls that examine all postings and return none, each with the ledger of its reader.
fn fruitless_calls() -> [(Call, u32); 4] {
    let replica = replica();
    let timeline = replica.ledger().timeline();
    let epoch = Epoch(1);
    let until = timeline.watermark().timestamp;
    let filter = ChangeFilter::LEDGER;
    let rows = RowsRequest { epoch, since: Timestamp(0), until, filter, position: None, needs_all_rights: false };

    let grouping = Grouping { by: GroupBy::Code, pattern: None, chart: Vec::new(), only: None };
    let postings =
        PostingsPass { grouping, since: Date(0), until: None, dated: DateBasis::Posted, with_later: false, code: None };
    let pass = ReportPass::Postings(postings);
    let report = ReportPageRequest { ledger: 2, cut: until, bookmark: timeline.now().bookmark, from: 0, pass };

    let of = ListOf::Matching(ListFilter { user_data_32: 7, code: Some(9), ..ListFilter::default() });
    let list = List { of, newest: false, since: None, until: None, from: None, limit: 1 };
    let operations = vec![Operation::List(list)];
    let query = QueryCall { operations: operations.clone(), confirmed: false, deadline: DEADLINE, epoch };
    let read = ReplicaReadCall { operations, after: Slot(0), settled: true, deadline: DEADLINE, epoch };
    [
        (Call::Changes(ChangesCall::Rows(rows)), 2),
        (Call::Report(ReportCall::Page(Box::new(report))), 2),
        (Call::Query(query), 1),
        (Call::ReplicaRead(read), 1),
    ]
}

fn user(number: u64, role: UserRole, ledger: u32) -> Grant {
    Grant::new(format!("user{number}").parse().unwrap(), &[role], Some(vec![ledger]), None).unwrap()
}

/// Handles an input, and every further turn that the replica asks for. Returns each response's connection, and `false`
/// if it is a refusal.
fn step(replica: &mut Replica, now: Time, input: Input) -> Vec<(u64, bool)> {
    let mut responses = Vec::new();
    let mut next = Some(input);
    while let Some(input) = next.take() {
        let mut effects = Effects::new(ME);
        replica.step(now, input, &mut effects);
        while let Some(effect) = effects.pop() {
            match effect {
                Effect::Reply { to, response } => {
                    responses.push((to.connection, !matches!(response, Response::Refused(_))));
                }
                Effect::Continue => next = Some(Input::Turn),
                _ => {}
            }
        }
    }
    responses
}

/// Sends a call, and returns whether it was queued.
fn send(replica: &mut Replica, connection: u64, by: &Grant, call: &Call) -> bool {
    let request = Request { group: ME.group, call: call.clone() };
    let input = Input::Request { origin: Origin { connection, correlation: 0 }, request, by: by.clone() };
    step(replica, replica.common.now, input).is_empty()
}

/// Follows the replica's timers up to a time, and returns the connections that were answered.
fn run_until(replica: &mut Replica, end: Time) -> Vec<u64> {
    let mut responses = step(replica, replica.common.now, Input::Turn);
    while let Some(now) = replica.deadline().filter(|at| *at <= end) {
        responses.extend(step(replica, now, Input::Timer));
        responses.extend(step(replica, now, Input::Turn));
    }
    assert!(responses.iter().all(|(_, is_answer)| *is_answer));
    responses.into_iter().map(|(connection, _)| connection).collect()
}

#[test]
fn every_kind_of_read_is_charged_for_the_rows_that_it_examines() {
    for (call, ledger) in fruitless_calls() {
        let mut replica = replica();
        // A greedy reader is throttled: after 80 ms, only some of its 80 calls are answered.
        assert!((0..80).all(|_| send(&mut replica, 1, &user(1, UserRole::Reader, ledger), &call)));
        let early = run_until(&mut replica, Time(80_000)).len();
        assert!((10..70).contains(&early), "{early} of {call:?}");

        assert!(send(&mut replica, 2, &user(2, UserRole::Reader, ledger), &call));
        let late = run_until(&mut replica, Time(2_000_000));
        assert_eq!(late[0], 2, "the honest reader does not wait: {call:?}");
        assert_eq!(early + late.len(), 81, "every call is answered: {call:?}");
    }
}

#[test]
fn many_readers_get_a_quarter_of_the_time_together_and_a_backup_never_waits() {
    let [_, _, (call, ledger), _] = fruitless_calls();
    let mut replica = replica();
    for number in 0..10 {
        assert!((0..100).all(|_| send(&mut replica, number, &user(number, UserRole::Reader, ledger), &call)));
    }
    run_until(&mut replica, Time(0));
    // Each call takes half a millisecond, so a quarter of 200 ms allows at most 100.
    let answered = run_until(&mut replica, Time(200_000)).len();
    assert!((80..=100).contains(&answered), "{answered}");
    assert!((0..30).all(|_| send(&mut replica, 10, &user(10, UserRole::Backup, ledger), &call)));
    assert_eq!(run_until(&mut replica, Time(0)), [10; 30]);
}

#[test]
fn the_reads_of_a_user_share_one_debt_and_none_starves() {
    let [_, _, (first, ledger), (second, _)] = fruitless_calls();
    let mut replica = replica();
    let by = user(1, UserRole::Reader, ledger);
    assert!((0..50).all(|_| send(&mut replica, 1, &by, &first) && send(&mut replica, 2, &by, &second)));
    run_until(&mut replica, Time(0));
    assert_eq!(run_until(&mut replica, Time(40_000)), [1, 2].repeat(5));
}

#[test]
fn twenty_greedy_readers_leave_a_place_in_each_queue() {
    for (call, ledger) in fruitless_calls() {
        let mut replica = replica();
        for number in 0..20 {
            let by = user(number, UserRole::Reader, ledger);
            while send(&mut replica, number, &by, &call) {}
        }
        assert!(send(&mut replica, 20, &user(20, UserRole::Reader, ledger), &call), "{call:?}");
        while send(&mut replica, 21, &Grant::UNRESTRICTED, &call) {}
        assert!(send(&mut replica, 22, &user(22, UserRole::Backup, ledger), &call), "{call:?}");
    }
}

#[test]
fn readers_that_wait_for_ever_give_way_and_never_keep_out_a_backup() {
    let mut replica = replica();
    let mut is_answered = |connection, role, question: &CutRequest| {
        let call = CutCall { question: question.clone(), deadline: DEADLINE };
        let origin = Origin { connection, correlation: 0 };
        let ticket = CutTicket { origin, call, today: Date(0), by: user(connection, role, 2) };
        let reads = ConfirmedReads { at: Slot(0), reads: vec![PendingRead::Cut(Box::new(ticket))] };
        step(&mut replica, Time(0), Input::Message { from: ME, message: Message::Local(LocalMessage::Read(reads)) });
        step(&mut replica, Time(0), Input::Turn).contains(&(connection, true))
    };
    // A wait for a date far in the future, and a request that can be answered at once.
    let never = CutRequest::Reach(Moment { date: Date(1 << 52), ..Moment::default() });
    let now = CutRequest::Now(Nothing {});
    // An honest reader gets through until 64 different users are waiting. A backup always does.
    for greedy in 1..=70 {
        assert!((0..10).all(|_| !is_answered(greedy, UserRole::Reader, &never)));
        assert_eq!(is_answered(100 + greedy, UserRole::Reader, &now), greedy < 64, "beside {greedy}");
        assert!(is_answered(0, UserRole::Backup, &now));
    }
}
