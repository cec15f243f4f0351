//! Bundles in scripts: `BALLOT#NUMBER` names one from g1 to g2, and `POSITION:REFUSAL` says what was refused.

use drachma_ledger::output::{DecidedBundle, ItemVerdict, TxnOutput};
use drachma_protocol::ids::{BundleId, GroupId};
use drachma_protocol::message::bundle::{
    Bundle, BundleDecide, BundleEnd, BundleEnded, BundleItem, BundleRefusal, BundleVote,
};
use drachma_protocol::message::txn::TxnMessage;
use drachma_protocol::model::{Action, Outcome, Transfer, TransferResult};
use drachma_protocol::wire::codec::Encode;

use super::parse::{Words, reason, round};

impl Words<'_> {
    fn bundle_id(&mut self) -> BundleId {
        let home = self.key("home").unwrap_or(GroupId(1));
        let target = self.key("target").unwrap_or(GroupId(2));
        let (ballot, number) = self.next().split_once('#').expect("BALLOT#NUMBER");
        BundleId { home, target, ballot: round(self.parse(ballot)), number: self.parse(number) }
    }

    fn bundle(&mut self) -> Bundle {
        let id = self.bundle_id();
        let transfers = self.transfers();
        let mut body = Vec::new();
        for transfer in &transfers {
            BundleItem::of(transfer.into(), &Action::from(*transfer), &[id.home, id.target], id.target)
                .encode(&mut body);
        }
        Bundle { id, count: transfers.len() as u32, body: body.into(), by: Default::default() }
    }

    /// `ID [count=N] POSITION:REFUSAL...`
    pub(super) fn bundle_vote(&mut self) -> BundleVote {
        let id = self.bundle_id();
        let refusal = |word: &str| {
            let (position, refusal) = word.split_once(':').filter(|_| !word.contains("->"))?;
            Some((position.parse().ok()?, self::refusal(refusal)))
        };
        let refused = self.rest().filter_map(refusal).collect();
        BundleVote { id, count: self.key("count").unwrap_or(1), at: self.date().into(), refused }
    }

    /// `ID [abort]`: commits the first item, or none.
    pub(super) fn bundle_end(&mut self) -> BundleEnd {
        let id = self.bundle_id();
        if self.flag("abort") { BundleEnd::abort(id) } else { self.committing(id, "0") }
    }

    /// The end that commits the items at these positions, which are separated by commas.
    fn committing(&self, id: BundleId, positions: &str) -> BundleEnd {
        let mut end = BundleEnd { id, base: self.date().into(), commits: Vec::new() };
        for position in positions.split(',') {
            end.commit(self.parse(position), end.base);
        }
        end
    }

    /// `ID VERDICT... [g2=POSITIONS] [g3=POSITIONS]`
    fn decided_bundle(&mut self) -> DecidedBundle {
        let id = self.bundle_id();
        let verdicts = self.rest().filter(|word| !word.contains('=')).map(verdict).collect();
        let end = |target: GroupId| {
            let positions: String = self.key(&target.to_string())?;
            Some(self.committing(BundleId { target, ..id }, &positions))
        };
        let ends = [GroupId(2), GroupId(3)].into_iter().filter_map(end).collect();
        DecidedBundle { ballot: id.ballot, number: id.number, verdicts, ends }
    }

    /// `bundles ID...`: those that a group lacks.
    pub(super) fn bundles(&mut self) -> Vec<BundleId> {
        let mut bundles = Vec::new();
        while self.rest().next().is_some_and(|word| word.contains('#')) {
            bundles.push(self.bundle_id());
        }
        bundles
    }
}

fn refusal(word: &str) -> BundleRefusal {
    match word {
        "later" => BundleRefusal::Later,
        "moved" => BundleRefusal::Moved,
        word => BundleRefusal::No(reason(word).into()),
    }
}

fn verdict(word: &str) -> ItemVerdict {
    let result = match word {
        "later" => return ItemVerdict::Later,
        "in_progress" => return ItemVerdict::InProgress,
        "unanswered" => return ItemVerdict::Unanswered,
        "moved" => TransferResult::Moved,
        "committed" => TransferResult::Done(Outcome::Committed),
        word => TransferResult::Done(Outcome::Rejected(reason(word))),
    };
    ItemVerdict::Answer { result, replayed: false, decision: None }
}

/// `bundle ID TRANSFER...`, `bundle_vote ID ...`, `bundle_end ID ...`, `bundle_ended ID`.
pub(super) fn message(verb: &str, words: &mut Words<'_>) -> Option<TxnMessage> {
    Some(match verb {
        "bundle" => TxnMessage::Bundle(words.bundle()),
        "bundle_vote" => TxnMessage::BundleVote(words.bundle_vote()),
        "bundle_end" => TxnMessage::BundleEnd(words.bundle_end()),
        "bundle_ended" => TxnMessage::BundleEnded(BundleEnded { id: words.bundle_id() }),
        _ => return None,
    })
}

/// Outputs of this group's log: `own_vote ID ...` and `own_end ID` at a target, `bundle_decided ID ...` and
/// `bundle_void ID` at the home.
pub(super) fn event(verb: &str, words: &mut Words<'_>) -> TxnOutput {
    match verb {
        "own_vote" => TxnOutput::BundleVoted(words.bundle_vote()),
        "own_end" => TxnOutput::BundleEnded(words.bundle_id()),
        "bundle_decided" => TxnOutput::BundleDecided(words.decided_bundle()),
        _ => {
            let BundleId { ballot, number, .. } = words.bundle_id();
            TxnOutput::BundleVoid { ballot, number }
        }
    }
}

fn show_transfer(transfer: &Transfer) -> String {
    format!(" {}:{}->{}:{}", transfer.id.0, transfer.debit, transfer.credit, transfer.amount)
}

fn show_refusals(vote: &BundleVote) -> String {
    vote.refused.iter().map(|(position, refusal)| format!(" {position}:{refusal:?}")).collect()
}

pub(super) fn show_bundle(bundle: &Bundle) -> String {
    let items = bundle.items().expect("a coordinator encodes items");
    let legs: String = items.iter().flat_map(|item| &item.legs).map(|leg| show_transfer(&leg.transfer)).collect();
    format!("Bundle {}{legs}", bundle.id)
}

pub(super) fn show_vote(vote: &BundleVote) -> String {
    format!("BundleVote {}{}{}", vote.id, show_refusals(vote), super::show::date(vote.at))
}

pub(super) fn show_decision(decide: &BundleDecide) -> String {
    let items: String =
        decide.actions().map(|action| action.transfers().map(show_transfer).collect::<String>()).collect();
    let vote = |vote: &BundleVote| format!(" [{}{}]", vote.id.target, show_refusals(vote));
    let votes: String = decide.votes.iter().map(vote).collect();
    format!(
        "BundleDecide {}#{} in place {}{items} with votes{votes}",
        decide.ballot.round, decide.number, decide.sequence
    )
}

pub(super) fn show_end(end: &BundleEnd) -> String {
    if end.commits.is_empty() {
        return format!("BundleEnd {} abort", end.id);
    }
    let positions: String = end.commits.iter().map(|commit| format!(" {}", commit.position)).collect();
    format!("BundleEnd {} commits{positions}{}", end.id, super::show::date(end.base))
}
