//! The users that a group has seen. The history is permanent, so its rows name a user by a small number.

use std::collections::BTreeMap;

use drachma_protocol::ids::TxnId;
use drachma_protocol::model::{Grant, UserName};
use drachma_protocol::time::{Date, Moment, Timestamp};
use drachma_protocol::wire::codec::{Decode, DecodeError, Encode, Reader, wire_newtype};

use crate::digest::DigestSum;
use crate::section::{InvalidRow, SectionRow};

/// A user's number in one group, from 1. Never reused.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct UserNumber(pub(crate) u32);
wire_newtype!(UserNumber);

impl UserNumber {
    /// No user: a connection without TLS, or the cluster's own work.
    pub(crate) const NONE: UserNumber = UserNumber(0);

    /// The user whose share its data counts towards, unless it is [`NONE`](Self::NONE).
    pub(crate) fn owner(&self) -> Option<&UserNumber> {
        (*self != UserNumber::NONE).then_some(self)
    }
}

/// The user of the command that is being applied.
#[derive(Clone, Debug)]
pub(crate) struct Author {
    pub(crate) grant: Grant,
    pub(crate) number: UserNumber,
}

/// When a change takes effect, who requested it, and in which transaction. All rows of a transaction have the same
/// moment, in every group, so that no cut separates them.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Stamp {
    /// This group's date, or that of a decision across groups.
    pub(crate) date: Date,
    pub(crate) timestamp: Timestamp,
    pub(crate) by: UserNumber,
    /// For a single transfer, its own id. An account that is created outside a transaction has the id 0.
    pub(crate) txn: TxnId,
}

impl Stamp {
    pub(crate) fn new(Moment { date, timestamp }: Moment, by: UserNumber, txn: TxnId) -> Stamp {
        Stamp { date, timestamp, by, txn }
    }

    pub(crate) fn moment(&self) -> Moment {
        Moment { date: self.date, timestamp: self.timestamp }
    }
}

impl Encode for Stamp {
    fn encode(&self, out: &mut Vec<u8>) {
        (self.moment(), self.by, self.txn).encode(out);
    }
}

impl Decode for Stamp {
    fn decode(reader: &mut Reader<'_>) -> Result<Stamp, DecodeError> {
        Decode::decode(reader).map(|(at, by, txn)| Stamp::new(at, by, txn))
    }
}

/// The users of a group, in the order of their first commands. Only names of authenticated users get here.
#[derive(Clone, Debug, Default)]
pub(crate) struct Users {
    names: Vec<UserName>,
    numbers: BTreeMap<UserName, UserNumber>,
}

impl Users {
    /// The number of a user, which is assigned now if the user is new.
    pub(crate) fn number(&mut self, user: Option<&UserName>) -> UserNumber {
        let Some(user) = user else { return UserNumber::NONE };
        if let Some(number) = self.numbers.get(user) {
            return *number;
        }
        self.names.push(user.clone());
        let number = UserNumber(u32::try_from(self.names.len()).expect("there are fewer than 2^32 users"));
        self.numbers.insert(user.clone(), number);
        number
    }

    /// The number of a user who has one.
    pub(crate) fn find(&self, user: &UserName) -> Option<UserNumber> {
        self.numbers.get(user).copied()
    }

    pub(crate) fn author(&mut self, grant: Grant) -> Author {
        Author { number: self.number(grant.user()), grant }
    }

    pub(crate) fn name(&self, UserNumber(number): UserNumber) -> Option<&UserName> {
        self.names.get((number as usize).checked_sub(1)?)
    }

    pub(crate) fn snapshot(&self) -> Vec<(UserNumber, UserName)> {
        (1..).map(UserNumber).zip(self.names.iter().cloned()).collect()
    }

    pub(crate) fn digest(&self, sum: &mut DigestSum) {
        for row in &self.snapshot() {
            row.digest(sum);
        }
    }

    pub(crate) fn load(&mut self, (number, name): (UserNumber, UserName)) -> Result<(), InvalidRow> {
        if self.numbers.contains_key(&name) || self.number(Some(&name)) != number {
            return Err("a user twice, or out of order");
        }
        Ok(())
    }
}

impl SectionRow for (UserNumber, UserName) {
    fn digest(&self, sum: &mut DigestSum) {
        sum.row(b'U', &[self]);
    }
}
