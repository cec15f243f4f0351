//! Describes a step that is due in plain words, for the terminal, reports and traces.

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::faults::FailpointStep;

use super::{ScriptStep, Verb};
use crate::faults::{FaultPoint, TrapPoint};

/// The nodes of a fault, as a phrase.
pub(super) struct Subject {
    pub(super) name: String,
    pub(super) is_plural: bool,
}

/// `n1`, `n1 and n2`, `n1, n2 and n3`.
pub(super) fn list<T: ToString>(items: &[T]) -> String {
    let names: Vec<String> = items.iter().map(T::to_string).collect();
    match &names[..] {
        [others @ .., last] if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        _ => names.concat(),
    }
}

/// A time in microseconds, such as `1.5 ms`.
fn time(micros: u64) -> String {
    if micros >= 1_000_000 { format!("{} s", micros as f64 / 1e6) } else { format!("{} ms", micros as f64 / 1e3) }
}

/// A fault that begins at once. `peers` names the other ends of its links, if the step does. Changes of members and
/// groups are described where their nodes are chosen.
pub(super) fn fault(verb: Verb, step: &ScriptStep, subject: &Subject, peers: Option<&str>) -> String {
    let name = &subject.name;
    let (s, its) = if subject.is_plural { ("", "their") } else { ("s", "its") };
    let percent = f64::from(step.share) / 10.0;
    let by = time(step.by);
    let others = peers.unwrap_or("the other nodes");
    let messages = peers.map_or("messages".to_owned(), |peers| format!("messages to and from {peers}"));
    let links = peers.map_or_else(|| format!("on the links of {name}"), |peers| format!("between {name} and {peers}"));
    match verb {
        Verb::Lose => format!("{name} drop{s} {percent} % of {its} {messages}"),
        Verb::Duplicate => format!("{name} duplicate{s} {percent} % of {its} {messages}"),
        Verb::Delay => format!("{name} delay{s} {its} {messages} by about {by}"),
        Verb::Latency => format!("a round trip takes {} {links}", time(step.round_trip)),
        Verb::Throttle => format!("limit the bandwidth to {} Mbit/s {links}", step.bandwidth as f64 * 8.0 / 1e6),
        Verb::Corrupt => format!("{name} corrupt{s} {percent} % of {its} {messages}"),
        Verb::Break => format!("{name} break{s} the connection in {percent} % of {its} {messages}"),
        Verb::Partition => format!("partition {name} from {others}"),
        Verb::Mute => format!("block messages from {name} to {others}"),
        Verb::Deafen => format!("block messages from {others} to {name}"),
        Verb::Bridge => format!("split a group of {name} into two majorities that share one node"),
        Verb::Clog => format!("hold back the messages {links}, then deliver them at once"),
        Verb::Swizzle => format!("stall the links of {name}, and release them in random order"),
        Verb::CutClients => format!("disconnect clients from {name}"),
        Verb::LoseRequests => format!("drop client requests to {name}"),
        Verb::LoseAnswers => format!("drop responses from {name} to clients"),
        Verb::Kill => format!("kill {name}"),
        Verb::Restart => format!("restart {name}"),
        Verb::Pause => format!("pause {name}"),
        Verb::Resume => format!("resume {name}"),
        Verb::Slow => format!("{name} run{s} {} times slower", step.factor),
        Verb::SlowSync => format!("a disk sync takes {} on {name}", time(step.sync_time)),
        Verb::PowerLoss => format!("cut the power of {name}"),
        Verb::Flip => format!("kill {name} and flip a bit on disk"),
        Verb::Rot => format!("flip a bit on the disk of {name}"),
        Verb::Misplace => format!("kill {name} and misdirect a disk write"),
        Verb::Truncate => format!("kill {name} and truncate a file"),
        Verb::Misread => format!("corrupt a disk read of {name}"),
        Verb::Fill => format!("fill the disk of {name}"),
        Verb::FailSync => format!("fail a disk sync of {name}"),
        Verb::Wipe => format!("erase the disk of {name}"),
        Verb::Move => format!("transfer leadership in the groups of {name}"),
        Verb::MoveShard => format!("move a shard out of a group of {name}"),
        Verb::JumpClock => format!("advance the clock of {name} by {by}"),
        Verb::DriftClock => format!("change the clock rate of {name}"),
        Verb::SetClocks => "reset the wall clocks of all nodes".to_owned(),
        Verb::Replace | Verb::Grow | Verb::Shrink | Verb::Relocate | Verb::AddGroup | Verb::RemoveGroup => {
            format!("{} {name}", verb.word())
        }
    }
}

/// A fault that waits until `node`, or any node, reaches a point in the protocol.
pub(super) fn fault_at(verb: Verb, step: &ScriptStep, node: Option<NodeId>, point: TrapPoint) -> String {
    let condition = match point {
        TrapPoint::Before(FaultPoint::Send(message)) => format!("is about to send {}", message_name(message)),
        TrapPoint::After(FaultPoint::Send(message)) => format!("sends {}", message_name(message)),
        TrapPoint::Before(FaultPoint::Decide) => "is about to decide a transaction".to_owned(),
        _ => format!("reaches the point \"{}\"", point.name()),
    };
    let name = match node {
        Some(node) => format!("{node} when it {condition}"),
        None => format!("the first node that {condition}"),
    };
    fault(verb, step, &Subject { name, is_plural: false }, None)
}

fn message_name(message: FailpointStep) -> &'static str {
    match message {
        FailpointStep::Promise => "a promise",
        FailpointStep::Accepted => "an accept response",
        FailpointStep::Heartbeat => "a heartbeat",
        FailpointStep::Prepare => "a prepare",
        FailpointStep::Vote => "a vote",
        FailpointStep::Resolve => "a decision",
        FailpointStep::Resolved => "an acknowledgement of a decision",
        FailpointStep::Answer => "a response to a client",
    }
}
