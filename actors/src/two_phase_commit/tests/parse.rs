//! Parses script commands.

use std::str::{FromStr, SplitWhitespace};

use bytes::Bytes;

use crate::role::local::{Follow, LocalMessage, Serve};
use crate::role::{Input, Message};
use drachma_ledger::output::{CoordinatedTxn, InDoubt, TxnOutput};
use drachma_protocol::ids::{
    AccountId, Attempt, Ballot, Epoch, GroupId, NodeId, Origin, ReplicaId, ShardGeneration, ShardId, TransferId, TxnId,
};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::bundle::{BundleEnd, BundleVote};
use drachma_protocol::message::client::{Call, Request};
use drachma_protocol::message::command::{ClientCommand, CommandKind, Prepare, Resolve, Verdict};
use drachma_protocol::message::txn::{Inquire, Probe, ProbeReply, Redirect, Resolved, TxnMessage, Vote, VoteKind};
use drachma_protocol::model::{Action, Expire, Grant, Outcome, Reason, Transfer, TransferResult, UserRole};
use drachma_protocol::placement::Participant;
use drachma_protocol::placement::cluster::{GroupFact, GroupStage};
use drachma_protocol::placement::map::Ownership;
use drachma_protocol::time::{Date, LogTime, Span};
use drachma_protocol::wire::codec::to_vec;

use super::{bundles, map};

/// A participant with its only shard.
fn whole(group: GroupId) -> Participant {
    Participant { group, shards: [ShardId(group.0 - 1)].as_slice().into() }
}

/// The group that coordinates the transactions of a script.
const HOME: GroupId = GroupId(1);

/// The records for the next `serve`.
#[derive(Default)]
pub(super) struct Records {
    pub(super) coordinated: Vec<CoordinatedTxn>,
    pub(super) in_doubt: Vec<InDoubt>,
    pub(super) bundle_votes: Vec<BundleVote>,
    pub(super) bundle_ends: Vec<BundleEnd>,
}

/// The words of a command: first those with a fixed order, then `key=value` in any order, then flags.
pub(super) struct Words<'a> {
    text: &'a str,
    words: SplitWhitespace<'a>,
}

impl<'a> Words<'a> {
    pub(super) fn new(text: &'a str) -> Words<'a> {
        Words { text, words: text.split_whitespace() }
    }

    pub(super) fn verb(&mut self) -> &'a str {
        self.next()
    }

    /// The words that were not read yet.
    pub(super) fn rest(&self) -> SplitWhitespace<'a> {
        self.words.clone()
    }

    pub(super) fn next(&mut self) -> &'a str {
        self.words.next().unwrap_or_else(|| panic!("a word is missing in `{}`", self.text))
    }

    pub(super) fn number<T: FromStr>(&mut self) -> T {
        let word = self.next();
        self.parse(word)
    }

    pub(super) fn parse<T: FromStr>(&self, word: &str) -> T {
        word.parse().unwrap_or_else(|_| panic!("`{word}` in `{}`", self.text))
    }

    pub(super) fn key<T: FromStr>(&self, key: &str) -> Option<T> {
        let mut values = self.text.split_whitespace().filter_map(|word| word.strip_prefix(key)?.strip_prefix('='));
        values.next().map(|word| self.parse(word))
    }

    pub(super) fn flag(&self, flag: &str) -> bool {
        self.text.split_whitespace().any(|word| word == flag)
    }

    fn txn(&mut self) -> TxnId {
        let (id, first) = self.next().split_once('@').expect("ID@DEBIT");
        TxnId { id: TransferId(self.parse(id)), first: AccountId(self.parse(first)) }
    }

    fn attempt(&mut self, home: GroupId) -> Attempt {
        let (ballot, number) = self.next().split_once('#').expect("BALLOT#NUMBER");
        Attempt { generation: ShardGeneration(1), home, ballot: round(self.parse(ballot)), number: self.parse(number) }
    }

    /// Pairs of a transaction and an attempt, up to the first flag.
    fn attempts(&mut self) -> Vec<(TxnId, Attempt)> {
        let mut attempts = Vec::new();
        while self.words.clone().next().is_some_and(|word| word.contains('@')) {
            attempts.push((self.txn(), self.attempt(HOME)));
        }
        attempts
    }

    fn transfer(&mut self) -> Transfer {
        let word = self.next();
        transfer(word).unwrap_or_else(|| panic!("`{word}` is not ID:DEBIT->CREDIT:AMOUNT"))
    }

    fn vote(&mut self) -> VoteKind {
        let word = self.next();
        vote(word)
    }

    pub(super) fn transfers(&self) -> Vec<Transfer> {
        self.text.split_whitespace().filter_map(transfer).collect()
    }

    pub(super) fn date(&self) -> Date {
        Date(self.key("date").unwrap_or(0))
    }

    fn verdict(&mut self) -> Verdict {
        let word = self.next();
        verdict(word)
    }

    /// `record TRANSFER ATTEMPT deadline=MS [vote=V] [verdict=V] [ordered]`
    pub(super) fn record(&mut self) -> CoordinatedTxn {
        let transfer = self.transfer();
        CoordinatedTxn {
            txn: TxnId::from(&transfer),
            attempt: self.attempt(HOME),
            is_ordered: self.flag("ordered"),
            participants: Action::from(transfer).participants(&map()),
            action: transfer.into(),
            deadline: LogTime(self.key::<u64>("deadline").unwrap_or(1000) * 1000),
            vote: self.key::<String>("vote").map(|word| vote(&word)),
            values: Vec::new(),
            verdict: self.key::<String>("verdict").map(|word| verdict(&word)),
            at: self.date().into(),
            swapped: Vec::new(),
            by: Grant::UNRESTRICTED,
        }
    }

    /// `doubt TXN ATTEMPT [waiting]`
    pub(super) fn doubt(&mut self) -> InDoubt {
        InDoubt {
            txn: self.txn(),
            attempt: self.attempt(HOME),
            since: self.date().into(),
            waiting: self.flag("waiting"),
            has_values: self.flag("yields"),
        }
    }

    /// Checks that no word is left over, for commands that only change the environment. Keys and flags count, too.
    pub(super) fn finish_if_local(&self) {
        let plain =
            self.words.clone().find(|word| !word.contains('=') && word.starts_with(|c: char| c.is_ascii_digit()));
        let local = ["at", "record", "doubt"].contains(&self.text.split_whitespace().next().unwrap_or(""));
        assert!(!local || plain.is_none(), "`{plain:?}` is not understood in `{}`", self.text);
    }
}

pub(super) fn round(round: u64) -> Ballot {
    Ballot { round, replica: ReplicaId(1) }
}

fn transfer(word: &str) -> Option<Transfer> {
    let (id, rest) = word.split_once(':')?;
    let (debit, rest) = rest.split_once("->")?;
    let (credit, amount) = rest.split_once(':')?;
    Some(Transfer {
        id: TransferId(id.parse().ok()?),
        debit: AccountId(debit.parse().ok()?),
        credit: AccountId(credit.parse().ok()?),
        amount: amount.parse().ok()?,
        ledger: 1,
        ..Transfer::default()
    })
}

pub(super) fn reason(word: &str) -> Reason {
    let found = Reason::ALL.iter().find(|(reason, _)| reason.to_string() == word);
    found.unwrap_or_else(|| panic!("`{word}` is not a reason")).0
}

fn vote(word: &str) -> VoteKind {
    match word {
        "yes" => VoteKind::Yes,
        "blocked" => VoteKind::Blocked,
        "in_progress" => VoteKind::InProgress,
        "timed_out" => VoteKind::TimedOut(1),
        "expired" => VoteKind::Expired,
        "moved" => VoteKind::Moved,
        "denied" => VoteKind::Denied,
        "already" => VoteKind::AlreadyCommitted,
        reason => VoteKind::No(self::reason(reason).into()),
    }
}

fn verdict(word: &str) -> Verdict {
    match word {
        "commit" => Verdict::Commit,
        "abort" => Verdict::Abort,
        other => Verdict::Reject(reason(other).into()),
    }
}

/// The input that a command describes.
pub(super) fn input(me: Address, command: &str, records: &mut Records) -> Input {
    let mut words = Words::new(command);
    match words.verb() {
        "turn" => Input::Turn,
        "timer" => Input::Timer,
        "link" => Input::Link { node: words.number(), up: words.next() == "up" },
        "group" => Input::Groups(vec![group(&mut words)]),
        "owner" => Input::Owners(vec![Ownership {
            shard: words.number(),
            generation: words.number(),
            owner: words.number(),
            moved_accounts: Default::default(),
        }]),
        "request" => request(me, &mut words),
        verb @ ("serve" | "follow") => local(me, serving(verb, &words, records)),
        verb @ ("begun" | "void" | "denied" | "known" | "voted" | "decided" | "due" | "resolved") => {
            local(me, LocalMessage::Events(vec![event(verb, &mut words)]))
        }
        verb @ ("own_vote" | "own_end" | "bundle_decided" | "bundle_void") => {
            local(me, LocalMessage::Events(vec![bundles::event(verb, &mut words)]))
        }
        verb => message(me, verb, &mut words),
    }
}

// `group GROUP NODE... [witness=NODE] [joining=NODE] [closed]`
fn group(words: &mut Words<'_>) -> GroupFact {
    let group = words.number();
    let voters = words.rest().filter_map(|word| word.parse().ok()).collect();
    GroupFact {
        stage: if words.flag("closed") { GroupStage::Closed } else { GroupStage::Open },
        joining: words.key("joining").into_iter().collect(),
        ..GroupFact::bootstrap(group, voters, words.key("witness").into_iter().collect())
    }
}

fn local(me: Address, message: LocalMessage) -> Input {
    Input::Message { from: Address { role: RoleKind::Replica, ..me }, message: Message::Local(message) }
}

// `request ORIGIN deadline=MS [by=USER] [at_once] TRANSFER...`; `count=N`, `kind=create` and `cut` make it invalid.
fn request(me: Address, words: &mut Words<'_>) -> Input {
    let origin = Origin { connection: 1, correlation: words.number() };
    let transfers = words.transfers();
    let mut body = to_vec(&transfers);
    if words.flag("cut") {
        body.pop();
    }
    let command = ClientCommand {
        kind: match (words.flag("create"), words.flag("at_once")) {
            (true, _) => CommandKind::CreateAccounts,
            (_, true) => CommandKind::TransfersAcrossAtOnce,
            _ => CommandKind::TransfersAcross,
        },
        deadline: Span::from_millis(words.key("deadline").unwrap_or(2000)),
        epoch: Epoch(1),
        count: words.key("count").unwrap_or(transfers.len() as u32),
        body: Bytes::from(body),
    };
    let group = words.key("group").unwrap_or(me.group);
    let by =
        words.key("by").map_or(Grant::UNRESTRICTED, |user| Grant::new(user, &[UserRole::Poster], None, None).unwrap());
    Input::Request { origin, request: Request { group, call: Call::Command(command) }, by }
}

// `serve ballot=N [time=MS]`; `follow [leader=NODE] [no_quorum]`
fn serving(verb: &str, words: &Words<'_>, records: &mut Records) -> LocalMessage {
    if verb == "follow" {
        return LocalMessage::Follow(Follow { leader: words.key("leader"), no_quorum: words.flag("no_quorum") });
    }
    let Records { coordinated, in_doubt, bundle_votes, bundle_ends } = std::mem::take(records);
    LocalMessage::Serve(Serve {
        ballot: round(words.key("ballot").expect("serve ballot=N")),
        time: LogTime(words.key::<u64>("time").unwrap_or(0) * 1000),
        date: words.date(),
        coordinated,
        in_doubt,
        bundle_votes,
        bundle_ends,
        ..crate::testing::serve(map())
    })
}

// `begun|void TXN ATTEMPT`, `known ... committed|REASON`, `voted ... VOTE`, `decided ... VERDICT`,
// `resolved ...`, each with `home=G`; `due TXN PENDING:DEBIT->CREDIT:AMOUNT`
fn event(verb: &str, words: &mut Words<'_>) -> TxnOutput {
    if verb == "due" {
        let id = words.txn().id;
        let transfer = words.transfer();
        let Transfer { id: pending, debit, credit, .. } = transfer;
        return TxnOutput::Due(Expire { id, pending, debit, credit });
    }
    let home = words.key("home").unwrap_or(HOME);
    let txn = words.txn();
    let attempt = words.attempt(home);
    let at = words.date().into();
    match verb {
        "begun" => TxnOutput::Begun { txn, attempt },
        "void" => TxnOutput::Void { txn, attempt },
        "denied" => TxnOutput::Denied { txn, attempt },
        "voted" => {
            let vote = words.vote();
            TxnOutput::Voted { txn, attempt, vote, at, values: Vec::new() }
        }
        "decided" => {
            let verdict = words.verdict();
            let leader = words.key("leader").map_or(attempt.ballot, round);
            TxnOutput::Decided { txn, attempt, verdict, leader, at, replies: Vec::new(), revision: None }
        }
        "resolved" => TxnOutput::Resolved { txn, attempt },
        _ => {
            let outcome = match words.next() {
                "committed" => Outcome::Committed,
                other => Outcome::Rejected(reason(other)),
            };
            let replayed = TransferResult::Done(outcome).is_outcome();
            TxnOutput::Known { txn, attempt, outcome, replayed, replies: None, decision: None, revision: None }
        }
    }
}

// `VERB NODE ... [of=GROUP]`: a message from another node.
fn message(me: Address, verb: &str, words: &mut Words<'_>) -> Input {
    let node: NodeId = words.number();
    let group = words.key("of").unwrap_or(GroupId(node.0.div_ceil(3)));
    let message = match verb {
        "prepare" => {
            let transfer = words.transfer();
            let attempt = words.attempt(group);
            TxnMessage::Prepare(Prepare {
                txn: TxnId::from(&transfer),
                attempt,
                is_ordered: words.flag("ordered"),
                participants: [group, words.key("other").unwrap_or(GroupId(2))].map(whole).to_vec().into(),
                action: transfer.into(),
                deadline: Span::from_millis(words.key("deadline").unwrap_or(1500)),
                by: Grant::UNRESTRICTED,
            })
        }
        "resolve" => {
            let txn = words.txn();
            let attempt = words.attempt(group);
            TxnMessage::Resolve(Resolve {
                txn,
                attempt,
                verdict: words.verdict(),
                at: words.date().into(),
                values: Vec::new(),
            })
        }
        "vote" => {
            let txn = words.txn();
            let attempt = words.attempt(HOME);
            let vote = words.vote();
            TxnMessage::Vote(Vote { txn, attempt, group, vote, at: words.date().into(), values: Vec::new() })
        }
        "ack" => TxnMessage::Resolved(Resolved { txn: words.txn(), attempt: words.attempt(HOME), group }),
        "inquire" => TxnMessage::Inquire(Inquire { txn: words.txn(), attempt: words.attempt(HOME), group }),
        "probe" => {
            let attempts = words.attempts();
            let probe = Probe { group, bundles: words.bundles(), ..Probe::default() };
            let decided = words.flag("decided");
            TxnMessage::Probe(if decided {
                Probe { decided: attempts, ..probe }
            } else {
                Probe { undecided: attempts, ..probe }
            })
        }
        "lacks" => TxnMessage::ProbeReply(ProbeReply { group, missing: words.attempts(), bundles: words.bundles() }),
        "redirect" => {
            TxnMessage::Redirect(Redirect { group, leader: words.key("leader"), no_quorum: words.flag("no_quorum") })
        }
        other => bundles::message(other, words).unwrap_or_else(|| panic!("unknown command `{other}`")),
    };
    let role = match me.role {
        RoleKind::Coordinator => RoleKind::Participant,
        _ => RoleKind::Coordinator,
    };
    Input::Message { from: Address { node, group, role }, message: Message::Txn(message) }
}
