//! Readable descriptions of the commands and messages that move shards and accounts.

use drachma_protocol::message::moves::{
    AccountOrder, CopyProgress, MoveAction, MoveCommand, MoveEnd, MoveMessage, MoveOrder, MoveOutput, MovePiece,
};
use drachma_protocol::placement::account_locations::MovedAccountList;
use drachma_protocol::placement::map::Ownership;

pub(crate) fn command(command: &MoveCommand) -> String {
    match command {
        MoveCommand::Order((_, MoveOrder { shard, generation, action })) => match action {
            MoveAction::Start(to) => format!("move {shard} {generation} to {}", to.target),
            MoveAction::Pause(_) => format!("pause the move of {shard} {generation}"),
            MoveAction::Cancel(_) => format!("cancel the move of {shard} {generation}"),
        },
        MoveCommand::OrderAccounts((_, AccountOrder { number, action, accounts })) => match action {
            MoveAction::Start(to) => format!("order {number}: move {} accounts to {}", accounts.len(), to.target),
            MoveAction::Pause(_) => format!("pause order {number}"),
            MoveAction::Cancel(_) => format!("cancel order {number}"),
        },
        MoveCommand::Skip((id, refusal)) => {
            format!("skip the accounts of {id} for {}: {:?}", refusal.host, refusal.reason)
        }
        MoveCommand::Drain(handover) => format!("drain {}, attempt {}", handover.id, handover.number),
        MoveCommand::Reopen(handover) => format!("reopen {}, attempt {}", handover.id, handover.number),
        MoveCommand::Commit((handover, _)) => format!("hand over {}, attempt {}", handover.id, handover.number),
        MoveCommand::GiveUp((id, reason)) => format!("abandon {id}: {reason:?}"),
        MoveCommand::Forget(id) => format!("forget {id}"),
        MoveCommand::Expect(offer) => format!("expect {}", offer.stream.id),
        MoveCommand::Import(imported) => format!("import {}", piece(imported)),
        MoveCommand::End(decision) => end(decision),
        MoveCommand::Close(_) => "close the group".to_owned(),
    }
}

pub(crate) fn message(message: &MoveMessage) -> String {
    match message {
        MoveMessage::Offer(offer) => format!("offers {}", offer.stream.id),
        MoveMessage::Piece(sent) => piece(sent),
        MoveMessage::End(decision) => end(decision),
        MoveMessage::Progress(copy) => progress(copy),
        MoveMessage::Ended((id, target)) => format!("{target} has ended {id}"),
    }
}

pub(crate) fn output(output: &MoveOutput) -> String {
    match output {
        MoveOutput::Ordered(_, result) | MoveOutput::AccountsOrdered(_, result) => format!("order: {result:?}"),
        MoveOutput::Changed(record) => format!("{} to {}: {}", record.id, record.to.target, record.phase.kind()),
        MoveOutput::Forgotten(id) => format!("forgotten {id}"),
        MoveOutput::Progress(copy) => progress(copy),
        MoveOutput::Ended(id) => format!("ended {id}"),
        MoveOutput::Upgraded(level) => format!("upgraded to format version {level}"),
        MoveOutput::Closed(_, result) => format!("close: {result:?}"),
    }
}

pub(crate) fn piece(piece: &MovePiece) -> String {
    let seal = piece.seal.as_ref().map_or(String::new(), |seal| format!(", sealed in attempt {}", seal.attempt));
    format!("piece {} of {}, {} bytes{seal}", piece.number, piece.stream.id, piece.rows.len())
}

pub(crate) fn owners(owners: &[Ownership]) -> String {
    let all: Vec<String> =
        owners.iter().map(|owned| format!("{} {} at {}", owned.shard, owned.generation, owned.owner)).collect();
    all.join(", ")
}

pub(crate) fn moved_accounts(lists: &[MovedAccountList]) -> String {
    let all: Vec<String> = lists
        .iter()
        .map(|list| format!("{} moved accounts in {} {}", list.accounts.len(), list.of.shard, list.of.generation))
        .collect();
    all.join(", ")
}

fn end(end: &MoveEnd) -> String {
    format!("{}: {}", end.id, if end.committed.is_some() { "committed" } else { "cancelled" })
}

fn progress(copy: &CopyProgress) -> String {
    format!("{} has {} pieces of {}: {:?}", copy.target, copy.pieces, copy.stream.id, copy.state)
}
