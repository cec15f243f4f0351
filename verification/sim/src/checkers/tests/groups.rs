//! Tests the checkers of the groups' postings and logs: conservation, balance rules, atomicity and ownership.

use drachma_protocol::ids::{Attempt, Ballot, ReplicaId, ShardGeneration};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::command::{Begin, Decide, Forget, Prepare, Resolve, Verdict as Ending};
use drachma_protocol::message::paxos::Accept;
use drachma_protocol::model::{Action, Grant};
use drachma_protocol::placement::Participants;

use super::*;
use crate::clock::EPOCH;

const NO_FINDINGS: [&str; 0] = [];

#[test]
fn an_account_that_does_not_hold_what_was_posted_is_found() {
    let mut builder = RunBuilder::new();
    for index in 0..3 {
        builder.replica(G1, index).accounts[0].credits_posted += 1;
    }
    assert_eq!(builder.failing_checkers(), ["conservation"]);
}

#[test]
fn money_made_in_a_group_is_found_when_it_is_made() {
    let findings = |credits| {
        let mut builder = RunBuilder::new();
        let ledgers = vec![LedgerTotals { ledger: 1, debits: 5, credits, ..LedgerTotals::default() }];
        let totals = Totals { ledgers, ..totals(0) };
        builder.happens(move |checker| {
            let state = Some(AppliedState { totals: &totals, time: LogTime(0), date: Date(0) });
            let node = NodeId(1);
            let from = Slot(0);
            let until = Slot(0);
            checker.on_applied(&AppliedEntries {
                node,
                group: G1,
                from,
                until,
                begun: until,
                entries: &[],
                posted: &[],
                state,
            })
        });
        builder.failing_checkers()
    };
    assert_eq!(findings(4), ["conservation"]);
    assert_eq!(findings(5), NO_FINDINGS);
}

#[test]
fn wrong_sent_and_received_totals_are_found() {
    let mut builder = RunBuilder::new();
    builder.across(transfer(1, 1, 6, 3), 1, 2);
    for index in 0..3 {
        let ledger = &mut builder.replica(G1, index).totals.ledgers[0];
        ledger.sent = 5;
        ledger.received = 2; // The difference is right.
    }
    assert_eq!(builder.failing_checkers(), ["conservation"]);
}

#[test]
fn a_transfer_that_was_posted_in_one_group_only_is_found() {
    let t = transfer(1, 1, 6, 3);
    let mut builder = RunBuilder::new();
    builder.requested(t, 1, 2, Outcome::Committed).posted(t, Sides::Debit);
    assert_eq!(builder.failing_checkers(), ["atomicity"], "counted in both groups, no money is missing");
    builder.posted(t, Sides::Credit);
    assert_eq!(builder.failing_checkers(), NO_FINDINGS);
}

#[test]
fn a_coordinator_record_left_on_a_majority_is_found() {
    let findings = |replicas: usize| {
        let mut builder = RunBuilder::new();
        for index in 0..replicas {
            let replica = builder.replica(G2, index);
            replica.totals.coordinated = 1;
            replica.totals.applied = Slot(8); // Lagging replicas may have a different state.
        }
        builder.failing_checkers()
    };
    assert_eq!(findings(2), ["atomicity"]);
    assert_eq!(findings(1), NO_FINDINGS);
}

/// The records of one attempt at a transfer from account 1 to 6.
struct AttemptFixture {
    transfer: Transfer,
    attempt: Attempt,
}

impl AttemptFixture {
    fn new(number: u64) -> AttemptFixture {
        let ballot = Ballot { round: 1, replica: ReplicaId(1) };
        AttemptFixture {
            transfer: transfer(1, 1, 6, 3),
            attempt: Attempt { ballot, number, home: G1, generation: ShardGeneration(1) },
        }
    }

    fn participants(&self) -> Participants {
        Action::from(self.transfer).participants(&swarm().shape.map)
    }

    fn txn(&self) -> TxnId {
        TxnId::from(&self.transfer)
    }

    fn begin(&self) -> Command {
        Command::Begin(Begin {
            txn: self.txn(),
            attempt: self.attempt,
            is_ordered: false,
            participants: self.participants(),
            action: self.transfer.into(),
            deadline: Span(1),
            by: Grant::UNRESTRICTED,
        })
    }

    fn prepare(&self) -> Command {
        Command::Prepare(Prepare {
            txn: self.txn(),
            attempt: self.attempt,
            is_ordered: false,
            participants: self.participants(),
            action: self.transfer.into(),
            deadline: Span(1),
            by: Grant::UNRESTRICTED,
        })
    }

    fn decide(&self, verdict: Ending) -> Command {
        Command::Decide(Decide {
            txn: self.txn(),
            attempt: self.attempt,
            verdict,
            at: Date(0).into(),
            replies: Vec::new(),
        })
    }

    fn resolve(&self, verdict: Ending) -> Command {
        Command::Resolve(Resolve {
            txn: self.txn(),
            attempt: self.attempt,
            verdict,
            at: Date(0).into(),
            values: Vec::new(),
        })
    }

    fn forget(&self) -> Command {
        Command::Forget(Forget { ended: vec![(self.txn(), self.attempt)], bundles: Vec::new() })
    }
}

/// The failing checkers for logs that grow in this order. Each step is one entry: its group, its command, and the sides
/// of the transfer that it posts.
fn logs(steps: &[(GroupId, Command, Option<Sides>)]) -> Vec<&'static str> {
    let mut builder = RunBuilder::new();
    let t = AttemptFixture::new(0).transfer;
    for (slot, (group, command, sides)) in (0..).zip(steps) {
        let bytes: Entry = from_slice(&entry(1, vec![command.clone()])).unwrap();
        let group = *group;
        let sides = *sides;
        builder.happens(move |checker| {
            if checker.name() != "atomicity" {
                return Ok(()); // Other checkers would require the records of the log.
            }
            checker.on_entry(&ChosenEntry { group, slot: Slot(slot), entry: &bytes })?;
            let posted: Vec<PostedTransfer> = sides
                .into_iter()
                .map(|sides| PostedTransfer { transfer: t, sides, posted_at: Date(0), transaction: None })
                .collect();
            let node = NodeId(1);
            let from = Slot(slot);
            let until = Slot(slot + 1);
            let totals = totals(slot + 1);
            checker.on_applied(&AppliedEntries {
                node,
                group,
                from,
                until,
                begun: until,
                entries: &[],
                posted: &posted,
                state: Some(AppliedState { totals: &totals, time: LogTime(0), date: Date(0) }),
            })
        });
    }
    builder.failing_checkers()
}

#[test]
fn a_transaction_that_follows_the_protocol_passes() {
    let first = AttemptFixture::new(1);
    let second = AttemptFixture::new(2);
    let debit = Some(Sides::Debit);
    let credit = Some(Sides::Credit);
    let steps = [
        (G1, first.begin(), None),
        (G1, first.decide(Ending::Abort), None),
        (G2, first.resolve(Ending::Abort), None),
        (G1, second.begin(), None),
        (G2, second.prepare(), None),
        (G1, second.decide(Ending::Commit), debit),
        (G1, second.decide(Ending::Abort), None), // A second decision has no effect.
        (G2, second.resolve(Ending::Commit), credit),
        (G1, second.forget(), None),
        (G2, second.resolve(Ending::Abort), None), // Presumed after the record was forgotten; no effect.
    ];
    assert_eq!(logs(&steps), NO_FINDINGS);
}

#[test]
fn logs_that_do_not_agree_on_the_end_of_an_attempt_are_found() {
    let first = AttemptFixture::new(1);
    let second = AttemptFixture::new(2);
    let debit = Some(Sides::Debit);
    let credit = Some(Sides::Credit);
    let undecided = [(G1, first.begin(), None), (G2, first.resolve(Ending::Commit), None)];
    assert_eq!(logs(&undecided), ["atomicity"]);
    let aborted = [(G1, first.decide(Ending::Abort), None), (G2, first.resolve(Ending::Commit), None)];
    assert_eq!(logs(&aborted), ["atomicity"]);
    let released = [(G1, first.decide(Ending::Commit), debit), (G2, first.resolve(Ending::Abort), None)];
    assert_eq!(logs(&released), ["atomicity"]);
    let late = [(G2, first.resolve(Ending::Abort), None), (G1, first.decide(Ending::Commit), debit)];
    assert_eq!(logs(&late), ["atomicity"]);
    let alone = [(G2, first.resolve(Ending::Abort), credit)];
    assert_eq!(logs(&alone), ["atomicity"], "posts what its coordinator's group has not");
    let another = [
        (G2, first.resolve(Ending::Abort), None),
        (G1, second.decide(Ending::Commit), debit),
        (G2, second.resolve(Ending::Commit), credit),
    ];
    assert_eq!(logs(&another), NO_FINDINGS, "another attempt may end otherwise");
}

#[test]
fn a_stray_abort_in_a_non_participant_passes() {
    let t = AttemptFixture::new(1);
    let debit = Some(Sides::Debit);
    let credit = Some(Sides::Credit);
    let aborted_by = |group: GroupId, before: bool| {
        let mut steps = vec![(G1, t.begin(), None), (G2, t.prepare(), None), (G1, t.decide(Ending::Commit), debit)];
        steps.insert(if before { 2 } else { 3 }, (group, t.resolve(Ending::Abort), None));
        steps.push((G2, t.resolve(Ending::Commit), credit));
        logs(&steps)
    };
    for before in [true, false] {
        assert_eq!(aborted_by(GroupId(3), before), NO_FINDINGS);
        assert_eq!(aborted_by(G2, before), ["atomicity"]);
    }
}

#[test]
fn a_commit_without_a_prepare_of_its_attempt_and_one_that_posts_nothing_are_found() {
    let first = AttemptFixture::new(1);
    let second = AttemptFixture::new(2);
    let debit = Some(Sides::Debit);
    let credit = Some(Sides::Credit);
    let logged = |prepare: Command, sides: Option<Sides>| {
        logs(&[
            (G1, second.begin(), None),
            (G2, prepare, None),
            (G1, second.decide(Ending::Commit), debit),
            (G2, second.resolve(Ending::Commit), sides),
        ])
    };
    assert_eq!(logged(second.prepare(), credit), NO_FINDINGS);
    assert_eq!(logged(first.prepare(), credit), ["atomicity"], "the vote was for an older attempt");
    assert_eq!(logged(second.prepare(), None), ["atomicity"], "what it held was lost");
}

#[test]
fn a_commit_that_is_forgotten_too_early_is_found() {
    let t = AttemptFixture::new(1);
    let begin = (G1, t.begin(), None);
    let decide = (G1, t.decide(Ending::Commit), Some(Sides::Debit));
    let resolve = (G2, t.resolve(Ending::Commit), Some(Sides::Credit));
    let forget = (G1, t.forget(), None);
    let prepare = (G2, t.prepare(), None);
    let early = [begin.clone(), prepare.clone(), decide.clone(), forget.clone(), resolve.clone()];
    assert_eq!(logs(&early), ["atomicity"]);
    assert_eq!(logs(&[begin, prepare, decide, resolve, forget]), NO_FINDINGS);
}

#[test]
fn an_account_beyond_its_limit_is_found_in_a_sample_and_between_two_postings() {
    let sample = |account: Account| {
        let mut builder = RunBuilder::new();
        let map = builder.swarm.shape.map.clone();
        builder.happens(move |checker| {
            checker.on_sample(&AccountSample {
                node: NodeId(1),
                group: G1,
                accounts: &[account],
                map: &map,
                moved_accounts: &BTreeMap::new(),
            })
        });
        builder.failing_checkers()
    };
    assert_eq!(sample(account(AccountId(1), 11, 10)), ["limits"]);
    assert_eq!(sample(account(AccountId(1), 10, 10)), NO_FINDINGS);
    assert_eq!(sample(Account { debits_pending: 1, ..account(AccountId(1), 10, 10) }), ["limits"]);
    let posts = |amounts: [(u128, u128, u128); 2]| {
        let mut builder = RunBuilder::new();
        let row = |(debit, credit, amount)| PostedTransfer {
            transfer: transfer(amount, debit, credit, amount),
            sides: Sides::Both,
            posted_at: Date(0),
            transaction: None,
        };
        let posted: Vec<PostedTransfer> = amounts.into_iter().map(row).collect();
        builder.happens(move |checker| {
            if checker.name() == "atomicity" {
                return Ok(()); // It would require the records of the log.
            }
            let node = NodeId(1);
            let from = Slot(0);
            let until = Slot(0);
            checker.on_applied(&AppliedEntries {
                node,
                group: G1,
                from,
                until,
                begun: until,
                entries: &[],
                posted: &posted,
                state: None,
            })
        });
        builder.failing_checkers()
    };
    // The final balances are valid, but meanwhile account 1 had paid 12 of 10.
    assert_eq!(posts([(1, 2, 12), (3, 1, 5)]), ["limits"]);
    assert_eq!(posts([(3, 1, 5), (1, 2, 12)]), NO_FINDINGS);
}

#[test]
fn accounts_and_postings_in_the_wrong_group_are_found() {
    let mut misplaced = RunBuilder::new();
    misplaced.replica(G2, 0).accounts.push(account(AccountId(1), 0, 10));
    misplaced.replica(G2, 1).accounts.push(account(AccountId(1), 0, 10));
    misplaced.replica(G2, 2).accounts.push(account(AccountId(1), 0, 10));
    assert_eq!(misplaced.failing_checkers(), ["ownership", "accounts"]);
    let mut nowhere = RunBuilder::new();
    for index in 0..3 {
        nowhere.replica(G1, index).accounts.remove(4);
    }
    assert_eq!(nowhere.failing_checkers(), ["ownership"]);
    let posts = |sides| {
        let mut builder = RunBuilder::new();
        let row = PostedTransfer { transfer: transfer(1, 1, 6, 3), sides, posted_at: Date(0), transaction: None };
        builder.happens(move |checker| {
            let node = NodeId(1);
            let from = Slot(0);
            let until = Slot(0);
            checker.on_applied(&AppliedEntries {
                node,
                group: G1,
                from,
                until,
                begun: until,
                entries: &[],
                posted: &[row],
                state: None,
            })
        });
        builder.failing_checkers()
    };
    assert_eq!(posts(Sides::Both), ["ownership"]);
    assert_eq!(posts(Sides::Debit), NO_FINDINGS);
}

#[test]
fn dates_that_are_ahead_or_behind_or_differ_between_groups_are_found() {
    // The two groups post one transfer with different dates.
    let mut differ = RunBuilder::new();
    differ.across(transfer(1, 1, 6, 3), 10, 20);
    for index in 0..3 {
        differ.replica(G2, index).posted[0].posted_at = Date(1);
    }
    assert_eq!(differ.failing_checkers(), ["dates"]);

    // A leader dates an entry `ahead` microseconds after the true time.
    let sent = |ahead: u64, wrong_majority: bool| {
        let mut builder = RunBuilder::new();
        builder.swarm.wrong_majority = wrong_majority;
        builder.happens(move |checker| {
            if checker.name() != "dates" {
                return Ok(()); // Other checkers would require its request.
            }
            let ballot = Ballot::default();
            let slot = Slot(0);
            let at = 7;
            let entry = entry(EPOCH + at + ahead, Vec::new());
            let message = Message::Paxos(PaxosMessage::Accept(Accept { ballot, slot, chosen: slot, entry }));
            let from = address(G1, 1, RoleKind::Leader);
            let to = address(G1, 2, RoleKind::Replica);
            checker.on_message(&SentMessage { from, to, message: &message, bytes: 1, at })
        });
        builder.failing_checkers()
    };
    assert_eq!((sent(5_000_007, false), sent(5_000_008, false)), (vec![], vec!["dates"]));
    assert_eq!(sent(5_000_008, true), NO_FINDINGS, "then the date cannot be known");

    // A group's final date is too far from the true one, which is 10 s after the epoch.
    let at_end = |date: u64| {
        let builder = RunBuilder::new();
        let mut end = builder.end();
        end.dates.push(LeaderDate { group: G1, date: Date(EPOCH + date), now: Date(EPOCH + 10_000_000) });
        dates::Dates::default().at_end(&end)
    };
    assert!(at_end(10_000_000).is_ok() && at_end(7_499_999).is_err() && at_end(25_000_001).is_err());
}
