//! Descriptions of the model's steps.

use drachma_protocol::ids::{Attempt, TxnId};
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::command::Command;
use drachma_protocol::message::step_batch::StepBatch;

use super::node::{Answer, GROUPS, node_id};
use super::{Action, CommitModel, Group, Packet, State};
use crate::model::explore::{Describe, Sometimes};

impl Describe for CommitModel {
    fn describe(&self, action: &Action) -> String {
        match action {
            Action::Deliver(packet) => show_packet(packet, "gets"),
            Action::Duplicate(packet) => show_packet(packet, "gets a copy of"),
            Action::Drop(packet) => show_packet(packet, "never gets"),
            Action::Choose(group) => format!("{} chooses and applies its next entry", GROUPS[*group]),
            Action::Fail { group, adopted, crash } => {
                let how = if *crash { "crashes" } else { "is deposed and does not know it" };
                format!("the leader of {} {how}; {adopted} of what it proposed are adopted", GROUPS[*group])
            }
            Action::Learn(group) => format!("the deposed leader of {} learns of it", GROUPS[*group]),
            Action::Submit(number) => {
                let all = self.setup.request(*number).map(|number| format!("t{}", number + 1));
                format!("a client sends {}", all.collect::<Vec<_>>().join(", "))
            }
            Action::Repeat => "a copy of the client's request arrives".to_owned(),
            Action::Lose => "the third group is lost for good".to_owned(),
            Action::Timer(index) => format!("{}'s clock reaches its next deadline", node_id(*index)),
            Action::Expire(group) => format!("what waits in {} expires", GROUPS[*group]),
            Action::SubmitTo(number, group) => format!("a client sends t{} to {}", number + 1, GROUPS[*group]),
            Action::Order(group, order) => format!("an operator tells {}: {}", GROUPS[*group], order.action.kind()),
            Action::Hear(index) => format!("{} hears of the other group's moves", node_id(*index)),
            Action::Export(group) => format!("the leader of {} reads the next piece", GROUPS[*group]),
            Action::Cancel(group) => format!("a client tells {} to cancel t1", GROUPS[*group]),
            Action::CreateAccount => "the credit account of t1 is created".to_owned(),
            Action::Unlock => "the credit account of t1 is unlocked".to_owned(),
        }
    }

    fn sometimes(&self) -> Vec<Sometimes<CommitModel>> {
        match (self.setup.moves, self.setup.general) {
            (true, _) => super::moves::sometimes(&self.options),
            _ if self.setup.conflicts => super::waiting::sometimes(&self.options),
            _ if self.setup.payments => super::bundles::sometimes_of_payments(&self.options),
            (_, true) => super::bundles::sometimes(&self.options),
            _ => super::sometimes(&self.options),
        }
    }

    fn changes(&self, before: &State, after: &State) -> Vec<String> {
        let mut lines = Vec::new();
        for (index, (old, new)) in before.groups.iter().zip(&after.groups).enumerate() {
            let old = show_group(old);
            let new = show_group(new);
            if old != new {
                lines.push(format!("{}: {new}", GROUPS[index]));
            }
        }
        for packet in after.network.iter().filter(|packet| before.network.iter().all(|other| other != *packet)) {
            lines.push(format!("{} sends {} {}", packet.from.node, packet.to.node, show(&packet.message)));
        }
        for (number, (old, new)) in before.clients.iter().zip(&after.clients).enumerate() {
            if let (None, Some(answer)) = (old.answer, new.answer) {
                let word = if answer == Answer::Committed { "committed" } else { "rejected" };
                lines.push(format!("the client is told that t{} is {word}", number + 1));
            }
        }
        if let Some(broken) = &after.violation {
            lines.push(format!("BROKEN: {}: {}", broken.rule, broken.text));
        }
        lines
    }
}

fn show_packet(packet: &Packet, verb: &str) -> String {
    format!("{} {verb} {} from {}", packet.to.node, show(&packet.message), packet.from.node)
}

fn show_group(group: &Group) -> String {
    let sides = group.applied.sides.iter().enumerate().map(|(number, side)| {
        let status = match side.outcome {
            Some(outcome) => format!("{outcome:?}"),
            None if side.is_held => "held".to_owned(),
            None => "open".to_owned(),
        };
        format!("t{} {status}", number + 1)
    });
    let pending =
        group.pending.iter().map(|commands| commands.iter().map(show_command).collect::<Vec<_>>().join(" and "));
    let sides = sides.collect::<Vec<_>>().join(", ");
    let pending = pending.collect::<Vec<_>>().join(", ");
    let leader = node_id(group.leader);
    let applied = group.applied.ledger.applied();
    let moves = group.applied.shard_state.describe();
    format!("led by {leader}, {applied} entries applied: {sides}{moves}; proposed [{pending}]")
}

fn label(txn: TxnId, attempt: Attempt) -> String {
    let named = (0..4).find(|number| super::bundles::payment(*number).id == txn.id);
    let number = named.map_or(txn.id.0, |number| u128::from(number) + 1);
    format!("t{number} {}#{}", attempt.ballot, attempt.number)
}

fn labels<'a>(attempts: impl IntoIterator<Item = &'a (TxnId, Attempt)>) -> String {
    attempts.into_iter().map(|(txn, attempt)| label(*txn, *attempt)).collect::<Vec<_>>().join(", ")
}

fn show_batch(batch: &StepBatch) -> String {
    let steps: Vec<String> = batch.clone().steps().map(|step| show_command(&step)).collect();
    format!("StepBatch ({})", steps.join(", "))
}

fn show_command(command: &Command) -> String {
    match command {
        Command::Begin(m) => format!("Begin {}", label(m.txn, m.attempt)),
        Command::Prepare(m) => format!("Prepare {}", label(m.txn, m.attempt)),
        Command::Decide(m) => format!("Decide {} {:?}", label(m.txn, m.attempt), m.verdict),
        Command::Resolve(m) => format!("Resolve {} {:?}", label(m.txn, m.attempt), m.verdict),
        Command::Forget(_) => "Forget".to_owned(),
        Command::Bundle(b) => format!("Bundle {}", b.id),
        Command::BundleDecide(d) => format!("BundleDecide {}#{} with {} votes", d.ballot, d.number, d.votes.len()),
        Command::BundleEnd(e) => format!("BundleEnd {} with {} commits", e.id, e.commits.len()),
        Command::StepBatch(batch) => show_batch(batch),
        Command::Move(m) => m.kind().to_owned(),
        Command::Client(_)
        | Command::Read(_)
        | Command::Cancel(_)
        | Command::Catalog(_)
        | Command::Fence(_)
        | Command::Advance(_) => "a client's command".to_owned(),
    }
}

fn show(message: &TxnMessage) -> String {
    match message {
        TxnMessage::Call(_) | TxnMessage::Answer(_) => message.kind().to_owned(),
        TxnMessage::Prepare(m) => format!("Prepare {}", label(m.txn, m.attempt)),
        TxnMessage::Vote(m) => format!("Vote {} {:?}", label(m.txn, m.attempt), m.vote),
        TxnMessage::Resolve(m) => format!("Resolve {} {:?}", label(m.txn, m.attempt), m.verdict),
        TxnMessage::Resolved(m) => format!("Resolved {}", label(m.txn, m.attempt)),
        TxnMessage::Inquire(m) => format!("Inquire {}", label(m.txn, m.attempt)),
        TxnMessage::Probe(m) => format!("Probe {}", labels(m.undecided.iter().chain(&m.decided))),
        TxnMessage::StepBatch(batch) => show_batch(batch),
        TxnMessage::StepBatchReply(m) => {
            let parts = [("yes", &m.yes), ("resolved", &m.resolved), ("waiting", &m.waiting)];
            let parts = parts.iter().filter(|(_, all)| !all.is_empty());
            let parts: Vec<String> = parts.map(|(word, all)| format!("{word}: {}", labels(*all))).collect();
            format!("StepBatchReply ({})", parts.join("; "))
        }
        TxnMessage::Bundle(m) => format!("Bundle {}", m.id),
        TxnMessage::BundleVote(m) => format!("BundleVote {} {:?}", m.id, m.refused),
        TxnMessage::BundleEnd(m) => format!("BundleEnd {} with {} commits", m.id, m.commits.len()),
        TxnMessage::BundleEnded(m) => format!("BundleEnded {}", m.id),
        TxnMessage::Move(m) => m.kind().to_owned(),
        TxnMessage::AskMovedAccounts(_)
        | TxnMessage::MovedAccounts(_)
        | TxnMessage::LogPosition(_)
        | TxnMessage::Reminder(_)
        | TxnMessage::Ping(_)
        | TxnMessage::Relay(_) => message.kind().to_owned(),
        TxnMessage::ProbeReply(m) => format!("ProbeReply {}", labels(&m.missing)),
        TxnMessage::Redirect(m) => match m.leader {
            Some(leader) => format!("Redirect to {leader}"),
            None => "Redirect".to_owned(),
        },
    }
}
