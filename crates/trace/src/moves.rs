//! Readable descriptions of the commands and messages that move shards and accounts.

use drachma_types::message::moves::{
    AccountOrder, CopyProgress, MoveAction, MoveCommand, MoveEnd, MoveMessage, MoveOrder, MoveOutput, Piece,
};
use drachma_types::placement::guests::GuestList;
use drachma_types::placement::map::Ownership;

pub(crate) fn command(command: &MoveCommand) -> String {
    match command {
        MoveCommand::Order((_, MoveOrder { shard, term, action })) => match action {
            MoveAction::Start(to) => format!("move {shard} {term} to {}", to.target),
            MoveAction::Pause(_) => format!("pause the move of {shard} {term}"),
            MoveAction::Cancel(_) => format!("cancel the move of {shard} {term}"),
        },
        MoveCommand::OrderAccounts((_, AccountOrder { number, action, accounts })) => match action {
            MoveAction::Start(to) => format!("order {number}: move {} accounts to {}", accounts.len(), to.target),
            MoveAction::Pause(_) => format!("pause order {number}"),
            MoveAction::Cancel(_) => format!("cancel order {number}"),
        },
        MoveCommand::Skip((id, it)) => format!("skip the accounts of {id} for {}: {:?}", it.host, it.why),
        MoveCommand::Drain(it) => format!("drain {}, attempt {}", it.id, it.number),
        MoveCommand::Reopen(it) => format!("reopen {}, attempt {}", it.id, it.number),
        MoveCommand::Commit((it, _)) => format!("give away {}, attempt {}", it.id, it.number),
        MoveCommand::GiveUp((id, reason)) => format!("give up {id}: {reason:?}"),
        MoveCommand::Forget(id) => format!("forget {id}"),
        MoveCommand::Expect(offer) => format!("expect {}", offer.stream.id),
        MoveCommand::Import(it) => format!("import {}", piece(it)),
        MoveCommand::End(it) => end(it),
        MoveCommand::Close(_) => "close the group".to_owned(),
    }
}

pub(crate) fn message(message: &MoveMessage) -> String {
    match message {
        MoveMessage::Offer(offer) => format!("offers {}", offer.stream.id),
        MoveMessage::Piece(it) => piece(it),
        MoveMessage::End(it) => end(it),
        MoveMessage::Progress(it) => progress(it),
        MoveMessage::Ended((id, target)) => format!("{target} has ended {id}"),
    }
}

pub(crate) fn output(output: &MoveOutput) -> String {
    match output {
        MoveOutput::Ordered(_, result) | MoveOutput::AccountsOrdered(_, result) => format!("order: {result:?}"),
        MoveOutput::Changed(it) => format!("{} to {}: {}", it.id, it.to.target, it.phase.kind()),
        MoveOutput::Forgotten(id) => format!("forgotten {id}"),
        MoveOutput::Progress(it) => progress(it),
        MoveOutput::Ended(id) => format!("ended {id}"),
        MoveOutput::Raised(level) => format!("raised to level {level}"),
        MoveOutput::Closed(_, result) => format!("close: {result:?}"),
    }
}

pub(crate) fn piece(piece: &Piece) -> String {
    let seal = piece.seal.as_ref().map_or(String::new(), |seal| format!(", sealed in attempt {}", seal.attempt));
    format!("piece {} of {}, {} bytes{seal}", piece.number, piece.stream.id, piece.rows.len())
}

pub(crate) fn owners(owners: &[Ownership]) -> String {
    let all: Vec<String> = owners.iter().map(|it| format!("{} {} at {}", it.shard, it.term, it.owner)).collect();
    all.join(", ")
}

pub(crate) fn guests(lists: &[GuestList]) -> String {
    let all: Vec<String> =
        lists.iter().map(|it| format!("{} guests in {} {}", it.accounts.len(), it.of.shard, it.of.term)).collect();
    all.join(", ")
}

fn end(end: &MoveEnd) -> String {
    format!("{}: {}", end.id, if end.committed.is_some() { "committed" } else { "cancelled" })
}

fn progress(it: &CopyProgress) -> String {
    format!("{} has {} pieces of {}: {:?}", it.target, it.pieces, it.stream.id, it.state)
}
