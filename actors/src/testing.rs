//! What the tests of all roles share: stepping a role, reading its effects, and standing in for its replica.
//!
//! Each test decides by itself what becomes of the effects, because that is its scenario.

use drachma_ledger::output::{ApplyOutput, TxnOutput};
use drachma_ledger::{Genesis, Ledger, LedgerLimits};
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{Ballot, GroupId};
use drachma_protocol::message::address::Address;
use drachma_protocol::message::command::{Command, Entry, EntryContent};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::{Date, LogTime, Time};
use drachma_protocol::wire::codec::to_vec;

use crate::role::local::Serve;
use crate::role::{Effect, Effects, Input, LocalMessage, Message, Role};

/// Passes inputs to the role at `me`, and returns the effects of all of them in order.
pub(crate) fn step(
    role: &mut dyn Role,
    me: Address,
    now: Time,
    inputs: impl IntoIterator<Item = Input>,
) -> Vec<Effect> {
    let mut effects = Effects::new(me);
    for input in inputs {
        role.step(now, input, &mut effects);
    }
    std::iter::from_fn(|| effects.pop()).collect()
}

/// The commands that a role asks its leader to log.
pub(crate) fn proposed(effects: &[Effect]) -> Vec<Command> {
    let commands = effects.iter().filter_map(|effect| match effect {
        Effect::Send { message: Message::Local(LocalMessage::Propose(commands)), .. } => Some(commands),
        _ => None,
    });
    commands.flatten().cloned().collect()
}

/// The start of a leadership that inherits no unfinished work.
pub(crate) fn serve(map: ShardMap) -> Serve {
    Serve {
        ballot: Ballot::default(),
        time: LogTime(0),
        date: Date(0),
        format_version: FORMAT,
        map,
        coordinated: Vec::new(),
        in_doubt: Vec::new(),
        bundle_votes: Vec::new(),
        bundle_ends: Vec::new(),
        departures: Vec::new(),
    }
}

/// The first state of a group in a cluster whose accounts are numbered from 1, and have a balance of 10 each.
pub(crate) fn genesis(group: GroupId, map: ShardMap, accounts: u64) -> Genesis {
    Genesis { group, map, accounts, initial_balance: 10, limits: LedgerLimits::default(), ancestors: Vec::new() }
}

/// Applies an entry as if it was chosen at `now`. Returns what a replica would tell the other roles of its group.
pub(crate) fn apply(ledger: &mut Ledger, now: Time, content: EntryContent) -> Vec<TxnOutput> {
    let entry = Entry { format: FORMAT, time: LogTime(now.0), date: Date(now.0), content };
    let mut outputs = Vec::new();
    ledger.begin(ledger.applied(), to_vec(&entry));
    while !ledger.apply(512, &mut outputs) {}
    let events = outputs.into_iter().filter_map(|output| match output {
        ApplyOutput::Txn(event) => Some(event),
        _ => None,
    });
    events.collect()
}
