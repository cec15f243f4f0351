//! Tests the closer against two scripted groups, each with one shard and one node.

use drachma_protocol::ids::{NodeId, ShardId};
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::client::{Call, MapDone, Response};
use drachma_protocol::message::cut::{CutAnswer, CutRequest, GroupPosition};
use drachma_protocol::message::report::{LinesPage, PageLine, ReportAnswer, ReportCall, ReportPass};
use drachma_protocol::model::{
    ClosingRequest, LineKey, LineSums, ListCursor, Outcome, PeriodFence, Put, TransferResult, Turnover,
};
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact};
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::stream::closing::KeptClosing;
use drachma_protocol::time::{Date, Timestamp};
use drachma_protocol::wire::codec::to_vec;

use super::*;
use crate::role::{Effect, Message};

const ME: Address = Address { node: NodeId(1), group: GroupId(1), role: RoleKind::Mover };

/// The second group's fault.
#[derive(Clone, Copy, PartialEq)]
enum Fault {
    None,
    Down,
    ShardOnItsWay,
    InDoubt,
    /// It lacks an account in each ledger below this number.
    Damaged(u32),
}

struct Fixture {
    closer: Closer,
    rng: Rng,
    now: Time,
    /// The kinds of the calls so far.
    calls: Vec<String>,
}

fn respond(group: GroupId, call: &Call, fault: Fault) -> Option<Response> {
    let map = ShardMap::new(Layout::hash(2), vec![GroupId(1), GroupId(2)]);
    Some(match (call, fault) {
        (_, Fault::Down) => return None,
        (Call::Map(_), _) => {
            let groups = [1, 2].map(|id| GroupFact::bootstrap(GroupId(id), vec![NodeId(id)], Vec::new()));
            Response::Map(MapDone::of(&ClusterMap::bootstrap([], groups), map, String::new()).into())
        }
        (Call::Cut(call), Fault::InDoubt) if matches!(call.question, CutRequest::Reach(_)) => return None,
        (Call::Cut(_), _) => {
            let shard = if fault == Fault::ShardOnItsWay { None } else { map.ownership(ShardId(group.0 - 1)) };
            let last = Timestamp(u64::from(group.0) * 35);
            let bookmark = ListCursor::new(&[0]).unwrap();
            Response::Cut(CutAnswer::Now(GroupPosition { last, shards: Vec::from_iter(shard), bookmark }))
        }
        (Call::Report(call), Fault::Damaged(below)) if call.ledger() < below => {
            Response::Report(ReportAnswer::Missing(drachma_protocol::ids::AccountId(1)))
        }
        (Call::Report(_), _) => {
            Response::Report(ReportAnswer::Lines(LinesPage { lines: Vec::new(), next: None, posted: 0 }))
        }
        _ => Response::Transaction(TransferResult::Done(Outcome::Committed).into()),
    })
}

fn request(ledger: u32) -> ClosingRequest {
    ClosingRequest { fence: PeriodFence { ledger, before: Date(50) }, by: "clerk".parse().ok(), chart: None }
}

impl Fixture {
    fn new(ledgers: u32) -> Fixture {
        let unfinished = |ledger| UnfinishedClosing { request: request(ledger), earlier: None };
        let mut fixture = Fixture { closer: Closer::default(), rng: Rng::new(1), now: Time(0), calls: Vec::new() };
        fixture.closer.on_requests((1..=ledgers).map(unfinished).collect(), fixture.now, &mut fixture.rng);
        fixture
    }

    /// Runs for twenty seconds.
    fn run(&mut self, fault: Fault) {
        let end = self.now + Span::from_millis(20_000);
        while let Some(due) = self.closer.deadline().filter(|due| *due < end) {
            self.now = self.now.max(due);
            let mut effects = Effects::new(ME);
            self.closer.run(ME, self.now, &mut self.rng, &mut effects);
            while let Some(Effect::Send { to, message: Message::Txn(TxnMessage::Call(sent)) }) = effects.pop() {
                self.calls.push(match (&sent.call, &sent.by) {
                    (Call::Cut(call), _) => match call.question {
                        CutRequest::Reach(moment) => format!("Reach {}", moment.timestamp.0),
                        _ => "Fence".to_owned(),
                    },
                    (_, Some(author)) => format!("Record by {author}"),
                    (call, None) => call.kind().to_owned(),
                });
                let fault = if to.group == GroupId(2) { fault } else { Fault::None };
                if let Some(response) = respond(to.group, &sent.call, fault) {
                    let answer = InternalAnswer { group: to.group, number: sent.number, response };
                    self.closer.on_answer(to, &answer, self.now, &mut self.rng);
                }
            }
        }
    }

    fn count(&self, kind: &str) -> usize {
        self.calls.iter().filter(|call| *call == kind).count()
    }
}

#[test]
fn a_closing_is_fenced_drained_summed_and_then_recorded_in_its_authors_name() {
    let mut fixture = Fixture::new(1);
    fixture.run(Fault::None);
    fixture.calls.dedup();
    let sum = ["Reach 0", "Reach 71", "Report"];
    assert_eq!(fixture.calls, [&["Map", "Fence", "Reach 71"][..], &sum, &sum, &["Record by clerk"]].concat());
    fixture.closer.on_requests(Vec::new(), fixture.now, &mut fixture.rng);
    assert_eq!(fixture.closer.deadline(), None);
}

#[test]
fn a_closing_waits_visibly_until_every_shard_is_fenced_and_drained() {
    for (fault, reason) in [
        (Fault::Down, "g2 to stop late transfers"),
        (Fault::ShardOnItsWay, "moves"),
        (Fault::InDoubt, "g2 to end its transactions in doubt"),
    ] {
        let mut fixture = Fixture::new(1);
        fixture.run(fault);
        assert_eq!(fixture.count("Report") + fixture.count("Record by clerk"), 0);
        assert!(fixture.closer.stuck(fixture.now)[0].reason.contains(reason), "{reason}");
        fixture.run(Fault::None);
        assert_eq!(fixture.count("Record by clerk"), 1);
        assert_eq!(fixture.closer.stuck(fixture.now), []);
    }
}

#[test]
fn closings_that_fail_do_not_hold_up_another_ledger() {
    let last = RUNNING_LIMIT as u32 + 1;
    let mut fixture = Fixture::new(last);
    fixture.run(Fault::Damaged(last));
    assert_eq!(fixture.count("Record by clerk"), 1);
    assert_eq!(fixture.closer.stuck(fixture.now).len(), RUNNING_LIMIT);
}

#[test]
fn a_closing_adds_only_its_own_period_to_earlier_totals() {
    let turnover = |amount: u128| Turnover { debits: amount.into(), credits: amount.into() };
    let kept = |before, amount| {
        let mut kept = KeptClosing::new(PeriodFence { ledger: 1, before: Date(before) }, None);
        let sums = LineSums { during: turnover(amount), ..LineSums::default() };
        for request in kept.requests() {
            kept.keep(&request, &[(LineKey::Code(1), sums)].into());
        }
        kept.put()
    };
    let answer = |(group, call): (GroupId, Call)| match call {
        Call::Report(ReportCall::Page(page)) => {
            let ReportPass::Postings(pass) = page.pass else { panic!("it reads accounts") };
            assert_eq!((pass.since, pass.until, pass.with_later), (Date(20), Some(Date(50)), false));
            let line = PageLine { key: LineKey::Code(1), all: turnover(3), during: turnover(3) };
            Response::Report(ReportAnswer::Lines(LinesPage { lines: vec![line], next: None, posted: 0 }))
        }
        call => respond(group, &call, Fault::None).unwrap(),
    };
    let Put { key, value, .. } = kept(20, 100);
    let mut closing = Closing::new(request(1), Some((key, value)), TransferId(7));
    let mut step = closing.resume();
    while let ClosingStep::Ask(calls) = step {
        if let [(_, Call::Command(command))] = &calls[..] {
            assert_eq!(command.body, to_vec(&request(1).record(TransferId(7), kept(50, 106))));
            // Three quarters of it are for the votes, which take 7 s with round trips and syncs of 1 s.
            assert!(command.deadline.as_millis() * 3 / 4 > 7_000);
        }
        step = closing.on_responses(calls.into_iter().map(answer).collect());
    }
    assert_eq!(step, ClosingStep::Recorded);
}
