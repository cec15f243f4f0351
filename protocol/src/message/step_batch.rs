//! Step batches: many steps of two-phase commit in one command or message.
//!
//! A batch has the steps that need no values: small prepares, yes votes, commits and acknowledgements. Each step means
//! exactly what it would mean alone, so every transaction keeps its own record, vote and decision. See "Step
//! batches" in `actors/src/two_phase_commit/mod.rs`.

use bytes::Bytes;

use super::bundle::BundleGrants;
use super::command::{Begin, Command, Decide, Prepare, Resolve, Verdict};
use super::txn::{Resolved, TxnMessage, Vote, VoteKind};
use crate::ids::{Attempt, GroupId, TxnId};
use crate::model::Reply;
use crate::planted::planted;
use crate::time::Moment;
use crate::wire::codec::{Decode, DecodeError, Encode, Reader, encode_array_len, wire_struct};

/// Maximum number of steps in a [`StepBatch`] or a [`StepBatchReply`].
pub const STEPS_LIMIT: usize = 256;
/// Maximum encoded size of a batched transaction in bytes. Larger ones wait for their user's share of the log.
const BATCHED_BYTES: usize = 2048;
/// Most steps fit this many bytes.
const TYPICAL_STEP_BYTES: usize = 512;

const PREPARE: u8 = 1;
const COMMIT: u8 = 2;

/// Prepares and commits of transactions with one home, for one group.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct StepBatch {
    /// The group that coordinates them.
    pub home: GroupId,
    /// The group that logs the batch. If that is the home, the steps are `Begin` and `Decide`, otherwise `Prepare` and
    /// `Resolve`.
    pub target: GroupId,
    /// The steps one after the other, opaque until they are applied.
    pub body: Bytes,
    /// The users of the prepares, by the index of the step.
    pub by: BundleGrants,
}
wire_struct!(StepBatch { home, target, body, by });

impl StepBatch {
    /// Its steps in order. They end before one that is malformed, of another home, or beyond [`STEPS_LIMIT`].
    pub fn steps(self) -> BatchedSteps {
        BatchedSteps { batch: self, offset: 0, index: 0 }
    }
}

/// Decodes the steps of a [`StepBatch`] one by one.
#[derive(Clone, Debug, Default)]
pub struct BatchedSteps {
    batch: StepBatch,
    offset: usize,
    index: u32,
}

impl BatchedSteps {
    /// The number of bytes after the steps that were returned.
    #[inline]
    pub fn remaining(&self) -> usize {
        self.batch.body.len() - self.offset
    }

    fn decode(&self, reader: &mut Reader<'_>) -> Result<Command, DecodeError> {
        let is_home = self.batch.home == self.batch.target;
        let fields = reader.array_len()?;
        let tag = u8::decode(reader)?;
        let txn = TxnId::decode(reader)?;
        let attempt = Attempt::decode(reader)?;
        if attempt.home != self.batch.home {
            return Err(DecodeError::Expected("an attempt of the batch's home"));
        }
        Ok(match (tag, fields) {
            (PREPARE, 7) => {
                let is_ordered = bool::decode(reader)?;
                let participants = Decode::decode(reader)?;
                let action = Decode::decode(reader)?;
                let deadline = Decode::decode(reader)?;
                let by = self.batch.by.of(self.index).clone();
                if is_home {
                    Command::Begin(Begin { txn, attempt, is_ordered, participants, action, deadline, by })
                } else {
                    Command::Prepare(Prepare { txn, attempt, is_ordered, participants, action, deadline, by })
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

impl Iterator for BatchedSteps {
    type Item = Command;

    fn next(&mut self) -> Option<Command> {
        if self.offset == self.batch.body.len() || self.index as usize == STEPS_LIMIT {
            return None;
        }
        let mut reader = Reader::sharing(&self.batch.body, self.offset);
        let step = self.decode(&mut reader).ok()?;
        self.offset = self.batch.body.len() - reader.remaining();
        self.index += 1;
        Some(step)
    }
}

impl Command {
    /// The steps of a step batch; for any other command, the command itself.
    pub fn steps(&self) -> impl Iterator<Item = Command> + use<> {
        let (alone, steps) = match self {
            Command::StepBatch(batch) => (None, batch.clone().steps()),
            other => (Some(other.clone()), BatchedSteps::default()),
        };
        alone.into_iter().chain(steps)
    }

    /// The home and the target of a batch that can have this command of `group` as a step.
    #[inline]
    pub fn batched_between(&self, group: GroupId) -> Option<(GroupId, GroupId)> {
        let (attempt, fits) = match self {
            Command::Begin(Begin { attempt, action, .. }) | Command::Prepare(Prepare { attempt, action, .. }) => {
                (attempt, action.encoded_len() <= BATCHED_BYTES)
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
pub struct StepBatchBuilder {
    between: (GroupId, GroupId),
    count: u32,
    body: Vec<u8>,
    by: BundleGrants,
}

impl StepBatchBuilder {
    /// Adds a step, given its [home and target](Command::batched_between). Returns false if it needs a new batch.
    pub fn push(&mut self, between: (GroupId, GroupId), step: &Command) -> bool {
        if self.count > 0 && (self.between != between || self.count as usize == STEPS_LIMIT) {
            return false;
        }
        match step {
            Command::Begin(Begin { txn, attempt, is_ordered, participants, action, deadline, by })
            | Command::Prepare(Prepare { txn, attempt, is_ordered, participants, action, deadline, by }) => {
                let is_set = planted!(Bug::StepBatchHasOneUser => !self.by.all().is_empty(), else false);
                if !is_set && !self.by.set(self.count, by) {
                    return false;
                }
                self.encode(&[&PREPARE, txn, attempt, is_ordered, participants, action, deadline]);
            }
            Command::Decide(Decide { txn, attempt, at, .. }) | Command::Resolve(Resolve { txn, attempt, at, .. }) => {
                self.encode(&[&COMMIT, txn, attempt, at]);
            }
            _ => unreachable!("only steps of transactions are batched"),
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

    /// Empties the builder. Returns a single step as a plain command, and several as a batch.
    pub fn take(&mut self) -> Option<Command> {
        let StepBatchBuilder { between: (home, target), count, body, by } = std::mem::take(self);
        let batch = StepBatch { home, target, body: body.into(), by };
        if count > 1 { Some(Command::StepBatch(batch)) } else { batch.steps().next() }
    }
}

/// Batches the consecutive steps among the proposals of `group`, and keeps their order.
pub fn batch_steps(proposals: impl IntoIterator<Item = Command>, group: GroupId) -> Vec<Command> {
    let proposals = proposals.into_iter();
    if proposals.size_hint().1 == Some(1) {
        return proposals.collect();
    }
    let mut commands = Vec::new();
    let mut builder = StepBatchBuilder::default();
    for command in proposals {
        match command.batched_between(group) {
            Some(between) if builder.push(between, &command) => {}
            Some(between) => {
                commands.extend(builder.take());
                assert!(builder.push(between, &command), "an empty batch has room for a step");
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
pub struct StepBatchReply {
    pub group: GroupId,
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
wire_struct!(StepBatchReply { group, at, yes, resolved, waiting });

impl StepBatchReply {
    pub fn count(&self) -> usize {
        self.yes.len() + self.resolved.len() + self.waiting.len()
    }

    /// Adds a participant's message. Returns false if it must be sent separately.
    pub fn push(&mut self, message: &TxnMessage) -> bool {
        match message {
            TxnMessage::Vote(Vote { txn, attempt, vote, at, values, .. })
                if values.is_empty() && planted!(Bug::BatchedVotesAllYes => true, else *vote == VoteKind::Yes) =>
            {
                // The votes share their latest moment, so that no commit can be earlier than one of its votes.
                let is_later = planted!(Bug::BatchedVotesAtFirst => self.yes.is_empty(), else true);
                self.at = if is_later { self.at.latest(*at) } else { self.at };
                self.yes.push((*txn, *attempt));
            }
            TxnMessage::Resolved(Resolved { txn, attempt, .. }) => self.resolved.push((*txn, *attempt)),
            TxnMessage::StepBatchReply(other) if other.count() == other.waiting.len() => {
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
        let at = self.at;
        self.yes.iter().map(move |&(txn, attempt)| Vote { txn, attempt, group, vote, at, values: Vec::new() })
    }

    /// Empties the reply. Returns a single vote or acknowledgement as a plain message, and several as a batch.
    pub fn take(&mut self) -> Option<TxnMessage> {
        let reply = std::mem::take(self);
        match (reply.count(), &reply.yes[..], &reply.resolved[..]) {
            (0, ..) => None,
            (1, [_], _) => reply.votes().next().map(TxnMessage::Vote),
            (1, _, &[(txn, attempt)]) => Some(TxnMessage::Resolved(Resolved { txn, attempt, group: reply.group })),
            _ => Some(TxnMessage::StepBatchReply(reply)),
        }
    }
}

#[cfg(test)]
mod tests;
