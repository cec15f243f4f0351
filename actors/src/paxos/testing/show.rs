//! Shows messages and responses in the traces of scripts.

use bytes::Bytes;
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::client::{Response, VersionedReply};
use drachma_protocol::message::command::{Entry, EntryContent};
use drachma_protocol::message::level::WriteResult;
use drachma_protocol::message::operator::OperatorAnswer;
use drachma_protocol::model::Reply;
use drachma_protocol::wire::codec::from_slice;

fn entry(bytes: &Bytes) -> String {
    match from_slice::<Entry>(bytes) {
        Ok(Entry { content: EntryContent::LeaderStart(start), .. }) => {
            format!("start {}{}", start.ballot, if start.members.is_some() { " with members" } else { "" })
        }
        Ok(Entry { content: EntryContent::Members(members), .. }) => format!("members {members}"),
        Ok(Entry { content: EntryContent::Commands(commands), .. }) => format!("{} commands", commands.len()),
        Err(error) => error.to_string(),
    }
}

fn entries(all: &[Bytes]) -> String {
    format!("[{}]", all.iter().map(entry).collect::<Vec<_>>().join(", "))
}

pub(super) fn message(message: &PaxosMessage) -> String {
    let kind = message.kind();
    let rest = match message {
        PaxosMessage::PreVoteRequest(m) => format!("{}", m.ballot),
        PaxosMessage::PreVoteReply(m) => format!("lost {}", m.lost),
        PaxosMessage::Prepare(m) => {
            format!("{} accepted {} length {} chosen {}", m.ballot, m.accepted, m.length, m.chosen)
        }
        PaxosMessage::Promise(m) => {
            let m = m.get();
            let doubt = if m.maybe_truncated { " possibly truncated" } else { "" };
            let entries = entries(&m.entries);
            format!("{} accepted {} length {} chosen {} {entries}{doubt}", m.ballot, m.accepted, m.length, m.chosen)
        }
        PaxosMessage::Synchronise(m) => format!("{} from {} {}", m.ballot, m.from, entries(&m.entries)),
        PaxosMessage::Accept(m) => {
            format!("{} slot {} chosen {}: {}", m.ballot, m.slot, m.chosen, entry(&m.entry))
        }
        PaxosMessage::Accepted(m) => format!("{} length {}", m.get().ballot, m.get().length),
        PaxosMessage::Commit(m) => format!("{} chosen {}", m.ballot, m.chosen),
        PaxosMessage::Heartbeat(m) => format!("{} round {}", m.ballot, m.round),
        PaxosMessage::HeartbeatAck(m) => format!("{} round {}", m.ballot, m.round),
        PaxosMessage::Refused(m) => format!("{} promised {}", m.ballot, m.promised),
        PaxosMessage::Missing(m) => format!("{} synchronised {} from {}", m.ballot, m.synchronised, m.from),
        PaxosMessage::StartElection(m) => format!("{}", m.ballot),
        PaxosMessage::RoundTripProbe(m) => format!("at {}", m.sent_at.0),
        PaxosMessage::RoundTripReply(m) => format!("at {}", m.sent_at.0),
        PaxosMessage::ReadIndex(m) => format!("at {}", m.sent_at.0),
        PaxosMessage::ReadIndexReply(m) => format!("at {} chosen {}", m.request.sent_at.0, m.chosen),
        PaxosMessage::LogStart(m) => format!("{}, applied {} after {}", m.start, m.applied, m.leader),
        PaxosMessage::FetchChosen(m) => format!("from {}", m.from),
        PaxosMessage::ChosenEntries(m) => format!("from {} {} of {}", m.start, m.entries.len(), m.chosen),
        PaxosMessage::FetchRows(m) => format!("log {} from {}", m.log, m.first),
        PaxosMessage::Claims(m) => format!("{} open, {} met", m.claims.open().count(), m.satisfied.len()),
        PaxosMessage::HistoryRows(m) => format!("log {} from {} {}", m.log, m.first, m.pages.len()),
        PaxosMessage::FetchFile(m) => format!("{} at {}", file_name(m.file), m.offset),
        PaxosMessage::FilePiece(m) => format!("{} at {}", file_name(m.file), m.offset),
        PaxosMessage::Flow(signal) => signal.kind().to_lowercase(),
        PaxosMessage::FetchSnapshot(m) if m.bytes == 0 => format!("{} is still needed", m.slot),
        PaxosMessage::FetchSnapshot(m) => format!("{} at {}", m.slot, m.offset),
        PaxosMessage::SnapshotPiece(m) if m.piece.is_empty() => format!("{} is there", m.slot),
        PaxosMessage::SnapshotPiece(m) => format!("{} at {}", m.slot, m.offset),
    };
    format!("{kind} {rest}")
}

fn file_name(number: Option<u64>) -> String {
    number.map_or_else(|| "the list".to_owned(), |number| format!("{number:x}"))
}

pub(super) fn response(response: &Response) -> String {
    match response {
        Response::Transfers(done) if done.items.is_empty() => "committed".to_owned(),
        Response::Transfers(done) => format!("{:?}", done.items),
        Response::Read(done) => {
            let balance = done.account.map(|account| account.balance().to_string());
            format!("balance {} at {}", balance.unwrap_or_default(), done.slot)
        }
        Response::Written(done) => {
            let result = match &done.result {
                WriteResult::Transfers(done) if done.items.is_empty() => "committed".to_owned(),
                other => format!("{other:?}"),
            };
            format!("{result} before {}, level met: {}", done.slot, done.level_met)
        }
        Response::Position(done) => format!("position {}, everywhere: {}", done.slot, done.everywhere),
        Response::ReplicaRead(done) => {
            let balance = |found: &VersionedReply| match &found.reply {
                Reply::Account(account) => account.balance().to_string(),
                other => format!("{other:?}"),
            };
            let found: Vec<String> = done.found.iter().flatten().map(balance).collect();
            let age = done.age.map_or("unknown".to_owned(), |age| format!("{} us", age.0));
            format!("{} at {}, age {age}", found.join(", "), done.slot)
        }
        Response::Operator(OperatorAnswer::LeaderHandover(done)) => {
            format!("{:?}, {} leads with {}", done.end, done.leader, done.ballot)
        }
        Response::Operator(OperatorAnswer::ReplaceDisk(done)) => {
            let replica = done.replica.map_or(String::new(), |replica| format!(" as {replica}"));
            format!("{:?}{replica}, {} leads with {}", done.end, done.leader, done.ballot)
        }
        Response::Operator(OperatorAnswer::ChangeMembers(done)) => format!("{:?}: {}", done.result, done.members),
        Response::Operator(OperatorAnswer::FinalizeUpgrade(done)) => {
            let node = done.node.map_or(String::new(), |node| format!(" on {node}"));
            format!("{:?}{node}, format version {}", done.result, done.format_version)
        }
        Response::Refused(refused) => format!("refused {:?}, try {:?}", refused.why, refused.leader),
        other => format!("{other:?}"),
    }
}
