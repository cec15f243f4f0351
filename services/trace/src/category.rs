//! Sorts messages and the roles' reports into the viewer's categories.

use drachma_actors::role::{Event, LocalMessage, Message, Trace};
use drachma_protocol::message::client::{Call, Request};
use drachma_protocol::message::command::{Command, Entry, EntryContent};
use drachma_protocol::message::{PaxosMessage, TxnMessage};
use drachma_protocol::wire::codec::from_slice;

use crate::row::{Category, Link};

impl Category {
    pub fn of_message(message: &Message) -> Category {
        match message {
            Message::Paxos(message) => of_paxos(message),
            Message::Txn(message) => of_txn(message),
            Message::Local(LocalMessage::HeartbeatSeen(_) | LocalMessage::Applied(_)) => Category::Idle,
            Message::Local(_) => Category::Internal,
        }
    }

    /// The same for a message within a node. A leader's messages to its own replica are not worth an arrow, whereas
    /// those between two groups are.
    pub fn of_local_message(message: &Message) -> Category {
        match Category::of_message(message) {
            Category::Replication | Category::Election => Category::Internal,
            other => other,
        }
    }

    /// The page gives a response the category of its request.
    pub fn of_request(request: &Request) -> Category {
        match request.call {
            Call::Ping(_) | Call::Map(_) => Category::Idle,
            _ => Category::Client,
        }
    }

    pub fn of_report(report: &Trace) -> Category {
        let Trace::Event { event, .. } = report else { return Category::Idle };
        match event {
            Event::Campaign | Event::Lead | Event::Deposed | Event::StepDown | Event::ElectionFailed => {
                Category::Election
            }
            Event::Recovery | Event::Inquiry | Event::SentAgain => Category::Commit,
            _ => Category::Internal,
        }
    }
}

fn of_paxos(message: &PaxosMessage) -> Category {
    match message {
        PaxosMessage::Heartbeat(_)
        | PaxosMessage::HeartbeatAck(_)
        | PaxosMessage::Commit(_)
        | PaxosMessage::RoundTripProbe(_)
        | PaxosMessage::RoundTripReply(_)
        | PaxosMessage::ReadIndex(_)
        | PaxosMessage::ReadIndexReply(_) => Category::Idle,
        PaxosMessage::Accept(accept) if only_advances_time(&accept.entry) => Category::Idle,
        PaxosMessage::PreVoteRequest(_)
        | PaxosMessage::PreVoteReply(_)
        | PaxosMessage::Prepare(_)
        | PaxosMessage::Promise(_)
        | PaxosMessage::StartElection(_) => Category::Election,
        _ => Category::Replication,
    }
}

fn only_advances_time(entry: &[u8]) -> bool {
    let Ok(Entry { content: EntryContent::Commands(commands), .. }) = from_slice(entry) else { return false };
    commands.iter().all(|command| matches!(command, Command::Advance(_)))
}

fn of_txn(message: &TxnMessage) -> Category {
    match message {
        TxnMessage::Ping(_) | TxnMessage::Reminder(_) | TxnMessage::LogPosition(_) => Category::Idle,
        // The placement group polls the nodes all the time.
        TxnMessage::Call(_) | TxnMessage::Answer(_) => Category::Idle,
        TxnMessage::Relay(relay) => relay.open().map_or(Category::Commit, |message| of_txn(&message)),
        _ => Category::Commit,
    }
}

impl Link {
    pub fn of_message(message: &Message) -> Option<Link> {
        let Message::Paxos(message) = message else { return None };
        match message {
            PaxosMessage::Accept(accept) => Some(Link::Entries(accept.slot.next().0)),
            PaxosMessage::Synchronise(sync) => {
                Some(Link::Entries(sync.from.0.saturating_add(sync.entries.len() as u64)))
            }
            PaxosMessage::Accepted(accepted) => Some(Link::Acknowledged(accepted.get().length.0)),
            _ => None,
        }
    }
}
