//! Short descriptions of messages, requests, responses and log records, with the transactions that they concern.

use bytes::Bytes;
use drachma_actors::role::{LocalMessage, Message};
use drachma_ledger::output::TxnOutput;
use drachma_protocol::ids::{Ballot, BundleId, GroupId, Slot, TransferId, TxnId};
use drachma_protocol::log::record::WalRecord;
use drachma_protocol::message::bundle::{BundleEnd, BundleItem, BundleVote};
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::command::{ClientCommand, Command, CommandKind, Entry, EntryContent, Verdict};
use drachma_protocol::message::txn::VoteKind;
use drachma_protocol::message::{PaxosMessage, TxnMessage};
use drachma_protocol::model::{Action, EncodedAction, Operation, Outcome, Transaction, Transfer, TransferResult};
use drachma_protocol::wire::codec::from_slice;

use crate::moves;

/// Maximum number of parts described, such as the transfers of a batch.
const PARTS_LIMIT: usize = 64;

#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Description {
    pub text: String,
    /// A word or two for a label, such as `begin` or `yes`; `batch` if the parts differ.
    pub gist: &'static str,
    /// The parts, one line each: the commands of an entry, the transfers of a batch.
    pub parts: Vec<String>,
    /// The transactions concerned, each once.
    pub txns: Vec<TransferId>,
    pub bundles: Vec<BundleMention>,
}

/// A bundle that a message concerns.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct BundleMention {
    pub id: BundleId,
    /// Its items, if the message contains them. Votes and ends only name the bundle.
    pub txns: Vec<TransferId>,
}

impl Description {
    pub fn new(text: impl ToString) -> Description {
        Description { text: text.to_string(), ..Description::default() }
    }

    pub fn of_message(message: &Message) -> Description {
        match message {
            Message::Paxos(message) => Description::of_paxos(message),
            Message::Txn(message) => of_txn(message),
            Message::Local(message) => of_local(message),
        }
    }

    pub fn of_request(request: &Request) -> Description {
        let mut description = Description::default();
        match &request.call {
            Call::Command(command) => description.add_client(command),
            Call::Write(write) => description.add_client(&write.command),
            Call::Cancel(cancel) | Call::Lookup(cancel) => description.add(cancel.txn.id, format!("{}", cancel.txn)),
            Call::Read(read) => description.text = format!("account {}", read.account),
            Call::Query(query) => description
                .parts
                .extend(query.operations.iter().take(PARTS_LIMIT).map(|operation| format!("{operation:?}"))),
            _ => {}
        }
        if request.group == GroupId::NONE {
            description.titled(String::new())
        } else {
            description.titled(format!("to {}", request.group))
        }
    }

    pub fn of_response(response: &Response) -> Description {
        match response {
            Response::Refused(refused) => Description::new(format!("{:?}", refused.why)),
            Response::Transaction(done) => Description::of_results([(0, done.result)].into_iter()),
            Response::Late(item) => Description::of_results([(item.index, item.done.result)].into_iter()),
            Response::Transactions(done) => {
                Description::of_results(done.items.iter().map(|item| (item.index, item.done.result)))
            }
            Response::Transfers(done) => {
                Description::of_results(done.items.iter().map(|item| (item.index, item.result)))
            }
            Response::Outcome(done) => Description::new(done.outcome.map_or("not found".to_owned(), outcome)),
            Response::Read(done) => {
                Description::new(done.account.map_or("no account".to_owned(), |account| account.balance().to_string()))
            }
            _ => Description::default(),
        }
    }

    /// Describes the results of a request, each with its index. A batch omits those that simply committed.
    fn of_results(results: impl Iterator<Item = (u32, TransferResult)>) -> Description {
        let mut description = Description::new("committed");
        let mut has_only_commits = true;
        for (index, result) in results {
            has_only_commits &= result == TransferResult::Done(Outcome::Committed);
            let text = match result {
                TransferResult::Done(done) => outcome(done),
                other => format!("{other:?}").to_lowercase(),
            };
            description.add_part(if index == 0 { text } else { format!("item {index}: {text}") });
        }
        if has_only_commits {
            description.gist = "committed";
        }
        description.titled(String::new())
    }

    /// Describes the records that a replica writes to its log.
    pub fn of_records(records: &[WalRecord]) -> Description {
        let mut description = Description::default();
        for record in records {
            let (text, entries) = match record {
                WalRecord::Promise(ballot) => (format!("promise {ballot}"), &[][..]),
                WalRecord::Accept(accept) => (format!("slot {}", accept.slot), std::slice::from_ref(&accept.entry)),
                WalRecord::Synchronise(sync) => {
                    (format!("log of {} from slot {}", sync.ballot, sync.from), &sync.entries[..])
                }
                WalRecord::Learn(learn) => (format!("chosen from slot {}", learn.start), &learn.entries[..]),
                WalRecord::Chosen(slot) => (format!("chosen up to {slot}"), &[][..]),
                WalRecord::Doubt(doubt) if doubt.lost_tail => ("log tail lost".to_owned(), &[][..]),
                WalRecord::Doubt(_) => ("log tail may be lost".to_owned(), &[][..]),
                WalRecord::Base(base) => (format!("base at slot {}", base.start), &base.tail[..]),
                WalRecord::Snapshot(slot) => (format!("snapshot at {slot}"), &[][..]),
                WalRecord::Skip(other) => (format!("skip to {}", other.start), &[][..]),
                WalRecord::Claims(claims) => (format!("{} claims", claims.all().len()), &[][..]),
                WalRecord::Neighbours(_) => ("progress of other groups".to_owned(), &[][..]),
                WalRecord::Remember(_) => ("progress of other replicas".to_owned(), &[][..]),
            };
            let about = Description::of_entries(entries);
            description.parts.push(about.summary_after(&text));
            description.include(&about);
        }
        description.titled(String::new())
    }

    pub fn of_entries(entries: &[Bytes]) -> Description {
        let mut description = Description::default();
        for entry in entries {
            match from_slice::<Entry>(entry) {
                Ok(entry) => {
                    let about = Description::of_entry(&entry);
                    description.include(&about);
                    if about.parts.is_empty() {
                        description.add_part(about.text);
                    } else {
                        for part in about.parts {
                            description.add_part(part);
                        }
                    }
                }
                Err(error) => description.add_part(format!("invalid entry: {error}")),
            }
        }
        description.titled(String::new())
    }

    pub fn of_paxos(message: &PaxosMessage) -> Description {
        let log = |ballot: Ballot, length: Slot, chosen: Slot| {
            format!("log of ballot {ballot}, {length} entries, {chosen} chosen")
        };
        let text = match message {
            PaxosMessage::PreVoteRequest(m) => format!("suspects the leader of ballot {}", m.ballot),
            PaxosMessage::PreVoteReply(m) => {
                format!("{}, highest ballot {}", if m.lost { "agrees" } else { "disagrees" }, m.ballot)
            }
            PaxosMessage::Prepare(m) => {
                // Two-phase commit has a message of the same name.
                let text = format!("ballot {} ({})", m.ballot, log(m.accepted, m.length, m.chosen));
                return Description { gist: "election", ..Description::new(text) };
            }
            PaxosMessage::Promise(m) => {
                let m = m.get();
                let doubt = if m.maybe_truncated { ", may be truncated" } else { "" };
                let text = format!("ballot {} ({}{doubt})", m.ballot, log(m.accepted, m.length, m.chosen));
                return Description { gist: "", ..Description::of_entries(&m.entries).titled(text) };
            }
            PaxosMessage::Synchronise(m) => {
                return Description::of_entries(&m.entries)
                    .titled(format!("ballot {}, from slot {}, {} chosen", m.ballot, m.from, m.chosen));
            }
            PaxosMessage::Accept(m) => {
                let text = format!("ballot {}, slot {}, {} chosen", m.ballot, m.slot, m.chosen);
                return Description::of_entries(std::slice::from_ref(&m.entry)).titled(text);
            }
            PaxosMessage::ChosenEntries(m) => {
                return Description::of_entries(&m.entries)
                    .titled(format!("from slot {}, {} chosen", m.start, m.chosen));
            }
            PaxosMessage::Accepted(m) => format!("ballot {}, log length {}", m.get().ballot, m.get().length),
            PaxosMessage::Commit(m) => format!("ballot {}, {} chosen", m.ballot, m.chosen),
            PaxosMessage::Heartbeat(m) => format!("ballot {}, round {}, {} chosen", m.ballot, m.round, m.chosen),
            PaxosMessage::HeartbeatAck(m) => format!("ballot {}, round {}", m.ballot, m.round),
            PaxosMessage::Refused(m) => format!("ballot {}: already promised {}", m.ballot, m.promised),
            PaxosMessage::Missing(m) => format!("ballot {}, from slot {}", m.ballot, m.from),
            PaxosMessage::StartElection(m) => format!("ballot {}", m.ballot),
            PaxosMessage::LogStart(m) => format!("the log begins at {}, {} applied", m.start, m.applied),
            PaxosMessage::RoundTripProbe(m) => format!("at {} us", m.sent_at.0),
            PaxosMessage::RoundTripReply(m) => format!("at {} us", m.sent_at.0),
            PaxosMessage::ReadIndex(m) => format!("at {} us", m.sent_at.0),
            PaxosMessage::ReadIndexReply(m) => format!("at {} us, {} chosen", m.request.sent_at.0, m.chosen),
            PaxosMessage::FetchChosen(m) => format!("from slot {}", m.from),
            PaxosMessage::FetchRows(m) => format!("of log {} from row {}", m.log, m.first),
            PaxosMessage::Claims(m) => format!("{} open, {} met", m.claims.open().count(), m.satisfied.len()),
            PaxosMessage::HistoryRows(m) => format!("of log {} from row {}, {} pages", m.log, m.first, m.pages.len()),
            PaxosMessage::FetchFile(m) => format!("{:016x}, byte {}", m.file.unwrap_or_default(), m.offset),
            PaxosMessage::FilePiece(m) => format!("{:016x}, byte {}", m.file.unwrap_or_default(), m.offset),
            PaxosMessage::Flow(signal) => signal.kind().to_lowercase(),
            PaxosMessage::FetchSnapshot(m) => format!("at {}, byte {}", m.slot, m.offset),
            PaxosMessage::SnapshotPiece(m) => format!("at {}, byte {}", m.slot, m.offset),
        };
        Description::new(text)
    }

    pub fn of_entry(entry: &Entry) -> Description {
        match &entry.content {
            EntryContent::LeaderStart(start) => Description::new(format!("{} starts to lead", start.ballot)),
            EntryContent::Members(members) => {
                let voters = members.voters.iter().map(|member| format!("{} on {}", member.replica, member.node));
                Description::new(format!("members: {}", voters.collect::<Vec<_>>().join(", ")))
            }
            EntryContent::Commands(commands) if commands.is_empty() => Description::new("time passes"),
            EntryContent::Commands(commands) => {
                let mut description = Description::default();
                for command in commands {
                    description.add_command(command);
                }
                description.titled(String::new())
            }
        }
    }

    pub fn of_command(command: &Command) -> Description {
        let mut description = Description::default();
        description.add_command(command);
        description.titled(String::new())
    }

    fn add_command(&mut self, command: &Command) {
        self.add_gist(command_gist(command));
        match command {
            Command::Client(client) => self.add_client(&client.command),
            Command::Begin(begin) => self.add(begin.txn.id, format!("begin {}", action(&begin.action))),
            Command::Prepare(prepare) => self.add(prepare.txn.id, format!("prepare {}", action(&prepare.action))),
            Command::Decide(decide) => self.add(decide.txn.id, format!("decide {}: {:?}", decide.txn, decide.verdict)),
            Command::Resolve(end) => self.add(end.txn.id, format!("resolve {}: {:?}", end.txn, end.verdict)),
            Command::Forget(forget) => {
                for (txn, _) in &forget.ended {
                    self.add(txn.id, format!("forget {txn}"));
                }
            }
            Command::Fence(fence) => self.add_part(format!("fence ledger {} before {}", fence.ledger, fence.before.0)),
            Command::Advance(to) => self.add_part(format!("advance to {}", to.0)),
            Command::Read(read) => self.add_part(format!("read account {}", read.account)),
            Command::Cancel(cancel) => self.add(cancel.txn.id, format!("cancel {}", cancel.txn)),
            Command::Bundle(bundle) => {
                let items = bundle.items().unwrap_or_default();
                for item in &items {
                    self.add(item.txn().id, format!("{} of bundle {}", bundle_item(item), bundle.id));
                }
                let txns = items.iter().map(|item| item.txn().id).collect();
                self.bundles.push(BundleMention { id: bundle.id, txns });
            }
            Command::BundleDecide(decide) => {
                for action in decide.actions() {
                    match action {
                        Action::Transfer(one) => self.add(one.id, format!("decide {}", transfer(&one))),
                        Action::Transaction(one) => self.add(one.id, format!("decide {}", transaction(&one))),
                        Action::Expire(_) => {}
                    }
                }
            }
            Command::StepBatch(_) => {
                for step in command.steps() {
                    self.add_command(&step);
                }
            }
            Command::BundleEnd(end) => self.add_bundle(end.id, bundle_end(end)),
            Command::Move(command) => self.add_part(moves::command(command)),
            Command::Catalog(numbered) => self.add_part(format!("{:?}", numbered.1)),
        }
    }

    fn add_client(&mut self, command: &ClientCommand) {
        match command.kind {
            CommandKind::Transfers
            | CommandKind::TransfersAtOnce
            | CommandKind::TransfersAcross
            | CommandKind::TransfersAcrossAtOnce => {
                let transfers: Vec<Transfer> = from_slice(&command.body).unwrap_or_default();
                for transfer in &transfers {
                    self.add(transfer.id, self::transfer(transfer));
                }
            }
            CommandKind::Transaction | CommandKind::TransactionAcross => match from_slice::<Transaction>(&command.body)
            {
                Ok(transaction) => self.add(transaction.id, self::transaction(&transaction)),
                Err(error) => self.add_part(format!("invalid transaction: {error}")),
            },
            CommandKind::TransactionsAtOnce | CommandKind::TransactionsAcrossAtOnce => {
                let transactions: Vec<Transaction> = from_slice(&command.body).unwrap_or_default();
                for transaction in &transactions {
                    self.add(transaction.id, self::transaction(transaction));
                }
            }
            CommandKind::CreateAccounts => self.add_part(format!("{} new accounts", command.count)),
        }
    }

    fn add(&mut self, txn: TransferId, text: String) {
        self.add_part(text);
        self.mention([txn]);
    }

    fn add_bundle(&mut self, id: BundleId, text: String) {
        self.add_part(text);
        self.bundles.push(BundleMention { id, txns: Vec::new() });
    }

    fn add_gist(&mut self, gist: &'static str) {
        if !gist.is_empty() {
            self.gist = if self.gist.is_empty() || self.gist == gist { gist } else { "batch" };
        }
    }

    /// Adds everything that a part concerns, but not its text.
    fn include(&mut self, part: &Description) {
        self.add_gist(part.gist);
        self.mention(part.txns.iter().copied());
        self.bundles.extend_from_slice(&part.bundles);
    }

    fn add_part(&mut self, text: String) {
        if self.parts.len() < PARTS_LIMIT {
            self.parts.push(text);
        }
    }

    fn mention(&mut self, txns: impl IntoIterator<Item = TransferId>) {
        for txn in txns {
            // Repeated ids are usually close together, so only the last ones are compared.
            if !self.txns.iter().rev().take(PARTS_LIMIT).any(|known| *known == txn) {
                self.txns.push(txn);
            }
        }
    }

    /// Adds a title, followed by the only part or the number of parts.
    fn titled(mut self, text: String) -> Description {
        self.text = self.summary_after(&text);
        if self.parts.len() == 1 {
            self.parts.clear();
        }
        self
    }

    fn summary_after(&self, text: &str) -> String {
        let rest = match &self.parts[..] {
            [] => self.text.clone(),
            [one] => one.clone(),
            many => format!("{} parts", many.len()),
        };
        match (text.is_empty(), rest.is_empty()) {
            (true, _) => rest,
            (_, true) => text.to_owned(),
            _ => format!("{text}: {rest}"),
        }
    }
}

fn outcome(outcome: Outcome) -> String {
    match outcome {
        Outcome::Committed => "committed".to_owned(),
        Outcome::Rejected(reason) => format!("rejected: {reason}"),
    }
}

fn command_gist(command: &Command) -> &'static str {
    match command {
        Command::Begin(_) => "begin",
        Command::Prepare(_) => "prepare",
        Command::Decide(_) => "decide",
        Command::Resolve(_) => "resolve",
        Command::Forget(_) => "forget",
        Command::Cancel(_) => "cancel",
        Command::Bundle(_) => "bundle",
        Command::BundleDecide(_) => "bundle decision",
        Command::BundleEnd(_) => "bundle end",
        _ => "",
    }
}

fn verdict_gist(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Commit => "commit",
        Verdict::Abort => "abort",
        Verdict::Reject(_) => "reject",
    }
}

/// `5 from 1001 to 3001 (ab)`.
fn transfer(transfer: &Transfer) -> String {
    let Transfer { id: TransferId(id), debit, credit, amount, .. } = transfer;
    format!("{amount} from {debit} to {credit} ({id:x})")
}

fn transaction(transaction: &Transaction) -> String {
    let Transaction { id: TransferId(id), conditions, operations, .. } = transaction;
    let kinds: Vec<String> = match &operations[..] {
        [Operation::Transfer(Transfer { debit, credit, amount, .. })] => {
            vec![format!("{amount} from {debit} to {credit}")]
        }
        all => all.iter().map(|operation| operation.kind().to_owned()).collect(),
    };
    let conditions = if conditions.is_empty() { "" } else { " with conditions" };
    format!("{}{conditions} ({id:x})", kinds.join(", "))
}

fn action(action: &EncodedAction) -> String {
    match action.decode() {
        Some(Action::Transfer(transfer)) => self::transfer(&transfer),
        Some(Action::Transaction(transaction)) => self::transaction(&transaction),
        Some(Action::Expire(expire)) => format!("expiry of a hold ({:x})", expire.id.0),
        None => "invalid action".to_owned(),
    }
}

fn bundle_vote(vote: &BundleVote) -> String {
    format!("votes on bundle {}, {} refused", vote.id, vote.refused.len())
}

fn bundle_end(end: &BundleEnd) -> String {
    format!("end of bundle {}, {} committed", end.id, end.commits.len())
}

fn bundle_item(item: &BundleItem) -> String {
    match item.payment {
        Some(txn) => format!("{} transfers ({:x})", item.legs.len(), txn.id.0),
        None => transfer(&item.legs[0].transfer),
    }
}

fn of_txn(message: &TxnMessage) -> Description {
    let about = |txn: &TxnId, text: String| Description { txns: vec![txn.id], ..Description::new(text) };
    let about_bundle = |id: BundleId, text: String| Description {
        bundles: vec![BundleMention { id, txns: Vec::new() }],
        ..Description::new(text)
    };
    match message {
        TxnMessage::Prepare(m) => about(&m.txn, action(&m.action)),
        TxnMessage::Vote(m) => Description {
            gist: if matches!(m.vote, VoteKind::Yes | VoteKind::AlreadyCommitted) { "yes" } else { "no" },
            ..about(&m.txn, format!("{} votes {:?} on {}", m.group, m.vote, m.txn))
        },
        TxnMessage::Resolve(m) => {
            Description { gist: verdict_gist(m.verdict), ..about(&m.txn, format!("{}: {:?}", m.txn, m.verdict)) }
        }
        TxnMessage::Resolved(m) => about(&m.txn, format!("{} has resolved {}", m.group, m.txn)),
        TxnMessage::Inquire(m) => about(&m.txn, format!("{} asks about {}", m.group, m.txn)),
        TxnMessage::Probe(m) => {
            let txns = m.undecided.iter().chain(&m.decided).map(|(txn, _)| txn.id).collect();
            Description { txns, ..Description::new(format!("{} asks for missing messages", m.group)) }
        }
        TxnMessage::ProbeReply(m) => {
            let text = format!("{} lacks {} messages", m.group, m.missing.len());
            Description { txns: m.missing.iter().map(|(txn, _)| txn.id).collect(), ..Description::new(text) }
        }
        TxnMessage::Bundle(m) => Description { gist: "", ..Description::of_command(&Command::Bundle(m.clone())) },
        TxnMessage::BundleVote(m) => about_bundle(m.id, bundle_vote(m)),
        TxnMessage::BundleEnd(m) => about_bundle(m.id, bundle_end(m)),
        TxnMessage::BundleEnded(m) => about_bundle(m.id, format!("{} has ended bundle {}", m.id.target, m.id)),
        TxnMessage::StepBatch(m) => Description::of_command(&Command::StepBatch(m.clone())),
        TxnMessage::StepBatchReply(m) => {
            let mut description = Description::default();
            for (attempts, verb) in
                [(&m.yes, "votes Yes on"), (&m.resolved, "has resolved"), (&m.waiting, "has queued")]
            {
                for (txn, _) in attempts {
                    description.add(txn.id, format!("{} {verb} {txn}", m.group));
                }
            }
            description.titled(String::new())
        }
        TxnMessage::Move(m) => Description::new(moves::message(m)),
        TxnMessage::Reminder(m) => Description::new(format!("expects {} entries", m.mark.unwrap_or_default().length)),
        TxnMessage::LogPosition(m) => Description::new(format!("{} entries applied", m.applied)),
        TxnMessage::Call(m) => Description::new(format!("{:?}", m.call)),
        TxnMessage::Answer(m) => Description::new(format!("{:?}", m.response)),
        TxnMessage::AskMovedAccounts(m) => {
            Description::new(format!("asks for the moved accounts of {} shards", m.shards.len()))
        }
        TxnMessage::MovedAccounts(list) => Description::new(moves::moved_accounts(std::slice::from_ref(list))),
        TxnMessage::Ping(m) => Description::new(if m.is_response { "response" } else { "request" }),
        TxnMessage::Relay(m) => {
            let (kind, description) =
                m.open().map_or_else(Default::default, |message| (message.kind(), of_txn(&message)));
            Description {
                text: format!("{kind} from {} for {}: {}", m.from.node, m.to.node, description.text),
                ..description
            }
        }
        TxnMessage::Redirect(m) => {
            let leader = m.leader.map_or("unknown".to_owned(), |leader| leader.to_string());
            Description::new(format!("the leader of {} is {leader}", m.group))
        }
    }
}

fn of_local(message: &LocalMessage) -> Description {
    let mut description = Description::default();
    match message {
        LocalMessage::Propose(commands) => {
            for command in commands {
                description.add_command(command);
            }
        }
        LocalMessage::Events(events) => {
            for event in events {
                description.add_event(event);
            }
        }
        LocalMessage::HeartbeatSeen(heard) => {
            return Description::new(format!("{} leads with {}", heard.node, heard.ballot));
        }
        LocalMessage::Serve(serve) => return Description::new(format!("with ballot {}", serve.ballot)),
        LocalMessage::Promised(ballot) => return Description::new(ballot),
        LocalMessage::EarlyPrepare(prepare) => return Description::new(prepare.ballot),
        LocalMessage::Follow(follow) => {
            return Description::new(follow.leader.map_or("leader unknown".to_owned(), |leader| leader.to_string()));
        }
        LocalMessage::Applied(to) => return Description::new(format!("{} of {} chosen", to.applied, to.chosen)),
        LocalMessage::Answers(answers) => {
            for answer in answers {
                description.add_part(format!("slot {}: {:?}", answer.command.slot, answer.result));
            }
        }
        LocalMessage::Owners(owners) => return Description::new(moves::owners(owners)),
        LocalMessage::MovedAccounts(lists) => return Description::new(moves::moved_accounts(lists)),
        LocalMessage::Pull(pull) => return Description::new(pull.stream.id),
        LocalMessage::Pulled(pulled) => return Description::new(moves::piece(&pulled.piece)),
        LocalMessage::Release(id) => return Description::new(id),
        LocalMessage::Catalog(applied) => return Description::new(format!("{:?}", applied.results)),
        LocalMessage::Members(_)
        | LocalMessage::Read(_)
        | LocalMessage::Remembered(_)
        | LocalMessage::Lineage(_)
        | LocalMessage::FreeSpace(_)
        | LocalMessage::Closings(_)
        | LocalMessage::Pressure(_)
        | LocalMessage::AwaitsGroups(_)
        | LocalMessage::TailsLost(_)
        | LocalMessage::OpenShards(_) => {}
    }
    description.titled(String::new())
}

impl Description {
    fn add_event(&mut self, event: &TxnOutput) {
        match event {
            TxnOutput::Begun { txn, .. } => self.add(txn.id, format!("begun {txn}")),
            TxnOutput::Void { txn, .. } => self.add(txn.id, format!("void {txn}")),
            TxnOutput::Denied { txn, .. } => self.add(txn.id, format!("denied {txn}")),
            TxnOutput::Known { txn, outcome, .. } => self.add(txn.id, format!("known {txn}: {outcome:?}")),
            TxnOutput::Voted { txn, vote, .. } => self.add(txn.id, format!("voted {vote:?} on {txn}")),
            TxnOutput::Queued { txn, .. } => self.add(txn.id, format!("queued {txn}")),
            TxnOutput::Decided { txn, verdict, .. } => self.add(txn.id, format!("decided {txn}: {verdict:?}")),
            TxnOutput::Due(expire) => self.add(expire.id, format!("due {:x}", expire.id.0)),
            TxnOutput::Resolved { txn, .. } => self.add(txn.id, format!("resolved {txn}")),
            TxnOutput::BundleVoted(vote) => self.add_bundle(vote.id, bundle_vote(vote)),
            TxnOutput::BundleEnded(id) => self.add_bundle(*id, format!("ended bundle {id}")),
            TxnOutput::BundleDecided(decided) => {
                self.add_part(format!("decided bundle {}#{}", decided.ballot, decided.number));
                for end in &decided.ends {
                    self.add_bundle(end.id, bundle_end(end));
                }
            }
            TxnOutput::BundleVoid { ballot, number } => self.add_part(format!("void bundle {ballot}#{number}")),
            TxnOutput::Move(output) => self.add_part(moves::output(output)),
        }
    }
}
