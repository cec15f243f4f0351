//! Formats effects as lines of a script.

use drachma_protocol::ids::{Attempt, TxnId};
use drachma_protocol::message::client::Response;
use drachma_protocol::message::command::{Command, Verdict};
use drachma_protocol::message::txn::{TxnMessage, VoteKind};
use drachma_protocol::model::{Action, EncodedAction};
use drachma_protocol::placement::Participants;
use drachma_protocol::time::{Date, Moment, Span, Time};

use super::bundles;
use crate::role::local::LocalMessage;
use crate::role::{Effect, Message, Trace};

pub(super) fn deadline(deadline: Option<Time>) -> String {
    deadline.map_or("deadline none".to_owned(), |time| format!("deadline {}", millis(Span(time.0))))
}

pub(super) fn effect(effect: &Effect) -> String {
    match effect {
        Effect::Send { to, message: Message::Txn(message) } => {
            let role = format!("{:?}", to.role).to_lowercase();
            format!("-> {} {} {role}: {}", to.node, to.group, txn_message(message))
        }
        Effect::Send { message: Message::Local(LocalMessage::Propose(commands)), .. } => {
            let commands: Vec<String> = commands.iter().map(command).collect();
            format!("propose {}", commands.join("\n        "))
        }
        Effect::Reply { to, response } => format!("reply {}: {}", to.correlation, reply(response)),
        Effect::Trace(Trace::Event { event, detail, .. }) => {
            let detail = detail.replace("00000000000000000000000000000", "").replace(".r1", "");
            format!("trace {} {detail}", event).trim_end().to_owned()
        }
        Effect::Continue => "again".to_owned(),
        other => format!("{other:?}"),
    }
}

fn millis(span: Span) -> String {
    match span.0 % 1000 {
        0 => format!("{} ms", span.0 / 1000),
        micros => format!("{}.{micros:03} ms", span.0 / 1000),
    }
}

fn txn(txn: &TxnId, attempt: &Attempt) -> String {
    format!("{:x}@{} {}#{}", txn.id.0, txn.first, attempt.ballot.round, attempt.number)
}

fn keys(attempts: &[(TxnId, Attempt)]) -> String {
    attempts.iter().map(|(id, attempt)| txn(id, attempt)).collect::<Vec<_>>().join(", ")
}

fn content(action: &EncodedAction, is_ordered: bool, participants: &Participants, deadline: Span) -> String {
    let groups: Vec<String> = participants.groups().map(|group| group.to_string()).collect();
    let what = match action.decode().expect("the roles only send well-formed actions") {
        Action::Transfer(transfer) => format!("{}->{}:{}", transfer.debit, transfer.credit, transfer.amount),
        Action::Expire(expire) => format!("expire {:x}:{}->{}", expire.pending.0, expire.debit, expire.credit),
        Action::Transaction(_) => panic!("the scripts have no transactions"),
    };
    let order = if is_ordered { " ordered" } else { "" };
    let groups = groups.join(",");
    format!("{what}{order} in {groups} within {}", millis(deadline))
}

pub(super) fn date(Moment { date, .. }: Moment) -> String {
    if date == Date(0) { String::new() } else { format!(" date {}", date.0) }
}

fn verdict(verdict: Verdict) -> String {
    match verdict {
        Verdict::Commit => "commit".to_owned(),
        Verdict::Abort => "abort".to_owned(),
        Verdict::Reject(rejection) => format!("reject {}", rejection.reason),
    }
}

fn command(command: &Command) -> String {
    match command {
        Command::Begin(b) => {
            format!(
                "Begin {} {}",
                txn(&b.txn, &b.attempt),
                content(&b.action, b.is_ordered, &b.participants, b.deadline)
            )
        }
        Command::Prepare(p) => {
            format!(
                "Prepare {} {}",
                txn(&p.txn, &p.attempt),
                content(&p.action, p.is_ordered, &p.participants, p.deadline)
            )
        }
        Command::Decide(d) => format!("Decide {} {}{}", txn(&d.txn, &d.attempt), verdict(d.verdict), date(d.at)),
        Command::Resolve(r) => format!("Resolve {} {}{}", txn(&r.txn, &r.attempt), verdict(r.verdict), date(r.at)),
        Command::Forget(f) => {
            let bundles: String = f.bundles.iter().map(|id| format!(" {id}")).collect();
            format!("Forget {}{bundles}", keys(&f.ended)).replace("  ", " ")
        }
        Command::Bundle(b) => bundles::show_bundle(b),
        Command::StepBatch(b) => {
            format!("StepBatch [{}]", b.clone().steps().map(|step| self::command(&step)).collect::<Vec<_>>().join("; "))
        }
        Command::BundleDecide(d) => bundles::show_decision(d),
        Command::BundleEnd(e) => bundles::show_end(e),
        other => format!("{other:?}"),
    }
}

fn txn_message(message: &TxnMessage) -> String {
    match message {
        TxnMessage::Prepare(p) => command(&Command::Prepare(p.clone())),
        TxnMessage::Resolve(r) => command(&Command::Resolve(r.clone())),
        TxnMessage::Vote(v) => {
            let kind = match v.vote {
                VoteKind::No(rejection) => format!("no {}", rejection.reason),
                other => format!("{other:?}").to_lowercase(),
            };
            format!("Vote {} {kind}{}", txn(&v.txn, &v.attempt), date(v.at))
        }
        TxnMessage::Resolved(r) => format!("Resolved {}", txn(&r.txn, &r.attempt)),
        TxnMessage::Inquire(i) => format!("Inquire {}", txn(&i.txn, &i.attempt)),
        TxnMessage::Probe(p) => {
            let decided = if p.decided.is_empty() { String::new() } else { format!(" decided {}", keys(&p.decided)) };
            let bundles: String = p.bundles.iter().map(|id| format!(" {id}")).collect();
            format!("Probe {}{decided}{bundles}", keys(&p.undecided)).trim_end().replace("  ", " ")
        }
        TxnMessage::ProbeReply(r) => {
            let bundles: String = r.bundles.iter().map(|id| format!(" {id}")).collect();
            format!("ProbeReply {}{bundles}", keys(&r.missing)).trim_end().replace("  ", " ")
        }
        TxnMessage::Bundle(b) => bundles::show_bundle(b),
        TxnMessage::BundleVote(v) => bundles::show_vote(v),
        TxnMessage::BundleEnd(e) => bundles::show_end(e),
        TxnMessage::BundleEnded(e) => format!("BundleEnded {}", e.id),
        TxnMessage::StepBatch(b) => command(&Command::StepBatch(b.clone())),
        TxnMessage::StepBatchReply(r) => {
            let [yes, resolved, waiting] = [&r.yes, &r.resolved, &r.waiting].map(|attempts| keys(attempts));
            format!("StepBatchReply yes [{yes}] resolved [{resolved}] waiting [{waiting}]{}", date(r.at))
        }
        TxnMessage::Move(_)
        | TxnMessage::LogPosition(_)
        | TxnMessage::Reminder(_)
        | TxnMessage::Call(_)
        | TxnMessage::Answer(_)
        | TxnMessage::Ping(_)
        | TxnMessage::AskMovedAccounts(_)
        | TxnMessage::MovedAccounts(_)
        | TxnMessage::Relay(_) => message.kind().to_owned(),
        TxnMessage::Redirect(r) => {
            let leader = r.leader.map_or("nobody".to_owned(), |node| node.to_string());
            format!("Redirect {} to {leader}{}", r.group, if r.no_quorum { ", no quorum" } else { "" })
        }
    }
}

fn reply(response: &Response) -> String {
    match response {
        Response::Transfers(done) if done.items.is_empty() => "all committed".to_owned(),
        Response::Transfers(done) => {
            let item = |item: &drachma_protocol::model::ItemResult| {
                let replayed = if item.replayed { " (replayed)" } else { "" };
                format!("[{}] {:?}{replayed}", item.index, item.result)
            };
            done.items.iter().map(item).collect::<Vec<_>>().join(", ")
        }
        Response::Late(item) => format!("late [{}] {:?}", item.index, item.done.result),
        Response::Refused(refused) => {
            let leader = refused.leader.map_or(String::new(), |node| format!(", leader {node}"));
            let after =
                if refused.after == Span(0) { String::new() } else { format!(", after {}", millis(refused.after)) };
            format!("refused, {:?}{leader}{after}", refused.why)
        }
        other => format!("{other:?}"),
    }
}
