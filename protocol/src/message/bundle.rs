//! Bundles of transactions: many steps of two-phase commit in one command or message.
//!
//! A bundle has the steps that need no values: small prepares, yes votes, commits and acknowledgements. Each step means
//! exactly what it would mean alone, so every transaction keeps its own record, vote and decision. See "Bundles of
//! transactions" in `actors/src/two_phase_commit/mod.rs`.

use bytes::Bytes;

use super::command::{Begin, BundleGrants, Command, Decide, Prepare, Resolve, Verdict};
use super::txn::{Resolved, TxnMessage, Vote, VoteKind};
use crate::ids::{Age, Attempt, GroupId, TxnId};
use crate::model::Reply;
use crate::planted::planted;
use crate::time::Moment;
use crate::wire::codec::{Decode, DecodeError, Encode, Reader, encode_array_len, wire_struct};

/// Maximum number of steps in a [`TxnBundle`] or a [`TxnBundleReply`].
pub const STEPS_LIMIT: usize = 256;
/// Maximum encoded size of a bundled transaction in bytes. Larger ones wait for their user's share of the log.
const BUNDLED_BYTES: usize = 2048;
/// Most steps fit this many bytes.
const TYPICAL_STEP_BYTES: usize = 512;

const PREPARE: u8 = 1;
const COMMIT: u8 = 2;

/// Prepares and commits of transactions with one home, for one group.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct TxnBundle {
    /// The group that coordinates them.
    pub home: GroupId,
    /// The group that logs the bundle. If that is the home, the steps are `Begin` and `Decide`, otherwise `Prepare` and
    /// `Resolve`.
    pub target: GroupId,
    /// The steps one after the other, opaque until they are applied.
    pub body: Bytes,
    /// The users of the prepares, by the index of the step.
    pub by: BundleGrants,
}
wire_struct!(TxnBundle { home, target, body, by });

impl TxnBundle {
    /// Its steps in order. They end before one that is malformed, of another home, or beyond [`STEPS_LIMIT`].
    pub fn steps(self) -> BundleSteps {
        BundleSteps { bundle: self, offset: 0, index: 0 }
    }
}

/// Decodes the steps of a [`TxnBundle`] one by one.
#[derive(Clone, Debug, Default)]
pub struct BundleSteps {
    bundle: TxnBundle,
    offset: usize,
    index: u32,
}

impl BundleSteps {
    /// The number of bytes after the steps that were returned.
    #[inline]
    pub fn remaining(&self) -> usize {
        self.bundle.body.len() - self.offset
    }

    fn decode(&self, reader: &mut Reader<'_>) -> Result<Command, DecodeError> {
        let is_home = self.bundle.home == self.bundle.target;
        let fields = reader.array_len()?;
        let tag = u8::decode(reader)?;
        let txn = TxnId::decode(reader)?;
        let attempt = Attempt::decode(reader)?;
        if attempt.home != self.bundle.home {
            return Err(DecodeError::Expected("an attempt of the bundle's home"));
        }
        Ok(match (tag, fields) {
            (PREPARE, 7) => {
                let age = Age { counter: u64::decode(reader)?, id: txn.id };
                let participants = Decode::decode(reader)?;
                let action = Decode::decode(reader)?;
                let deadline = Decode::decode(reader)?;
                let by = self.bundle.by.of(self.index).clone();
                if is_home {
                    Command::Begin(Begin { txn, attempt, age, participants, action, deadline, by })
                } else {
                    Command::Prepare(Prepare { txn, attempt, age, participants, action, deadline, by })
                }
            }
            (COMMIT, 4) => {
                let verdict = Verdict::Commit;
                let at = Moment::decode(reader)?;
                if is_home {
                    Command::Decide(Decide { txn, attempt, verdict, at, replies: Vec::new() })
                } else {
                    Command::Resolve(Resolve { txn, attempt, verdict, at, values: Vec::new() })
                }
            }
            _ => return Err(DecodeError::Tag(tag.into())),
        })
    }
}

impl Iterator for BundleSteps {
    type Item = Command;

    fn next(&mut self) -> Option<Command> {
        if self.offset == self.bundle.body.len() || self.index as usize == STEPS_LIMIT {
            return None;
        }
        let mut reader = Reader::sharing(&self.bundle.body, self.offset);
        let step = self.decode(&mut reader).ok()?;
        self.offset = self.bundle.body.len() - reader.remaining();
        self.index += 1;
        Some(step)
    }
}

impl Command {
    /// The steps of a bundle of transactions; for any other command, the command itself.
    pub fn steps(&self) -> impl Iterator<Item = Command> + use<> {
        let (alone, steps) = match self {
            Command::TxnBundle(bundle) => (None, bundle.clone().steps()),
            other => (Some(other.clone()), BundleSteps::default()),
        };
        alone.into_iter().chain(steps)
    }

    /// The home and the target of a bundle that can have this command of `group` as a step.
    #[inline]
    pub fn bundled_between(&self, group: GroupId) -> Option<(GroupId, GroupId)> {
        let (attempt, fits) = match self {
            Command::Begin(Begin { txn, attempt, age, action, .. })
            | Command::Prepare(Prepare { txn, attempt, age, action, .. }) => {
                (attempt, age.id == txn.id && action.encoded_len() <= BUNDLED_BYTES)
            }
            Command::Decide(Decide { attempt, verdict: Verdict::Commit, replies, .. }) => {
                (attempt, replies.iter().all(|reply| matches!(reply, Reply::Done(_))))
            }
            Command::Resolve(Resolve { attempt, verdict: Verdict::Commit, values, .. }) => (attempt, values.is_empty()),
            _ => return None,
        };
        let is_of_home = matches!(self, Command::Begin(_) | Command::Decide(_));
        (fits && is_of_home == (attempt.home == group)).then_some((attempt.home, group))
    }
}

#[derive(Clone, Debug, Default)]
pub struct TxnBundleBuilder {
    between: (GroupId, GroupId),
    count: u32,
    body: Vec<u8>,
    by: BundleGrants,
}

impl TxnBundleBuilder {
    /// Adds a step, given its [home and target](Command::bundled_between). Returns false if it needs a new bundle.
    pub fn push(&mut self, between: (GroupId, GroupId), step: &Command) -> bool {
        if self.count > 0 && (self.between != between || self.count as usize == STEPS_LIMIT) {
            return false;
        }
        match step {
            Command::Begin(Begin { txn, attempt, age, participants, action, deadline, by })
            | Command::Prepare(Prepare { txn, attempt, age, participants, action, deadline, by }) => {
                let is_set = planted!(Bug::TxnBundleHasOneUser => !self.by.all().is_empty(), else false);
                if !is_set && !self.by.set(self.count, by) {
                    return false;
                }
                self.encode(&[&PREPARE, txn, attempt, &age.counter, participants, action, deadline]);
            }
            Command::Decide(Decide { txn, attempt, at, .. }) | Command::Resolve(Resolve { txn, attempt, at, .. }) => {
                self.encode(&[&COMMIT, txn, attempt, at]);
            }
            _ => unreachable!("only steps of transactions are bundled"),
        }
        self.between = between;
        self.count += 1;
        true
    }

    fn encode(&mut self, fields: &[&dyn Encode]) {
        if self.body.capacity() - self.body.len() < TYPICAL_STEP_BYTES {
            self.body.reserve(TYPICAL_STEP_BYTES + 3 * self.body.len());
        }
        encode_array_len(&mut self.body, fields.len());
        for field in fields {
            field.encode(&mut self.body);
        }
    }

    /// Empties the builder. Returns a single step as a plain command, and several as a bundle.
    pub fn take(&mut self) -> Option<Command> {
        let TxnBundleBuilder { between: (home, target), count, body, by } = std::mem::take(self);
        let bundle = TxnBundle { home, target, body: body.into(), by };
        if count > 1 { Some(Command::TxnBundle(bundle)) } else { bundle.steps().next() }
    }
}

/// Bundles the consecutive steps among the proposals of `group`, and keeps their order.
pub fn bundle_commands(proposals: impl IntoIterator<Item = Command>, group: GroupId) -> Vec<Command> {
    let proposals = proposals.into_iter();
    if proposals.size_hint().1 == Some(1) {
        return proposals.collect();
    }
    let mut commands = Vec::new();
    let mut builder = TxnBundleBuilder::default();
    for command in proposals {
        match command.bundled_between(group) {
            Some(between) if builder.push(between, &command) => {}
            Some(between) => {
                commands.extend(builder.take());
                assert!(builder.push(between, &command), "an empty bundle has room for a step");
            }
            None => commands.extend(builder.take().into_iter().chain([command])),
        }
    }
    commands.extend(builder.take());
    commands
}

/// A participant's yes votes and acknowledgements for many attempts of one home, from applied state. All other votes
/// are sent separately.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct TxnBundleReply {
    pub group: GroupId,
    pub counter: u64,
    /// The latest date and the greatest timestamp of the votes. No decision on any of them is below these.
    pub at: Moment,
    /// The attempts on which it votes yes, without values.
    pub yes: Vec<(TxnId, Attempt)>,
    /// The attempts whose decisions are applied.
    pub resolved: Vec<(TxnId, Attempt)>,
    /// The attempts that wait for an account or a lock. Only a hint, so that other transactions of their requests need
    /// not wait.
    pub waiting: Vec<(TxnId, Attempt)>,
}
wire_struct!(TxnBundleReply { group, counter, at, yes, resolved, waiting });

impl TxnBundleReply {
    pub fn count(&self) -> usize {
        self.yes.len() + self.resolved.len() + self.waiting.len()
    }

    /// Adds a participant's message. Returns false if it must be sent separately.
    pub fn push(&mut self, message: &TxnMessage) -> bool {
        match message {
            TxnMessage::Vote(Vote { txn, attempt, vote, counter, at, values, .. })
                if values.is_empty() && planted!(Bug::BundledVotesAllYes => true, else *vote == VoteKind::Yes) =>
            {
                // The votes share their latest moment, so that no commit can be earlier than one of its votes.
                let is_later = planted!(Bug::BundledVotesAtFirst => self.yes.is_empty(), else true);
                self.counter = self.counter.max(*counter);
                self.at = if is_later { self.at.latest(*at) } else { self.at };
                self.yes.push((*txn, *attempt));
            }
            TxnMessage::Resolved(Resolved { txn, attempt, .. }) => self.resolved.push((*txn, *attempt)),
            TxnMessage::TxnBundleReply(other) if other.count() == other.waiting.len() => {
                self.waiting.extend(&other.waiting)
            }
            _ => return false,
        }
        self.group = message.sender_group();
        true
    }

    pub fn votes(&self) -> impl Iterator<Item = Vote> {
        let group = self.group;
        let vote = VoteKind::Yes;
        let counter = self.counter;
        let at = self.at;
        self.yes.iter().map(move |&(txn, attempt)| Vote { txn, attempt, group, vote, counter, at, values: Vec::new() })
    }

    /// Empties the reply. Returns a single vote or acknowledgement as a plain message, and several as a bundle.
    pub fn take(&mut self) -> Option<TxnMessage> {
        let reply = std::mem::take(self);
        match (reply.count(), &reply.yes[..], &reply.resolved[..]) {
            (0, ..) => None,
            (1, [_], _) => reply.votes().next().map(TxnMessage::Vote),
            (1, _, &[(txn, attempt)]) => Some(TxnMessage::Resolved(Resolved { txn, attempt, group: reply.group })),
            _ => Some(TxnMessage::TxnBundleReply(reply)),
        }
    }
}

#[cfg(test)]
mod tests;
