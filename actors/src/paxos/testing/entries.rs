//! Entries with one command of a client, for tests that need no group.

use drachma_ledger::Ledger;
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{Epoch, Slot};
use drachma_protocol::message::command::{ClientCommand, Command, CommandKind, Entry, EntryContent};
use drachma_protocol::model::Grant;
use drachma_protocol::time::{Date, LogTime, Span};
use drachma_protocol::wire::codec::to_vec;

use super::genesis;

/// An encoded entry with a command of `count` items.
pub(crate) fn client_entry(kind: CommandKind, count: u32, body: Vec<u8>) -> Vec<u8> {
    let deadline = Span(1);
    let body = body.into();
    let command = ClientCommand { kind, deadline, epoch: Epoch(1), count, body };
    let content = EntryContent::Commands(vec![Command::client(command, Grant::UNRESTRICTED)]);
    to_vec(&Entry { format: FORMAT, time: LogTime(1), date: Date(1), content })
}

/// A new ledger that has applied this entry.
pub(crate) fn ledger_after(entry: Vec<u8>) -> Ledger {
    let mut ledger = Ledger::new(1, &genesis());
    ledger.begin(Slot(0), entry);
    while !ledger.apply(512, &mut Vec::new()) {}
    ledger
}
