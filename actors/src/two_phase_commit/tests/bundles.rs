//! Bundles in scripts: `BALLOT#NUMBER` names one from g1 to g2, and `INDEX:REFUSAL` says what was refused.

use bytes::Bytes;
use drachma_ledger::output::PreparedBundle;
use drachma_protocol::ids::{BundleId, GroupId};
use drachma_protocol::message::command::{Bundle, BundleEnd, Verdict};
use drachma_protocol::message::txn::{BundleEnded, BundleRefusal, BundleRefusals, BundleVote, TxnMessage};
use drachma_protocol::model::{Outcome, Transfer};
use drachma_protocol::wire::codec::{from_slice, to_vec};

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
        Bundle { id, count: transfers.len() as u32, body: to_vec(&transfers).into(), by: Default::default() }
    }

    fn refusals(&mut self) -> BundleRefusals {
        let refusal = |word: &str| {
            let (index, refusal) = word.split_once(':').filter(|_| !word.contains("->"))?;
            Some((index.parse().ok()?, self::refusal(refusal)))
        };
        self.rest().filter_map(refusal).collect()
    }

    fn bundle_vote(&mut self) -> BundleVote {
        BundleVote { id: self.bundle_id(), at: self.date().into(), refused: self.refusals() }
    }

    fn bundle_end(&mut self) -> BundleEnd {
        let id = self.bundle_id();
        let verdict = |refusal| match refusal {
            BundleRefusal::No(reason) => Verdict::Reject(reason.into()),
            _ => Verdict::Abort,
        };
        let refused = self.refusals().into_iter().map(|(index, refusal)| (index, verdict(refusal))).collect();
        let at = (!self.flag("void")).then(|| self.date().into());
        BundleEnd { id, count: self.key("count").unwrap_or(1), at, refused, body: Bytes::new() }
    }

    /// `bundles ID...`: those that a group lacks.
    pub(super) fn bundles(&mut self) -> Vec<BundleId> {
        let mut bundles = Vec::new();
        while self.rest().next().is_some_and(|word| word.contains('#')) {
            bundles.push(self.bundle_id());
        }
        bundles
    }

    /// `open_bundle ID TRANSFER... INDEX:REFUSAL...`
    pub(super) fn prepared(&mut self) -> PreparedBundle {
        let bundle = self.bundle();
        let vote = BundleVote { id: bundle.id, at: self.date().into(), refused: self.refusals() };
        PreparedBundle { bundle, vote }
    }

    /// `ended_bundle ID TRANSFER...`
    pub(super) fn ended(&mut self) -> BundleEnd {
        let Bundle { id, count, body, .. } = self.bundle();
        BundleEnd { id, count, at: Some(self.date().into()), refused: Vec::new(), body }
    }
}

fn refusal(word: &str) -> BundleRefusal {
    match word {
        "busy" => BundleRefusal::Busy,
        "later" => BundleRefusal::Later,
        "moved" => BundleRefusal::Moved,
        "committed" => BundleRefusal::Known(Outcome::Committed),
        word => BundleRefusal::No(reason(word)),
    }
}

/// `bundle ID TRANSFER...`, `bundle_vote ID INDEX:REFUSAL...`,
/// `bundle_end ID ... [count=N] [void]`, `bundle_ended ID`.
pub(super) fn message(verb: &str, words: &mut Words<'_>) -> Option<TxnMessage> {
    Some(match verb {
        "bundle" => TxnMessage::Bundle(words.bundle()),
        "bundle_vote" => TxnMessage::BundleVote(words.bundle_vote()),
        "bundle_end" => TxnMessage::BundleEnd(words.bundle_end()),
        "bundle_ended" => TxnMessage::BundleEnded(BundleEnded { id: words.bundle_id() }),
        _ => return None,
    })
}

/// `own_vote ID ...`, `own_end ID ...`: outputs of this group's log.
pub(super) fn event(verb: &str, words: &mut Words<'_>) -> drachma_ledger::output::TxnOutput {
    use drachma_ledger::output::TxnOutput;
    match verb {
        "own_vote" => TxnOutput::BundleVoted(words.bundle_vote()),
        _ => TxnOutput::BundleEnded(words.bundle_end()),
    }
}

fn list<T>(refused: &[(u32, T)], show: impl Fn(&T) -> String) -> String {
    refused.iter().map(|(index, refusal)| format!(" {index}:{}", show(refusal))).collect()
}

pub(super) fn show_bundle(bundle: &Bundle) -> String {
    let transfers: Vec<Transfer> = from_slice(&bundle.body).expect("a coordinator encodes transfers");
    let show =
        |transfer: &Transfer| format!(" {}:{}->{}:{}", transfer.id.0, transfer.debit, transfer.credit, transfer.amount);
    format!("Bundle {}{}", bundle.id, transfers.iter().map(show).collect::<String>())
}

pub(super) fn show_vote(vote: &BundleVote) -> String {
    format!(
        "BundleVote {}{}{}",
        vote.id,
        list(&vote.refused, |refusal| format!("{refusal:?}")),
        super::show::date(vote.at)
    )
}

pub(super) fn show_end(end: &BundleEnd) -> String {
    let date = end.at.map_or(" void".to_owned(), super::show::date);
    let with = if end.body.is_empty() { "" } else { " with its transfers" };
    format!("BundleEnd {}{}{date}{with}", end.id, list(&end.refused, |verdict| format!("{verdict:?}")))
}
