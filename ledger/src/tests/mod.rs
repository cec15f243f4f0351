//! Tests of the ledger: its rules, known failure modes, and random histories compared with models.

mod account_moves;
mod batches;
mod bounds;
pub(crate) mod bundles;
mod capacity;
mod closing;
mod contention;
mod controls;
mod costs;
mod creations;
mod decoding;
mod erasure;
mod fences;
mod format_versions;
mod gc;
mod guards;
mod handover;
mod hazards;
mod homes;
mod key_expiry;
mod key_lists;
pub(crate) mod keys;
mod lists;
mod misleading;
mod moves;
mod names;
mod operators;
mod periods;
mod permissions;
mod phases;
mod plain;
mod random;
mod recorded;
mod records;
mod recover;
mod reports;
mod reserved;
mod restore;
mod revisions;
mod rights;
mod rows;
mod rules;
mod settings;
mod shared_scan;
mod shares;
mod statements;
mod stream;
mod tenants;
mod timeline;
mod transactions;
mod waiting;

use bytes::Bytes;
use drachma_protocol::ids::{
    AccountId, Attempt, Ballot, Epoch, GroupId, ReplicaId, ShardGeneration, Slot, TransferId, TxnId,
};
use drachma_protocol::message::command::{
    Begin, Cancel, Capacity, ClientCommand, Command, CommandKind, Decide, Entry, EntryContent, FORMAT, LeaderStart,
    Prepare, Resolve, Submission, Verdict,
};
use drachma_protocol::message::txn::VoteKind;
use drachma_protocol::model::{Action, Grant, ItemResult, NewAccount, Outcome, Reason, Transfer, TransferResult};
use drachma_protocol::placement::Participants;
use drachma_protocol::placement::layout::{AccountRange, Layout};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::{Date, LogTime, Moment, Span};
use drachma_protocol::wire::codec::{Encode, to_vec};

use crate::output::{ApplyOutput, CommandResult, TxnOutput};
use crate::{Genesis, Ledger, LedgerLimits};

pub(crate) use crate::testing::*;
