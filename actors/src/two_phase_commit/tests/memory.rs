//! Tests the roles of a group that lacks memory, or has a limit that others do not know.

use drachma_protocol::format::{FORMAT, NEXT};
use drachma_protocol::message::client::{RefusalReason, Response};
use drachma_protocol::message::memory::Pressure;
use drachma_protocol::model::{Action, Naming, PlaceHold, ReleaseHold, Transfer, TransferResult, TxnName, UserRole};
use drachma_protocol::placement::cluster::GroupFact;

use super::*;
use crate::role::Shortage;

/// A serving role, with the effects of its inputs.
struct Serving(RoleFixture);

impl Serving {
    fn new(kind: &str) -> Serving {
        let mut fixture = RoleFixture::new(kind);
        fixture.run(true, "serve ballot=5");
        Serving(fixture)
    }

    fn parse(&mut self, command: &str) -> Input {
        parse::input(self.0.me, command, &mut self.0.serve)
    }

    fn step(&mut self, input: Input) -> Vec<Effect> {
        step(self.0.role.as_mut(), self.0.me, Time(0), [input, Input::Turn])
    }

    /// Notifies the role that its group is out of memory.
    fn fill(&mut self) {
        let shortage = Shortage { pressure: Pressure::Full, ..Shortage::default() };
        self.step(Input::Message { from: self.0.me, message: Message::Local(LocalMessage::Pressure(shortage)) });
    }
}

fn proposes(effects: &[Effect]) -> bool {
    !proposed(effects).is_empty()
}

fn vote(effects: &[Effect]) -> Option<VoteKind> {
    effects.iter().find_map(|effect| match effect {
        Effect::Send { message: Message::Txn(TxnMessage::Vote(vote)), .. } => Some(vote.vote),
        _ => None,
    })
}

/// A new hold from g1 to g2, and a release.
fn hold_and_release() -> [Transaction; 2] {
    let debit = AccountId(1);
    let credit = AccountId(101);
    let transfer = Transfer { id: TransferId(1), debit, credit, amount: 1, ..Transfer::default() };
    let release = ReleaseHold { id: TransferId(2), pending: TransferId(9), debit, credit };
    [Operation::Hold(PlaceHold { transfer, timeout: None }), Operation::Release(release)]
        .map(|operation| Transaction::of_chain(vec![operation]))
}

#[test]
fn a_participant_without_memory_logs_only_releases_and_decisions() {
    let mut role = Serving::new("participant");
    role.fill();
    // Returns whether the participant proposes the prepare, and its immediate vote, if any.
    let prepare = |role: &mut Serving, id: usize, transaction: Transaction| {
        let mut input = role.parse(&format!("prepare n1 {id}:1->101:1 5#1"));
        let Input::Message { message: Message::Txn(TxnMessage::Prepare(prepare)), .. } = &mut input else { panic!() };
        prepare.action = Action::from(transaction).into();
        let effects = role.step(input);
        (proposes(&effects), vote(&effects))
    };
    let [hold, release] = hold_and_release();
    assert_eq!(prepare(&mut role, 1, hold.clone()), (false, Some(VoteKind::Expired)));
    assert_eq!(prepare(&mut role, 2, release), (true, None));
    let resolve = role.parse("resolve n1 3@1 5#1 commit");
    assert!(proposes(&role.step(resolve)));
    for command in ["follow", "serve ballot=6"] {
        drop(role.0.run(true, command));
    }
    assert_eq!(prepare(&mut role, 1, hold), (true, None), "a new leadership begins with memory");
}

#[test]
fn a_coordinator_without_memory_begins_only_the_releases_of_a_batch() {
    let mut role = Serving::new("coordinator");
    role.fill();
    let mut send = |batch: &[Transaction]| {
        let kind = CommandKind::TransactionsAcrossAtOnce;
        let count = batch.len() as u32;
        let body = to_vec(&batch.to_vec()).into();
        let command = ClientCommand { kind, deadline: Span(1_000_000), epoch: Epoch(1), count, body };
        let origin = Origin::default();
        let request = Request { group: GroupId(1), call: Call::Command(command) };
        role.step(Input::Request { origin, request, by: Grant::UNRESTRICTED })
    };
    let batch = hold_and_release();
    let refused = send(&batch[..1]);
    assert!(
        !proposes(&refused) && format!("{refused:?}").contains(&format!("{:?}", RefusalReason::Overloaded)),
        "{refused:?}"
    );
    let begun: Vec<_> = send(&batch)
        .into_iter()
        .flat_map(|effect| match effect {
            Effect::Send { message: Message::Local(LocalMessage::Propose(commands)), .. } => commands,
            Effect::Reply { response: Response::Transactions(done), .. } => {
                assert_eq!((done.items[0].index, done.items[0].done.result), (0, TransferResult::Retry));
                Vec::new()
            }
            _ => Vec::new(),
        })
        .collect();
    assert_eq!(
        begun.iter().map(|action| action.transaction().map(|txn| txn.id)).collect::<Vec<_>>(),
        [Some(TransferId(2))]
    );
}

/// A release with a note, of which two fit the least share of a reserve.
fn release_with_note(number: usize) -> Transaction {
    let [_, release] = hold_and_release();
    let name: TxnName = format!("shop:{number}").parse().unwrap();
    release.named(Naming { ledgers: vec![1], note: vec![0; 30_000].into(), ..name.into() })
}

fn poster(name: &str) -> Grant {
    Grant::new(name.parse().unwrap(), &[UserRole::Poster], None, None).unwrap()
}

#[test]
fn a_full_participant_logs_only_a_users_share_of_prepares() {
    let mut role = Serving::new("participant");
    role.fill();
    let logged = [(1, "greedy"), (2, "greedy"), (3, "greedy"), (4, "honest")].map(|(id, user)| {
        let mut input = role.parse(&format!("prepare n1 {id}:1->101:1 5#1"));
        let Input::Message { message: Message::Txn(TxnMessage::Prepare(prepare)), .. } = &mut input else { panic!() };
        prepare.action = Action::from(release_with_note(id)).into();
        prepare.by = poster(user);
        proposes(&role.step(input))
    });
    assert_eq!(logged, [true, true, false, true]);
}

#[test]
fn a_full_coordinator_begins_only_a_users_share_of_transactions() {
    let mut role = Serving::new("coordinator");
    role.fill();
    let logged = [(1, "greedy"), (2, "greedy"), (3, "greedy"), (4, "honest")].map(|(id, user)| {
        let [_, mut release] = hold_and_release();
        release.id = TransferId(100 + id);
        let key = Key::new(vec![b'k'; 1_000]).unwrap();
        release.operations.extend(vec![Operation::Delete(key); 25]);
        let kind = CommandKind::TransactionAcross;
        let body = to_vec(&release).into();
        let command = ClientCommand { kind, deadline: Span(1_000_000), epoch: Epoch(1), count: 1, body };
        let request = Request { group: GroupId(1), call: Call::Command(command) };
        let origin = Origin { connection: 1, correlation: id as u64 };
        proposes(&role.step(Input::Request { origin, request, by: poster(user) }))
    });
    assert_eq!(logged, [true, true, false, true]);
}

#[test]
fn a_vote_has_a_new_reason_only_once_all_groups_know_it() {
    for (version, reason) in [(FORMAT, Reason::HoldsLimit), (NEXT, Reason::Other)] {
        let mut role = Serving::new("participant");
        // Only the version of g1 varies. While it is old, the vote falls back to a reason that g1 can decode.
        let fact = |group: u16| GroupFact {
            format_version: if group == 1 { version } else { NEXT },
            ..GroupFact::bootstrap(GroupId(group), (3 * group - 2..=3 * group).map(NodeId).collect(), Vec::new())
        };
        role.step(Input::Groups((1..=3).map(fact).collect()));
        role.0.run(true, "prepare n1 1:1->101:1 5#1");
        let voted = role.parse("voted 1@1 5#1 other");
        assert_eq!(vote(&role.step(voted)), Some(VoteKind::No(reason.into())));
    }
}
