//! The outcomes of writes, and the replies of their operations.

use drachma_protocol::ids::{AccountId, TransferId};
use drachma_protocol::model::{self, IdRecord, Reason, Revision};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::Date;

use super::row::row;
use super::{ByteString, Cell, Field, Optional};

row! {
    /// An outcome with its reason.
    Verdict {
        /// `committed`, `rejected`, `id_conflict`, `accepted`, `denied`, `unavailable` or `unknown`; in a [`Lookup`]
        /// and after `del` also `not_found`.
        outcome: &'static str,
        /// Why it was rejected.
        code: Option<Reason>,
    }
}

row! {
    /// The cause of a rejection, as far as it has a single one.
    #[derive(Default)]
    Blame {
        /// The account: it is missing, closed or in another ledger, or its rule forbids the transaction.
        account: Optional<String>,
        /// The part of the request, counted from 1, such as `condition 2`.
        cause: Optional<String>,
    }
}

impl From<Option<model::RejectionCause>> for Blame {
    fn from(blame: Option<model::RejectionCause>) -> Blame {
        let part = |kind, index: u32| Some(format!("{kind} {}", u64::from(index) + 1));
        let (account, cause) = match blame {
            Some(model::RejectionCause::Account(account)) => (Some(account.to_string()), None),
            Some(model::RejectionCause::Condition(index)) => (None, part("condition", index)),
            Some(model::RejectionCause::Operation(index)) => (None, part("operation", index)),
            None => (None, None),
        };
        Blame { account: Optional(account), cause: Optional(cause) }
    }
}

row! {
    /// The outcome of a write: `transfer`, `put` and the like.
    Outcome {
        /// The id of the transfer or transaction.
        id: TransferId,
        verdict: Verdict,
        /// `true` if an earlier request had already decided the outcome; never `false`.
        replayed: Option<bool>,
        /// How often the request was sent.
        attempts: u32,
        /// After `rejected`: its cause.
        blame: Blame,
        /// After `id_conflict`: the outcome of the transfer that has the id.
        conflict: Optional<Conflict>,
        /// Whether the consistency level was met; present at level `all`, and whenever it was not.
        level_met: Optional<bool>,
        /// After a commit that writes keys: their new revision.
        revision: Optional<Revision>,
        /// After `del`: whether the key existed.
        deleted: Optional<bool>,
        /// After `add`: the new number.
        number: Optional<i64>,
        /// After `append`: the new length in bytes.
        length: Optional<u64>,
        /// After `swap`: the new values.
        swapped: Optional<Swapped>,
    }
}

impl Outcome {
    /// An outcome without its optional fields.
    pub fn new(id: TransferId, verdict: Verdict, replayed: bool, attempts: u32) -> Outcome {
        Outcome {
            id,
            verdict,
            replayed: replayed.then_some(true),
            attempts,
            blame: Blame::default(),
            conflict: Optional(None),
            level_met: Optional(None),
            revision: Optional(None),
            deleted: Optional(None),
            number: Optional(None),
            length: Optional(None),
            swapped: Optional(None),
        }
    }

    /// Adds the reply of a single `add`, `append` or `swap`. Other replies add nothing.
    pub fn add_reply(&mut self, reply: &model::Reply) {
        match reply {
            model::Reply::Number(number) => self.number.0 = Some(*number),
            model::Reply::Length(length) => self.length.0 = Some(*length),
            model::Reply::Swapped(before) => self.swapped.0 = Some(Swapped::after(before)),
            _ => {}
        }
    }
}

row! {
    /// The outcome of another transfer with the same id.
    Conflict {
        /// Its outcome; `unknown` if it was not found in time.
        other_outcome: &'static str,
        /// Why it was rejected.
        other_code: Option<Reason>,
    }
}

row! {
    /// The values of two keys after a swap.
    Swapped {
        /// The first key's value.
        left: ByteString,
        /// The second key's value.
        right: ByteString,
    }
}

impl Swapped {
    /// Each key has the other one's previous value.
    fn after(before: &model::SwappedValues) -> Swapped {
        Swapped { left: ByteString::value(before.right.as_ref()), right: ByteString::value(before.left.as_ref()) }
    }
}

row! {
    /// The outcome of an id under one account or key: `txn show` and `txn cancel`.
    Lookup {
        /// The id of the transfer or transaction.
        id: TransferId,
        verdict: Verdict,
        /// The cause of its rejection.
        blame: Blame,
    }
}

row! {
    /// A transfer or transaction that was found by its id alone: `txn show --id`.
    FoundTransaction {
        id: TransferId,
        /// The debited account, or a transaction's first account; none if the transaction has a name or begins with a
        /// key.
        debit: Option<AccountId>,
        /// The credited account of a transfer.
        credit: Option<AccountId>,
        /// The amount of a transfer.
        amount: Option<u128>,
        /// Its outcome, or the state of a hold.
        outcome: String,
        /// Why it was rejected.
        code: Option<Reason>,
        /// When it was decided.
        at: Date,
        /// The cause of its rejection.
        blame: Blame,
    }
}

impl FoundTransaction {
    /// The row for a record with this outcome.
    pub fn new(record: &IdRecord, verdict: &Verdict, map: &ShardMap) -> FoundTransaction {
        let first = record.txn.first;
        let begins_with_key = first.is_name_home() || map.shard_of(first).map(ShardMap::reserved) == Some(first);
        FoundTransaction {
            id: record.txn.id,
            debit: record.transfer.map(|transfer| transfer.debit).or((!begins_with_key).then_some(first)),
            credit: record.transfer.map(|transfer| transfer.credit),
            amount: record.transfer.map(|transfer| transfer.amount),
            outcome: record.state.map_or_else(|| verdict.outcome.to_owned(), |state| state.to_string()),
            code: verdict.code,
            at: record.at,
            blame: record.blame.into(),
        }
    }
}

row! {
    /// How current a read is.
    #[derive(Default)]
    Freshness {
        /// At level `any`: the maximum age of the state that was read.
        age_us: Optional<Age>,
        /// Whether the consistency level was met; present at level `all`, and whenever it was not.
        level_met: Optional<bool>,
    }
}

/// The maximum age of a read in microseconds; `None` is shown as `unknown`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Age(pub Option<u64>);

impl Field for Age {
    fn cells(&self, cells: &mut Vec<Cell>) {
        cells.push(self.0.map_or_else(|| Cell::text("unknown"), Cell::number));
    }
}
