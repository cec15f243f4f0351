//! Log entries and their commands.

use bytes::Bytes;

use crate::format::OLDEST;
use crate::ids::{AccountId, Attempt, Ballot, BundleId, Epoch, TxnId};
use crate::log::entry;
use crate::message::bundle::{Bundle, BundleDecide, BundleEnd};
use crate::message::moves::MoveCommand;
use crate::message::step_batch::StepBatch;
use crate::model::{
    EncodedAction, Grant, Member, Members, OperationReply, Outcome, PeriodFence, Rejection, Reply, TransferResult,
    TxnName, UserName,
};
use crate::placement::Participants;
use crate::placement::catalog::CatalogCommand;
use crate::time::{Date, LogTime, Moment, Span, Timestamp};
use crate::wire::codec::{Decode, DecodeError, Encode, Reader, wire_enum, wire_struct, wire_tags};
use crate::wire::frame::LIMIT_PEER;
use crate::wire::tolerant::strict_field;

pub use crate::format::FORMAT;

// The tags of `EntryContent`, for the functions that inspect an entry without decoding all of it.
const LEADER_START_TAG: u64 = 1;
const COMMANDS_TAG: u64 = 2;
const MEMBERS_TAG: u64 = 3;

/// The entry at one slot.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    /// The [format version](crate::format) of the group, after this entry.
    pub format: u8,
    /// The leader's log time. The group's time becomes the greater of this and the last applied one.
    pub time: LogTime,
    /// The date proposed by the leader. The group's date becomes the greater of this and the last applied one.
    pub date: Date,
    pub content: EntryContent,
}

impl Encode for Entry {
    fn encode(&self, out: &mut Vec<u8>) {
        entry::encode_start(self.format, self.time, self.date, out);
        self.content.encode(out);
    }
}

impl Decode for Entry {
    fn decode(reader: &mut Reader<'_>) -> Result<Entry, DecodeError> {
        let entry::EntryStart { format, time, date } = entry::decode_start(reader)?;
        Ok(Entry { format, time, date, content: EntryContent::decode(reader)? })
    }
}

impl Entry {
    /// The new members of the group, if this entry changes them. Does not decode commands.
    pub fn members(bytes: &[u8]) -> Option<Members> {
        let mut reader = Reader::new(bytes);
        match entry::decode_header(&mut reader).ok()?.tag {
            LEADER_START_TAG => LeaderStart::decode(&mut reader).ok()?.initial_members(Entry::format_version(bytes)?),
            MEMBERS_TAG => Members::decode(&mut reader).ok(),
            _ => None,
        }
    }

    /// Its format version, even if this build does not support it.
    pub fn format_version(bytes: &[u8]) -> Option<u8> {
        entry::format_version(bytes)
    }

    /// The date proposed by the leader. Does not decode commands.
    pub fn date(bytes: &[u8]) -> Option<Date> {
        entry::decode_header(&mut Reader::new(bytes)).ok().map(|header| header.date)
    }

    /// The ballot, if this is a leader's first entry. Does not decode commands.
    pub fn leader(bytes: &[u8]) -> Option<Ballot> {
        entry::leader_ballot(bytes)
    }

    /// Whether a node that supports the format versions up to `known` can apply the entry; does not check the bodies of
    /// clients' commands. Entries from peers are checked before they are accepted, because every replica must apply
    /// them once they are chosen.
    pub fn is_well_formed(bytes: &[u8], known: u8) -> bool {
        let Some(version) = Entry::format_version(bytes).filter(|version| (OLDEST..=known).contains(version)) else {
            return false;
        };
        let mut reader = Reader::new(bytes);
        Entry::check(&mut reader, version).and_then(|()| reader.finish()).is_ok()
    }

    fn check(reader: &mut Reader<'_>, version: u8) -> Result<(), DecodeError> {
        match entry::decode_header(reader)?.tag {
            LEADER_START_TAG => {
                LeaderStart::decode(reader)?.initial_members(version).map_or(Ok(()), |members| members.check())
            }
            // The entry that finalizes an upgrade has the new version itself, so only nodes that support it accept it.
            MEMBERS_TAG => match Members::decode(reader)? {
                members if members.format_version == version => members.check(),
                _ => Err(DecodeError::Expected("members at the format version of their entry")),
            },
            // Decode one at a time: an entry is large, a single command usually is not.
            COMMANDS_TAG => (0..reader.array_len()?).try_for_each(|_| Command::decode(reader).map(drop)),
            tag => Err(DecodeError::Tag(tag)),
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum EntryContent {
    /// The first entry of a leader.
    LeaderStart(LeaderStart),
    Commands(Vec<Command>),
    /// The group's members and format version from here on. Nothing else is proposed until it is chosen, so that the
    /// old and the new members cannot decide independently.
    Members(Members),
}
wire_enum!(EntryContent { 1 => LeaderStart, 2 => Commands, 3 => Members });

/// A leader's first entry. Records of lower ballots have no effect after it.
#[derive(Clone, Debug, PartialEq)]
pub struct LeaderStart {
    pub ballot: Ballot,
    /// The members of the group; only in the group's first entry.
    pub members: Option<Vec<Member>>,
    /// Memory limits of the group under this leader.
    pub capacity: Capacity,
}
wire_struct!(LeaderStart { ballot, members, capacity });

impl LeaderStart {
    /// The members in a group's first entry. The group starts with the format version of that entry.
    pub fn initial_members(self, version: u8) -> Option<Members> {
        self.members.map(|voters| Members { format_version: version, ..Members::initial(voters) })
    }
}

/// Limits for data that a group keeps in memory. Each leader's first entry contains them, from the
/// configuration of its node, so that all replicas apply the same limits and an operator can raise them.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Capacity {
    /// Accounts, including those created when the cluster was formatted.
    pub accounts: u64,
    /// Bytes of all keys and values.
    pub key_bytes: u64,
    /// Bytes of the recent changes of keys. Beyond it the oldest are dropped; nothing is refused.
    pub key_change_bytes: u64,
    /// Open holds; one between two groups counts half in each. As a limit, 0 is none.
    pub holds: u64,
    /// The age at which changes of keys and stored replies are dropped. 0 for none, and in sizes.
    pub key_change_seconds: u64,
}
wire_struct!(Capacity { accounts, key_bytes, key_change_bytes; holds, key_change_seconds });

impl Capacity {
    /// No data at all.
    pub const ZERO: Capacity =
        Capacity { accounts: 0, key_bytes: 0, key_change_bytes: 0, holds: 0, key_change_seconds: 0 };

    /// `key_change_seconds`, if it is set.
    #[inline]
    pub fn retention(self) -> Option<Span> {
        (self.key_change_seconds > 0).then(|| Span(self.key_change_seconds.saturating_mul(1_000_000)))
    }

    /// An estimate of the bytes that this many accounts and keys take in a snapshot or in the log.
    pub fn disk_bytes(self) -> u64 {
        self.accounts.saturating_mul(64).saturating_add(self.key_bytes).saturating_add(self.key_change_bytes)
    }
}
strict_field!(Capacity);
impl Default for Capacity {
    /// About 1.5 GB for accounts, 1 GiB for keys, 64 MiB for their changes, and no limit of holds.
    fn default() -> Capacity {
        Capacity { accounts: 10_000_000, key_bytes: 1 << 30, key_change_bytes: 64 << 20, ..Capacity::ZERO }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    /// A client's command, as received.
    Client(Submission),
    /// Coordinator: begins a transaction, and prepares this group's part of it.
    Begin(Begin),
    /// Participant: prepares this group's part of a transaction.
    Prepare(Prepare),
    /// Coordinator: decides a transaction.
    Decide(Decide),
    /// Participant: carries out the decision.
    Resolve(Resolve),
    /// Coordinator: deletes records that all participants have acknowledged.
    Forget(Forget),
    /// Reads an account that had transactions in doubt, as soon as it has none.
    Read(ReadCommand),
    /// Gives an id its final outcome: if it has none, blocks it permanently.
    Cancel(Cancel),
    /// Participant: reserves this group's sides of a bundle.
    Bundle(Bundle),
    /// Coordinator: decides the items of a bundle, and posts this group's sides.
    BundleDecide(BundleDecide),
    /// Participant: posts or releases its sides of a bundle.
    BundleEnd(BundleEnd),
    /// Source or target: a step of a shard's move.
    Move(MoveCommand),
    /// Placer: changes the catalog. The number identifies the command at the leader.
    Catalog(Box<(u64, CatalogCommand)>),
    /// Makes all later timestamps greater than this one, so that the watermark of an idle group reaches a reader's cut.
    Advance(Timestamp),
    /// Any group of a transaction: many `Begin` and `Decide`, or many `Prepare` and `Resolve` commands.
    StepBatch(StepBatch),
    /// Raises the group's fence for a ledger, unless the date is still to come.
    Fence(PeriodFence),
}
wire_enum!(Command {
    1 => Client, 2 => Begin, 3 => Prepare, 4 => Decide, 5 => Resolve, 6 => Forget, 7 => Read, 8 => Cancel, 9 => Bundle,
    10 => BundleEnd, 11 => Move, 12 => Advance, 13 => StepBatch, 14 => BundleDecide, 15 => Fence, 20 => Catalog,
});

/// Maximum encoded size of a command in bytes. The rest of a peer's frame is for the entry and the message around it.
pub const COMMAND_LIMIT: usize = LIMIT_PEER - 4096;

impl Command {
    /// A client's command from this user.
    pub fn client(command: ClientCommand, by: Grant) -> Command {
        Command::Client(Submission { command, by })
    }

    /// The users who asked for it: several only for a bundle or a step batch, and none for the cluster's own work.
    pub fn grants(&self) -> &[Grant] {
        match self {
            Command::Client(Submission { by, .. })
            | Command::Begin(Begin { by, .. })
            | Command::Prepare(Prepare { by, .. })
            | Command::Cancel(Cancel { by, .. }) => std::slice::from_ref(by),
            Command::Bundle(Bundle { by, .. })
            | Command::BundleDecide(BundleDecide { by, .. })
            | Command::StepBatch(StepBatch { by, .. }) => by.all(),
            Command::Decide(_)
            | Command::Resolve(_)
            | Command::Forget(_)
            | Command::Read(_)
            | Command::BundleEnd(_)
            | Command::Move(_)
            | Command::Catalog(_)
            | Command::Fence(_)
            | Command::Advance(_) => &[],
        }
    }

    /// The transaction across groups of which it is a step.
    pub fn transaction(&self) -> Option<TxnId> {
        match self {
            Command::Begin(Begin { txn, .. })
            | Command::Prepare(Prepare { txn, .. })
            | Command::Decide(Decide { txn, .. })
            | Command::Resolve(Resolve { txn, .. }) => Some(*txn),
            _ => None,
        }
    }

    /// The user who asked for one of its transfers or transactions, by its index.
    pub fn user(&self, index: u32) -> Option<&UserName> {
        match self {
            Command::Bundle(Bundle { by, .. })
            | Command::BundleDecide(BundleDecide { by, .. })
            | Command::StepBatch(StepBatch { by, .. }) => by.of(index).user(),
            _ => self.grants().first()?.user(),
        }
    }
}

/// The type of a client's command, and of its body.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum CommandKind {
    /// A batch of transfers within the group; the body is an array of them.
    Transfers,
    /// A batch of transfers with debit accounts in the coordinator's group and credit accounts in others. The
    /// coordinator splits it up, so it is never logged as such.
    TransfersAcross,
    /// Creates accounts; the body is an array of them. It needs no id, because an account is never deleted and keeps
    /// what it was created with: a repeated command changes nothing, and reports that the account exists.
    CreateAccounts,
    /// One transaction whose accounts and keys are all in one group.
    Transaction,
    /// One transaction across groups, sent to its coordinator. Never logged as such.
    TransactionAcross,
    /// As [`CommandKind::Transfers`], but with a response at once: a transfer that has to wait is `Waiting` there, and
    /// its result follows in a separate response.
    TransfersAtOnce,
    /// Independent transactions, each as in [`CommandKind::Transaction`], with a response at once as for
    /// [`CommandKind::TransfersAtOnce`]. The body is an array of them.
    TransactionsAtOnce,
    /// As [`CommandKind::TransfersAcross`], but the response only waits for the transfers that are bundled: one that
    /// needs a transaction of its own is `Waiting` there, and its result follows in a separate response.
    TransfersAcrossAtOnce,
    /// Independent [small](crate::model::Transaction::is_small) transactions, each as in
    /// [`CommandKind::TransactionAcross`]. The body is an array of them. One that has to wait is `Waiting` in the
    /// response, and its result follows separately.
    TransactionsAcrossAtOnce,
}
wire_tags!(CommandKind {
    2 => Transfers, 3 => TransfersAcross, 4 => CreateAccounts, 5 => Transaction, 6 => TransactionAcross,
    7 => TransfersAtOnce, 8 => TransactionsAtOnce, 9 => TransfersAcrossAtOnce, 10 => TransactionsAcrossAtOnce,
});

impl CommandKind {
    /// Whether it is for the coordinator; the leader handles all others.
    pub fn is_coordinated(self) -> bool {
        use CommandKind::{TransactionAcross, TransactionsAcrossAtOnce, TransfersAcross, TransfersAcrossAtOnce};
        matches!(self, TransfersAcross | TransfersAcrossAtOnce | TransactionAcross | TransactionsAcrossAtOnce)
    }

    /// Whether the response has the results that exist at once, and the others follow one by one.
    pub fn is_answered_at_once(self) -> bool {
        use CommandKind::{TransactionsAcrossAtOnce, TransactionsAtOnce, TransfersAcrossAtOnce, TransfersAtOnce};
        matches!(self, TransfersAtOnce | TransactionsAtOnce | TransfersAcrossAtOnce | TransactionsAcrossAtOnce)
    }
}

/// A client's command: the envelope, which the leader reads, and the body, which is decoded when the command is
/// applied.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ClientCommand {
    /// The type of the body.
    pub kind: CommandKind,
    /// The client's remaining time.
    pub deadline: Span,
    /// The version of the shard map used for routing.
    pub epoch: Epoch,
    /// The number of operations in the body.
    pub count: u32,
    /// The encoded body, opaque until it is applied.
    pub body: Bytes,
}
wire_struct!(ClientCommand { kind, deadline, epoch, count, body });

/// A client's command in the log. The grant comes from the node that admitted it, never from the client.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Submission {
    /// The command, as received.
    pub command: ClientCommand,
    /// The user, and its rights.
    pub by: Grant,
}
wire_struct!(Submission { command, by });

/// Begins a transaction. Has no effect after the attempt was aborted, or after the first entry of a newer leader.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Begin {
    pub txn: TxnId,
    pub attempt: Attempt,
    /// Whether the attempt asks its groups one after the other, in ascending order, and so may wait in each.
    pub is_ordered: bool,
    /// All participating groups, the coordinator's first.
    pub participants: Participants,
    pub action: EncodedAction,
    /// The client's remaining time.
    pub deadline: Span,
    /// The user, and its rights.
    pub by: Grant,
}
wire_struct!(Begin { txn, attempt, is_ordered, participants, action, deadline, by });

/// Prepares a transaction. Applying it yields the group's vote.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Prepare {
    pub txn: TxnId,
    pub attempt: Attempt,
    /// As in [`Begin`]. Otherwise the prepare may only wait in the highest group with accounts or keys.
    pub is_ordered: bool,
    /// All participating groups, the coordinator's first.
    pub participants: Participants,
    /// The operations. Each participant applies those on its own data.
    pub action: EncodedAction,
    /// The time until the coordinator stops waiting for votes.
    pub deadline: Span,
    /// The user, and its rights.
    pub by: Grant,
}
wire_struct!(Prepare { txn, attempt, is_ordered, participants, action, deadline, by });

/// The decision on an attempt.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Verdict {
    /// Every participant applies the transaction.
    Commit,
    /// Every participant releases what it holds; the id has no outcome and can be retried.
    Abort,
    /// Every participant releases what it holds, and records the rejection as the id's outcome.
    Reject(Rejection),
}

impl Verdict {
    /// The rejection, if it is one.
    pub fn rejection(self) -> Option<Rejection> {
        if let Verdict::Reject(rejection) = self { Some(rejection) } else { None }
    }

    /// The outcome for the client; `None` for an abort.
    pub fn outcome(self) -> Option<Outcome> {
        match self {
            Verdict::Commit => Some(Outcome::Committed),
            Verdict::Abort => None,
            Verdict::Reject(rejection) => Some(Outcome::Rejected(rejection.reason)),
        }
    }

    /// Whether it gives the id an outcome. A conflict concerns one content only, so the id stays free, as after an
    /// abort.
    pub fn is_final(self) -> bool {
        self.outcome().is_some_and(|outcome| TransferResult::Done(outcome).is_outcome())
    }
}

/// The decision on an attempt. Only the first one applied counts.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Decide {
    pub txn: TxnId,
    pub attempt: Attempt,
    pub verdict: Verdict,
    /// The latest date and the greatest timestamp in the votes. Those of the decision are not below them.
    pub at: Moment,
    /// For a commit: the reply to each operation, in order. Empty for a single transfer, and may be empty if all are
    /// `Done`.
    pub replies: Vec<Reply>,
}
wire_struct!(Decide { txn, attempt, verdict, at, replies });

/// Carries out the decision at a participant.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Resolve {
    pub txn: TxnId,
    pub attempt: Attempt,
    pub verdict: Verdict,
    /// For a commit or a rejection: its date and timestamp, which are the same in all groups.
    pub at: Moment,
    /// For a commit: the previous values of its swaps' keys that other groups write.
    pub values: Vec<OperationReply>,
}
wire_struct!(Resolve { txn, attempt, verdict, at, values });

/// Deletes records of the coordinator that are no longer needed.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Forget {
    /// Transactions that all their participants have acknowledged.
    pub ended: Vec<(TxnId, Attempt)>,
    /// The ends of bundles that their targets have acknowledged.
    pub bundles: Vec<BundleId>,
}
wire_struct!(Forget { ended, bundles });

/// Reads an account once nothing there is in doubt. All waiting reads of an account share one such command.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ReadCommand {
    pub account: AccountId,
    /// Maximum waiting time.
    pub deadline: Span,
}
wire_struct!(ReadCommand { account, deadline });

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Cancel {
    /// The id, and the account under which it is unique.
    pub txn: TxnId,
    /// The user, and its rights.
    pub by: Grant,
    /// The name, if `txn` is the identity of one.
    pub name: Option<TxnName>,
}
wire_struct!(Cancel { txn, by; name });

mod verdict {
    use super::Verdict;
    use crate::model::Rejection;
    use crate::wire::codec::{Decode, DecodeError, Encode, Reader};

    // 0 is a commit, 64 an abort, anything else a rejection.
    impl Encode for Verdict {
        fn encode(&self, out: &mut Vec<u8>) {
            match self {
                Verdict::Commit => 0u8.encode(out),
                Verdict::Abort => 64u8.encode(out),
                Verdict::Reject(rejection) => rejection.encode(out),
            }
        }
    }

    impl Decode for Verdict {
        fn decode(reader: &mut Reader<'_>) -> Result<Verdict, DecodeError> {
            match Rejection::decode_or_tag(reader)? {
                Ok(rejection) => Ok(Verdict::Reject(rejection)),
                Err(0) => Ok(Verdict::Commit),
                Err(64) => Ok(Verdict::Abort),
                Err(tag) => Err(DecodeError::Tag(tag)),
            }
        }
    }
}
