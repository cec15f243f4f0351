//! Tests the checkers of operations other than transfers and reads, each with a history that violates its property.

use drachma_protocol::ids::{AccountId, Slot, TransferId};
use drachma_protocol::message::client::{RefusalReason, Response, TransfersDone};
use drachma_protocol::model::{CreateResult, Flags, NewAccount, Outcome, Reason, Sides, Transfer};
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Date;

use super::*;
use crate::client::client_accounts::ClientAccounts;
use crate::history::{CreationRecord, InvalidRequestRecord, LookupRecord, SnapshotRecord};

const COMMITTED: Outcome = Outcome::Committed;
const CONFLICT: Outcome = Outcome::Rejected(Reason::IdConflict);

struct RunBuilder {
    shape: ClusterShape,
    history: History,
    groups: BTreeMap<GroupId, Vec<ReplicaView>>,
}

impl RunBuilder {
    fn new() -> RunBuilder {
        let shape = ClusterShape::draw(&mut Rng::new(1), 1);
        let totals = Totals {
            applied: Slot(0),
            digest: 0,
            accounts: 0,
            reserved_moved: 0,
            posted: 0,
            keys: 0,
            key_bytes: 0,
            ids: 0,
            in_doubt: 0,
            coordinated: 0,
            waiting: 0,
            ledgers: Vec::new(),
            epoch: shape.map.epoch,
        };
        let view = ReplicaView {
            node: NodeId(1),
            totals,
            posted: Vec::new(),
            accounts: Vec::new(),
            keys: BTreeMap::new(),
            pending: Vec::new(),
            posted_by: Vec::new(),
            stored: None,
        };
        RunBuilder { shape, history: History::default(), groups: BTreeMap::from([(GroupId(1), vec![view])]) }
    }

    fn replica(&mut self) -> &mut ReplicaView {
        &mut self.groups.get_mut(&GroupId(1)).unwrap()[0]
    }

    fn post(&mut self, transfer: Transfer) {
        self.replica().posted.push(PostedTransfer {
            transfer,
            sides: Sides::Both,
            posted_at: Date(0),
            transaction: None,
        });
    }

    fn run_checker(&self, mut checker: impl Checker) -> Verdict {
        checker.on_begin(&Swarm { shape: self.shape.clone(), ..Swarm::draw(&mut Rng::new(1)) });
        checker.at_end(&FinalState::new(&self.shape, &self.history, &self.groups, None))
    }

    /// Records a request to create an account and its result. If `exists`, the final state has the account.
    fn creation(&mut self, flags: Flags, result: CreateResult, exists: bool) -> NewAccount {
        let new = NewAccount {
            id: self.shape.fresh_account(GroupId(1), 1),
            ledger: 1,
            code: 1,
            flags,
            ..NewAccount::default()
        };
        let answers = vec![(5, vec![result])];
        self.history.creations.push(CreationRecord { group: GroupId(1), accounts: vec![new], invoked: 1, answers });
        if exists {
            let account = Account { id: new.id, ledger: 1, code: 1, flags, ..Account::default() };
            self.replica().accounts = vec![account];
        }
        new
    }
}

fn transfer(id: u128, amount: u128) -> Transfer {
    let debit = AccountId(1);
    let credit = AccountId(2);
    Transfer { id: TransferId(id), debit, credit, amount, ledger: 1, code: 1, ..Transfer::default() }
}

#[test]
fn a_create_result_must_match_the_final_account() {
    let mut builder = RunBuilder::new();
    builder.creation(Flags::NONE, CreateResult::Created, true);
    assert_eq!(builder.run_checker(accounts::Accounts::default()), Ok(()));
    builder.creation(Flags::HISTORY, CreateResult::ExistsDifferent, false);
    assert_eq!(builder.run_checker(accounts::Accounts::default()), Ok(()));
    builder.creation(Flags::HISTORY, CreateResult::Exists, false);
    assert!(builder.run_checker(accounts::Accounts::default()).is_err(), "it exists with other rules");
}

#[test]
fn a_created_account_that_is_missing_or_created_twice_is_found() {
    let mut builder = RunBuilder::new();
    builder.creation(Flags::NONE, CreateResult::Created, false);
    assert!(builder.run_checker(accounts::Accounts::default()).is_err());
    let mut builder = RunBuilder::new();
    builder.creation(Flags::NONE, CreateResult::Created, true);
    builder.creation(Flags::NONE, CreateResult::Created, true);
    assert!(builder.run_checker(accounts::Accounts::default()).unwrap_err().contains("twice"));
}

#[test]
fn an_account_that_nobody_asked_for_or_a_read_that_misses_one_is_found() {
    let mut builder = RunBuilder::new();
    let new = builder.creation(Flags::NONE, CreateResult::Created, true);
    let read = ReadRecord { account: new.id, invoked: 9, completed: 10, found: None };
    builder.history.reads.push(read.clone());
    assert!(builder.run_checker(accounts::Accounts::default()).unwrap_err().contains("missed"));
    builder.history.reads = vec![ReadRecord { invoked: 2, ..read }];
    assert_eq!(builder.run_checker(accounts::Accounts::default()), Ok(()), "it began before that was known");
    builder.history.creations.clear();
    assert!(builder.run_checker(accounts::Accounts::default()).unwrap_err().contains("nobody asked"));
}

#[test]
fn lookups_agree_with_each_other_and_with_answers() {
    let lookup = |outcome| {
        let txn = TxnId::from(&transfer(1, 5));
        LookupRecord { txn, invoked: 1, completed: 2, outcome }
    };
    let rejected = Some(Outcome::Rejected(Reason::ExceedsCredits));
    let mut builder = RunBuilder::new();
    builder.history.lookups = vec![lookup(None), lookup(Some(COMMITTED)), lookup(None)];
    assert_eq!(builder.run_checker(lookups::Lookups), Ok(()), "a replica may lag");
    builder.history.lookups.push(lookup(rejected));
    assert!(builder.run_checker(lookups::Lookups).is_err());
    builder.history.lookups = vec![lookup(rejected)];
    builder.history.invoke(0, transfer(1, 5));
    builder.history.answer(9, TxnId::from(&transfer(1, 5)), COMMITTED);
    assert!(builder.run_checker(lookups::Lookups).is_err());
}

#[test]
fn only_one_of_two_transfers_with_the_same_id_may_commit() {
    let builder = |answers: [Outcome; 2], posted: u128| {
        let mut builder = RunBuilder::new();
        for (amount, outcome) in [5, 6].into_iter().zip(answers) {
            builder.history.invoke_rival(0, transfer(1, amount));
            builder.history.answer_rival(3, &transfer(1, amount), outcome);
        }
        builder.post(transfer(1, posted));
        builder.run_checker(id_conflicts::IdConflicts)
    };
    assert_eq!(builder([COMMITTED, CONFLICT], 5), Ok(()));
    assert!(builder([COMMITTED, COMMITTED], 5).is_err(), "both committed");
    assert!(builder([COMMITTED, CONFLICT], 6).is_err(), "the other one is in the books");
    assert!(builder([Outcome::Rejected(Reason::Cancelled), COMMITTED], 6).is_err(), "cancelled and committed");
}

#[test]
fn other_content_under_a_finished_id_is_a_conflict() {
    let mut builder = RunBuilder::new();
    builder.history.invoke(0, transfer(1, 5));
    builder.history.answer(1, TxnId::from(&transfer(1, 5)), COMMITTED);
    builder.post(transfer(1, 5));
    builder.history.invoke_rival(2, transfer(1, 6));
    builder.history.answer_rival(3, &transfer(1, 6), CONFLICT);
    assert_eq!(builder.run_checker(id_conflicts::IdConflicts), Ok(()));
    builder.history.answer_rival(4, &transfer(1, 6), COMMITTED);
    assert!(builder.run_checker(id_conflicts::IdConflicts).is_err());
}

#[test]
fn what_is_malformed_changes_nothing_and_is_not_carried_out() {
    let mut builder = RunBuilder::new();
    let answers = vec![(9, Response::refused(RefusalReason::Malformed))];
    let bad =
        InvalidRequestRecord { defect: "truncated", transfers: vec![transfer(1, 5)], accounts: Vec::new(), answers };
    builder.history.invalid_requests.push(bad);
    assert_eq!(builder.run_checker(refusals::Refusals), Ok(()));
    builder.post(transfer(1, 5));
    assert!(builder.run_checker(refusals::Refusals).is_err());
    builder.replica().posted.clear();
    let done = Response::Transfers(TransfersDone { items: Vec::new() });
    builder.history.invalid_requests[0].answers.push((10, done));
    assert!(builder.run_checker(refusals::Refusals).is_err());
}

#[test]
fn broken_invariants_of_the_bank_and_ledger_workloads_are_found() {
    let mut builder = RunBuilder::new();
    let client_accounts = ClientAccounts::of(&builder.shape);
    let account =
        |id: &AccountId, credits_posted| (*id, Some(Account { id: *id, credits_posted, ..Account::default() }));
    let read = |each| client_accounts.bank.accounts.iter().map(|id| account(id, each)).collect();
    builder.history.snapshots.push(SnapshotRecord { accounts: read(13), invoked: 1, completed: 2 });
    assert!(builder.run_checker(workloads::Workloads::default()).unwrap_err().contains("the total is 104"));
    builder.history.snapshots.clear();
    let withdrawal = Transfer { debit: client_accounts.ledger.accounts[0], amount: 9, ..transfer(1, 9) };
    builder.history.invoke(0, withdrawal);
    builder.history.answer(1, TxnId::from(&withdrawal), COMMITTED);
    assert!(builder.run_checker(workloads::Workloads::default()).unwrap_err().contains("paid out 9"));
}
