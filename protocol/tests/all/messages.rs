//! Compares the written definitions of messages with the code, so that no tag or field changes by accident.
//!
//! `docs/reference/wire-protocol.md` defines what a client needs for payments, and `protocol/tests/layouts.txt` has the
//! other definitions in the same notation.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{Attempt, Ballot, BundleId, MoveId, TxnId};
use drachma_protocol::log::claim::{Claim, ClaimSource, Claims, Dismissal};
use drachma_protocol::log::lineage::{Leadership, Lineage, LogMark, LogStart};
use drachma_protocol::log::proof::MarkProof;
use drachma_protocol::log::record::RememberedAck;
use drachma_protocol::message::access::{
    AccessCall, AccessPage, AccessRefusal, CertificateReport, CertificateUse, DenyCall, SetAccessCall,
};
use drachma_protocol::message::activity::{ActivityCall, ActivityInterval, ActivityPage};
use drachma_protocol::message::address::Address;
use drachma_protocol::message::bundle::{
    Bundle, BundleCommit, BundleDecide, BundleEnd, BundleEnded, BundleGrants, BundleRefusal, BundleVote,
};
use drachma_protocol::message::changes::{
    ChangesAnswer, ChangesCall, KeysRequest, ListedRecord, RecordsPage, RecordsRequest, ReplicaWatermark, RowsPage,
    RowsRequest, ShardKeys, StreamOrigin,
};
use drachma_protocol::message::client::{
    Call, CancelCall, CreatedDone, GroupNodes, LeaderCall, LeaderDone, MapCall, MapDone, NodeAddress, OutcomeDone,
    PingCall, PingDone, QueryCall, QueryDone, ReadCall, ReadDone, RefusalReason, Refused, Request, Response,
    TransactionDone, TransactionItem, TransactionsDone, TransfersDone, VersionedReply,
};
use drachma_protocol::message::command::{
    Begin, Cancel, Capacity, ClientCommand, Command, CommandKind, Decide, Entry, EntryContent, Forget, LeaderStart,
    Prepare, ReadCommand, Resolve, Submission, Verdict,
};
use drachma_protocol::message::cut::{
    CheckRequest, CodeTotals, CompletenessRequest, CutAnswer, CutCall, CutRequest, GroupPosition, KeysCheck,
    StateCheck, TrialBalance, TrialBalanceRequest,
};
use drachma_protocol::message::damage::{DamageStatus, Hole};
use drachma_protocol::message::erasure::{ErasureStatus, RetentionStatus};
use drachma_protocol::message::faults::{Failpoint, FailpointStep, FaultsCall, FaultsDone, LinkFaults};
use drachma_protocol::message::health::{Impact, Problem, ProblemsPage};
use drachma_protocol::message::hello::{Caller, ConnectionRefusal, Goodbye, Hello, Welcome};
use drachma_protocol::message::level::{
    Level, PositionCall, PositionDone, ReplicaReadCall, ReplicaReadDone, WriteCall, WriteDone, WriteResult,
};
use drachma_protocol::message::load::{
    BalanceAdvice, DeadNode, DiskUse, GroupLoad, GroupLoadStatus, GroupReport, Measurement, NodeReport,
    PlacementStatus, ShardSize, ZoneRisk,
};
use drachma_protocol::message::members::{
    ClaimsCall, CloseDone, CloseResult, ClusterCall, ClusterDone, ClusterPage, CopyProgress, FinalizeUpgradeCall,
    FinalizeUpgradeDone, FinalizeUpgradeResult, FollowerStatus, MembersCall, MembersDone, MembersResult,
};
use drachma_protocol::message::memory::{HoldsStatus, LedgersStatus, MemoryStatus, Pressure};
use drachma_protocol::message::moves::{
    AccountMove, AccountOrder, AccountSkipReason, CancelReason, CopyProgress as MoveProgress, CopyState, Destination,
    Handover, HistoryCursor, HostRefusal, MoveAction, MoveCommand, MoveEnd, MoveMessage, MoveOffer, MoveOrder,
    MovePiece, MoveSeal, OrderResult, ShardSummary, StreamId,
};
use drachma_protocol::message::operator::{
    AccountLocation, AccountMoveStatus, AccountOrderCall, AccountOrderPage, AccountOrderStatus, AccountsCall,
    AccountsPage, ActorStatus, BootstrapInfo, ClockStatus, ClocksStatus, Contended, Counter, HistoryStatus,
    InDoubtPage, InDoubtRow, KeysCall, KeysPage, KindPerformance, LatencyStatus, LeaderHandoverCall,
    LeaderHandoverDone, LeaderHandoverResult, LeaderPhase, LeaderStatus, LedgerTotals, LinkStatus, LocateAccountsCall,
    LocateAccountsPage, LogPage, MoveAccountsCall, MoveCall, MoveDone, MovePhase, MoveStatus, MovedAccountsCall,
    MovedAccountsPage, MovesPage, NoArguments, NodeStatus, OperatorAnswer, OperatorCall, OutcomesCall, OutcomesPage,
    PageCall, Performance, PostedDigest, PostedPage, ReplaceDiskCall, ReplaceDiskDone, ReplaceDiskResult,
    ReplicaStatus, RunningClosing, ShardStatus, ShardsPage, StuckClosing, Totals,
};
use drachma_protocol::message::paxos::{
    Accept, Accepted, Acknowledged, ChosenEntries, ClaimsUpdate, Commit, FetchChosen, FetchFile, FetchRows,
    FetchSnapshot, FilePiece, FlowSignal, Heartbeat, HeartbeatAck, HistoryRows, Missing, PeerRoundTrip, PreVoteReply,
    PreVoteRequest, Prepare as PaxosPrepare, Promise, ReadIndex, ReadIndexReply, Refused as PaxosRefused,
    RollbackEvidence, RoundTripProbe, RoundTripReply, SnapshotPiece, Standing, StartElection, StateDigest, Synchronise,
};
use drachma_protocol::message::placer::{
    CatalogCall, CatalogDone, EventCall, EventPage, EventSummary, EventsCall, EventsPage, InternalAnswer,
    PlacementCall, PlacementPage, StepWait,
};
use drachma_protocol::message::report::{
    BeyondPass, LinesPage, PageLine, PostingsPass, ReportAnswer, ReportCall, ReportPageRequest, ReportPass, SortedPage,
    SortedPass,
};
use drachma_protocol::message::step_batch::{StepBatch, StepBatchReply};
use drachma_protocol::message::token::{GroupSlot, TokenBody};
use drachma_protocol::message::txn::{
    Inquire, LogPosition, MovedAccountsRequest, Ping, Probe, ProbeReply, Redirect, Relay, Reminder, Resolved, Vote,
    VoteKind,
};
use drachma_protocol::message::{PaxosMessage, TxnMessage};
use drachma_protocol::model::{
    Account, AccountControls, Action, Add, AppliedUpdate, BATCH_LIMIT, Balance, BalanceCondition, BalancesAt,
    CaptureHold, Condition, CreateResult, Expire, Freeze, IdRecord, ItemResult, KEY_LIMIT, KeyCondition, KeyList,
    KeyPage, LedgerSetting, List, ListFilter, ListOf, ListPage, ListedRows, Member, MemberChange, Members, NewAccount,
    OPERATIONS_LIMIT, Operation, PendingState, PendingTransfer, PlaceHold, PostedTransfer, Put, REPLIES_LIMIT, Reason,
    RecordFilter, ReleaseHold, Reply, RevisionCondition, SMALL_TRANSACTIONS_LIMIT, Scan, ScanRows, Sides, Swap,
    SwappedValues, Transaction, Transfer, Update, UpdateRecord, VALUE_LIMIT,
};
use drachma_protocol::model::{
    AccountClosure, Change, ChangeContent, ChangeFilter, Checksums, OutcomeChange, Posting, PostingKind, Transition,
};
use drachma_protocol::model::{AccountSelector, PeriodFence, Total, Turnover};
use drachma_protocol::model::{
    Decision, HeldCondition, Label, LedgerDefinition, Naming, Record, RecordReply, RefundProof, RefundedLeg,
    RejectionCause, StatementEntry,
};
use drachma_protocol::model::{EncodedAction, MemberRole, OperationReply};
use drachma_protocol::placement::access::{AccessList, AccessVersion};
use drachma_protocol::placement::account_locations::{Location, MovedAccountList};
use drachma_protocol::placement::catalog::{CatalogCommand, CatalogOrder, CatalogResult, EventAdvance, NodeMarker};
use drachma_protocol::placement::cluster::{
    ClusterMap, ClusterOrder, ClusterResult, GroupFact, GroupKind, GroupStage, NodeFact,
};
use drachma_protocol::placement::configuration::Configuration;
use drachma_protocol::placement::event::{
    AccountsGoal, ClusterEvent, ClusterEventKind, EventAuthor, EventRequest, EventState, EventStep, Goal, MembersGoal,
    MoveGoal, MovePace, MoveStats, OrderKind, SkipCause, StepOrder, StepSkip, StepStage,
};
use drachma_protocol::placement::layout::{AccountRange, HashLayout, Layout, SHARDS_LIMIT};
use drachma_protocol::placement::map::{MovedAccountTally, Ownership, ShardMap};
use drachma_protocol::placement::policy::{Policy, Setting};
use drachma_protocol::placement::zones::LeaderZones;
use drachma_protocol::time::DateBasis;
use drachma_protocol::wire::codec::{Decode, Nothing, from_slice, to_vec};
use drachma_protocol::wire::frame::{FrameKind, LIMIT_CLIENT, LIMIT_HELLO, LIMIT_PEER};
use serde::de::{self, DeserializeOwned, Deserializer, Visitor};
use serde::forward_to_deserialize_any;

pub(crate) fn page() -> String {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/wire-protocol.md");
    std::fs::read_to_string(path).unwrap()
}

/// The definitions on the page and in `layouts.txt`: the text before and after `=`, which may span several lines.
pub(crate) fn definitions(page: &str) -> BTreeMap<String, String> {
    let mut definitions = BTreeMap::new();
    let blocks = page.split("```wire\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    for block in blocks.chain([include_str!("../layouts.txt")]) {
        let mut name = String::new();
        for line in block.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            if let Some((left, right)) = line.split_once(" = ") {
                name = left.to_owned();
                let before = definitions.insert(name.clone(), right.to_owned());
                assert_eq!(before, None, "{name} is defined twice");
            } else {
                let definition = definitions.get_mut(&name).unwrap();
                definition.push(' ');
                definition.push_str(line.trim());
            }
        }
    }
    definitions
}

/// The fields of a record, as `name: type`.
pub(crate) fn fields(definition: &str) -> Vec<(&str, &str)> {
    let inner = definition.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap();
    let fields = inner.split(", ").flat_map(|fields| fields.split("; ")).filter(|field| !["", "..."].contains(field));
    fields.map(|field| field.split_once(": ").unwrap()).collect()
}

/// The cases of a choice, as `number name`.
fn cases(definition: &str) -> Vec<(String, u64)> {
    let cases = definition.strip_prefix("[tag, value] of ").unwrap_or(definition);
    let case = |case: &str| {
        let (number, name) = case.trim().split_once(' ').unwrap();
        (name.split(':').next().unwrap().to_owned(), number.parse().unwrap())
    };
    cases.split('|').filter(|case| !case.trim().starts_with("or a ")).map(case).collect()
}

/// The rows of the table under `heading`: name, number, and the other cells.
fn rows(page: &str, heading: &str) -> Vec<(String, u64, Vec<String>)> {
    let after = page.split(&format!("{heading}\n")).nth(1).unwrap_or_else(|| panic!("no heading {heading}"));
    let table = after.lines().skip_while(|line| !line.starts_with('|')).take_while(|line| line.starts_with('|'));
    let row = |line: &str| {
        let cells: Vec<String> = line.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect();
        assert!(cells.iter().all(|cell| !cell.is_empty()), "an empty cell in {line}");
        (cells[0].trim_matches('`').to_owned(), cells[1].parse().unwrap(), cells[2..].to_vec())
    };
    table.skip(2).map(row).collect()
}

fn owned(kinds: &[(&str, u64)]) -> Vec<(String, u64)> {
    kinds.iter().map(|(name, tag)| ((*name).to_owned(), *tag)).collect()
}

fn named<T: std::fmt::Debug>(all: &[(T, u64)]) -> Vec<(String, u64)> {
    all.iter().map(|(value, tag)| (format!("{value:?}"), *tag)).collect()
}

fn assert_tags_decode_to_their_names<T: Decode + std::fmt::Debug>(definition: &str) {
    for (name, tag) in cases(definition) {
        assert_eq!(format!("{:?}", from_slice::<T>(&to_vec(&tag)).unwrap()), name);
    }
}

/// The field names of a type that derives `Deserialize`, captured by a deserializer that only records them.
fn fields_of<T: DeserializeOwned>() -> &'static [&'static str] {
    struct FieldNames(&'static [&'static str]);

    impl<'de> Deserializer<'de> for &mut FieldNames {
        type Error = de::value::Error;

        fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, de::value::Error> {
            Err(de::Error::custom("no record"))
        }

        fn deserialize_struct<V: Visitor<'de>>(
            self,
            _: &'static str,
            fields: &'static [&'static str],
            visitor: V,
        ) -> Result<V::Value, de::value::Error> {
            self.0 = fields;
            self.deserialize_any(visitor)
        }

        forward_to_deserialize_any! {
            bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
            newtype_struct seq tuple tuple_struct map enum identifier ignored_any
        }
    }

    let mut recorder = FieldNames(&[]);
    assert!(T::deserialize(&mut recorder).is_err());
    recorder.0
}

macro_rules! records {
    ($definitions:ident, $checked:ident: $($name:ident),+ $(,)?) => {
        records!($definitions, $checked, false: $($name = $name::FIELDS),+);
    };
    ($definitions:ident, $checked:ident, $grows:literal: $($name:ident = $fields:expr),+) => {$(
        let definition = $definitions.get(stringify!($name)).unwrap_or_else(|| panic!("no {}", stringify!($name)));
        let names: Vec<&str> = fields(definition).into_iter().map(|(name, _)| name).collect();
        assert_eq!(names, $fields, "the fields of {}", stringify!($name));
        assert_eq!(definition.ends_with("...]"), $grows, "whether {} may grow", stringify!($name));
        $checked.insert(stringify!($name).to_owned());
    )+};
}

macro_rules! tolerant_records {
    ($definitions:ident, $checked:ident: $($name:ident),+ $(,)?) => {
        records!($definitions, $checked, true: $($name = fields_of::<$name>()),+);
    };
}

macro_rules! choices {
    ($definitions:ident, $checked:ident, $of:ident, $list:ident: $($name:ident),+ $(,)?) => {$(
        let definition = $definitions.get(stringify!($name)).unwrap_or_else(|| panic!("no {}", stringify!($name)));
        assert_eq!(cases(definition), $of($name::$list), "the cases of {}", stringify!($name));
        $checked.insert(stringify!($name).to_owned());
    )+};
}

#[test]
fn every_definition_matches_the_code() {
    let page = page();
    let definitions = definitions(&page);
    let mut checked = BTreeSet::new();
    records!(definitions, checked:
        Request, ClientCommand, Transfer, TransfersDone, ItemResult, NewAccount,
        CreatedDone, ReadCall, ReadDone, Account, CancelCall, TxnId, OutcomeDone, ShardMap,
        AccountRange, HashLayout, Refused, Nothing, Ballot, PostedTransfer, Attempt, Transaction, KeyCondition,
        BalanceCondition, Balance, Put, RevisionCondition, KeyList, KeyPage, Add, Swap, Scan, TransactionDone, TransactionsDone,
        TransactionItem, ScanRows, SwappedValues, QueryCall, QueryDone, VersionedReply, WriteCall, WriteDone,
        PositionCall, PositionDone, ReplicaReadCall, ReplicaReadDone, PlaceHold, CaptureHold,
        ReleaseHold, List, ListFilter, ListPage, PendingTransfer, BalancesAt, IdRecord, Capacity,
        PingCall, PingDone, LeaderCall, LeaderDone, MoveOrder, Destination, Members, Member,
        MemberChange, ClusterMap, NodeFact, GroupFact, Ownership, MovedAccountTally, Location, MovedAccountList,
        AccountOrder, AccountMove, LeaderZones, RoundTripProbe, RoundTripReply, PeerRoundTrip,
    );
    tolerant_records!(definitions, checked:
        NoArguments, Hello, Welcome, Goodbye, MapCall, MapDone, GroupNodes, NodeAddress,
        AccountsCall, PageCall, OutcomesCall, LeaderStatus, ReplicaStatus, NodeStatus, ActorStatus,
        Counter, AccountsPage, PostedPage, PostedDigest, LogPage, InDoubtPage, Contended, InDoubtRow, Totals,
        LedgerTotals, OutcomesPage, Performance, KindPerformance, KeysCall, KeysPage,
        LeaderHandoverCall, LeaderHandoverDone, ReplaceDiskCall, ReplaceDiskDone, TokenBody,
        GroupSlot, FaultsCall, LinkFaults, Failpoint, FaultsDone, ClocksStatus, ClockStatus, LatencyStatus, LinkStatus,
        BootstrapInfo, ShardsPage, ShardStatus, MoveCall, MoveDone, MovesPage, MoveStatus, StuckClosing, RunningClosing,
        MoveAccountsCall, AccountMoveStatus, AccountOrderCall, AccountOrderPage, AccountOrderStatus,
        MovedAccountsCall, MovedAccountsPage, LocateAccountsCall, LocateAccountsPage, AccountLocation, HistoryStatus,
        FollowerStatus, MembersCall, MembersDone, ClusterPage, ClusterCall, ClusterDone, CloseDone,
        ErasureStatus, RetentionStatus, HoldsStatus, LedgersStatus, MemoryStatus, ProblemsPage, Problem,
        CopyProgress, DamageStatus, Hole, ClaimsCall, FinalizeUpgradeCall, FinalizeUpgradeDone,
    );
    choices!(definitions, checked, owned, KINDS:
        Call, Response, Layout, OperatorCall, OperatorAnswer, Condition, Operation, Reply,
        WriteResult, ListOf, ListedRows, MoveAction, ClusterOrder, ClusterResult
    );
    choices!(definitions, checked, named, ALL:
        Caller, ConnectionRefusal, CommandKind, Reason, CreateResult, RefusalReason, LeaderPhase, Sides,
        LeaderHandoverResult, ReplaceDiskResult, Level, PendingState, FailpointStep, AccountSkipReason, OrderResult,
        MovePhase, CancelReason, MembersResult, GroupStage, GroupKind, CloseResult, Impact
    );
    records!(definitions, checked: Claims, Claim, Dismissal, Lineage, Leadership, LogMark, MarkProof);
    choices!(definitions, checked, owned, KINDS: ClaimSource);
    records!(definitions, checked: HeldCondition, Naming, LedgerDefinition, Decision, Record);
    records!(definitions, checked: RefundProof, RefundedLeg);
    choices!(definitions, checked, owned, KINDS: Label, RejectionCause, RecordReply);
    records!(definitions, checked: StatementEntry, AccountControls, Update, AppliedUpdate, UpdateRecord);
    choices!(definitions, checked, named, ALL: DateBasis, Freeze, LedgerSetting);
    for pair in ["DatedAccount", "LedgerCode", "LabelledAccount", "AccountLabel", "RecordedOperation", "FoundRecord"] {
        assert_eq!(fields(&definitions[pair]).len(), 2, "{pair}");
        checked.insert(pair.to_owned());
    }
    records!(definitions, checked:
        EventRequest, MovePace, MoveGoal, MembersGoal, ClusterEvent, EventStep, StepOrder, MoveStats, StepSkip,
        AccountsGoal, Policy, Configuration
    );
    tolerant_records!(definitions, checked:
        CatalogCall, CatalogDone, EventsCall, EventsPage, EventSummary, EventCall, EventPage,
        StepWait, PlacementCall, PlacementPage,
    );
    tolerant_records!(definitions, checked:
        NodeReport, DiskUse, GroupReport, GroupLoad, ShardSize, Measurement, PlacementStatus, GroupLoadStatus,
        BalanceAdvice, DeadNode, ZoneRisk, ActivityCall, ActivityPage, ActivityInterval,
    );
    records!(definitions, checked: AccessVersion, AccessList);
    tolerant_records!(definitions, checked: AccessCall, AccessPage, SetAccessCall, DenyCall, AccessRefusal);
    tolerant_records!(definitions, checked: CertificateReport, CertificateUse);
    records!(
        definitions, checked: CutCall, TrialBalanceRequest, CompletenessRequest, GroupPosition, TrialBalance,
        CodeTotals, PeriodFence
    );
    choices!(definitions, checked, owned, KINDS:
        CutRequest, CutAnswer, ChangesCall, ChangesAnswer, ChangeContent, Transition
    );
    records!(definitions, checked:
        CheckRequest, StateCheck, Checksums, KeysCheck, StreamOrigin, ReplicaWatermark, RowsRequest,
        RowsPage
    );
    records!(
        definitions, checked: KeysRequest, ShardKeys, Change, ChangeFilter, Posting, OutcomeChange, AccountClosure
    );
    records!(definitions, checked: RecordsRequest, RecordFilter, RecordsPage, ListedRecord);
    choices!(definitions, checked, named, ALL: PostingKind, FinalizeUpgradeResult);
    for pair in ["AmountRange", "Moment", "Ancestor", "Creation", "KeyChange"] {
        assert_eq!(fields(&definitions[pair]).len(), 2, "{pair}");
        checked.insert(pair.to_owned());
    }
    choices!(definitions, checked, owned, KINDS: CatalogOrder, CatalogResult, Goal, EventAuthor, StepStage);
    choices!(
        definitions, checked, named, ALL: Setting, NodeMarker, ClusterEventKind, EventState, MemberRole, OrderKind,
        SkipCause
    );
    for pair in
        ["SettingValue", "NodeMark", "NodeRole", "LeaderGoal", "Cancellation", "ShardPair", "AccountCount", "Partner"]
    {
        assert_eq!(fields(&definitions[pair]).len(), 2, "{pair}");
        checked.insert(pair.to_owned());
    }
    choices!(definitions, checked, owned, KINDS: ReportCall, ReportPass, ReportAnswer);
    records!(definitions, checked:
        ReportPageRequest, BeyondPass, PostingsPass, SortedPass, LinesPage, PageLine, SortedPage
    );
    records!(definitions, checked: AccountSelector, Turnover, Total);
    for pair in ["Grouping", "GroupingLines", "GroupingChart", "GroupBy", "Reading", "NamedAccount"] {
        assert_eq!(fields(&definitions[pair]).len(), 2, "{pair}");
        checked.insert(pair.to_owned());
    }
    assert_eq!(cases(&definitions["LineKey"]), owned(&[("Chart", 1), ("Code", 2), ("Name", 3), ("Unassigned", 4)]));
    checked.insert("LineKey".to_owned());
    choices!(definitions, checked, owned, KINDS: Action);
    records!(definitions, checked:
        BundleId, MoveId, LogStart, RememberedAck, StepBatch, StepBatchReply, Prepare, Resolve, Bundle, BundleEnd,
        LeaderStart, BundleGrants, Submission, Begin, Decide, Forget, ReadCommand, Cancel, MoveOffer, MovePiece,
        MoveEnd, MoveProgress, StreamId, HistoryCursor, MoveSeal, HostRefusal, Handover, ShardSummary, PreVoteRequest,
        PreVoteReply, PaxosPrepare, Promise, Synchronise, Accept, Accepted, Commit, Heartbeat, HeartbeatAck,
        PaxosRefused, Missing, FetchChosen, ChosenEntries, StartElection, FetchSnapshot, SnapshotPiece, ReadIndex,
        ReadIndexReply, FetchRows, HistoryRows, ClaimsUpdate, FetchFile, FilePiece, RollbackEvidence, Acknowledged,
        StateDigest, InternalAnswer, Vote, Resolved, Inquire, Redirect, Probe, ProbeReply, BundleVote, BundleEnded,
        BundleCommit, BundleDecide,
        Ping, Relay, LogPosition, Reminder, MovedAccountsRequest, EncodedAction, OperationReply, EventAdvance
    );
    choices!(definitions, checked, owned, KINDS:
        EntryContent, Command, MoveMessage, MoveCommand, PaxosMessage, FlowSignal, TxnMessage, CatalogCommand
    );
    choices!(definitions, checked, named, ALL: Pressure, CopyState, Standing);
    // These are tuples in the code, or are encoded by hand. No two of their fields have the same type, so the draws in
    // `values.rs` notice a change of their order.
    let unnamed = "TxnAttempt MoveEnded ShardAt NumberedCatalogCommand GrantChange NumberedMoveOrder \
        MoveCommit MoveCancellation NumberedAccountOrder MoveSkip AuthoredOrder AuthoredAccessList LedgerDifference \
        StepChange ItemRefusal Participant RelocatedAccount BlamedReason Participants InternalCall PlacerCall \
        CloserCall DataCall MarkedNode";
    checked.extend(unnamed.split(' ').map(str::to_owned));
    // These are encoded by hand, too.
    assert_tags_decode_to_their_names::<Verdict>(&definitions["Verdict"]);
    assert_tags_decode_to_their_names::<VoteKind>(&definitions["VoteKind"]);
    assert_tags_decode_to_their_names::<BundleRefusal>(&definitions["BundleRefusal"]);
    for (name, tag) in cases(&definitions["RoleKind"]) {
        let Address { node, group, role } = from_slice(&to_vec(&(1u8, 2u8, tag))).unwrap();
        assert_eq!((node.0, group.0, format!("{role:?}")), (1, 2, name));
    }
    let entry: Entry = from_slice(&[0x94, 1, 2, 3, 0x92, 2, 0x90]).unwrap();
    assert_eq!((entry.format, entry.time.0, entry.date.0), (1, 2, 3));
    checked.extend(["Verdict", "VoteKind", "BundleRefusal", "RoleKind", "Address", "Entry"].map(str::to_owned));
    records!(definitions, checked: Expire);
    assert_eq!(definitions["BucketCount"], "[bucket: u8, count: u64]");
    checked.insert("BucketCount".to_owned());
    // These two are encoded by hand; the test vectors have all their values.
    let results = [
        ("Committed", 0),
        ("Retry", 64),
        ("Moved", 65),
        ("Unavailable", 66),
        ("Unknown", 67),
        ("Waiting", 68),
        ("Denied", 69),
    ];
    assert_eq!(cases(&definitions["TransferResult"]), owned(&results));
    assert_eq!(cases(&definitions["Outcome"]), owned(&results[..1]));
    checked.extend(["TransferResult".to_owned(), "Outcome".to_owned()]);
    // The fields of a grant are private, and an entry has two forms. Test vectors have both.
    checked.extend(["Grant", "KeyEntry"].map(str::to_owned));
    // These are tuples in the code, so they have no field names to compare.
    assert_eq!(definitions["Row"], "[key: Key, entry: KeyEntry]");
    assert_eq!(definitions["KeyPlace"], "[shard: ShardId, key: Key]");
    assert_eq!(definitions["SeenShard"], "[shard: ShardId, group: GroupId]");
    assert_eq!(definitions["NewNode"], "[node: NodeId, address: text, directory: DirectoryId]");
    assert_eq!(definitions["Skipped"], "[account: AccountId, reason: AccountSkipReason]");
    checked.extend(["Skipped", "Row", "KeyPlace", "SeenShard", "NewNode"].map(str::to_owned));

    let numbers = ["u8", "u16", "u32", "u64", "u128", "bytes", "text"];
    let plain = |definition: &String| numbers.contains(&definition.as_str());
    let unchecked: Vec<&String> = definitions
        .iter()
        .filter(|(name, definition)| !plain(definition) && !checked.contains(*name))
        .map(|(name, _)| name)
        .collect();
    assert!(unchecked.is_empty(), "these definitions are not compared: {unchecked:?}");
}

#[test]
fn every_type_that_is_used_is_defined() {
    let page = page();
    let definitions = definitions(&page);
    let known = |name: &str| {
        let basic = ["u8", "u16", "u32", "u64", "u128", "i64", "bool", "bytes", "text"];
        basic.contains(&name) || definitions.contains_key(name)
    };
    for (name, definition) in &definitions {
        let types: Vec<&str> = match definition {
            choice if choice.starts_with("[tag, value] of ") => {
                choice.split('|').map(|case| case.split_once(": ").unwrap().1).collect()
            }
            record if record.starts_with('[') => fields(record).into_iter().map(|(_, kind)| kind).collect(),
            number if known(number) => vec![number],
            _ => Vec::new(),
        };
        for kind in types {
            let bare = kind.trim().trim_matches(['[', ']', '?']);
            assert!(known(bare), "{name} uses {bare}");
        }
    }
}

#[test]
fn every_kind_of_frame_is_listed_with_its_limit() {
    let page = page();
    let rows = rows(&page, "| 20.. | body |\n");
    let limit = |kind| match kind {
        FrameKind::Hello | FrameKind::Welcome | FrameKind::Goodbye | FrameKind::Backlog => "4 KiB",
        FrameKind::Request | FrameKind::Response | FrameKind::Tunnel | FrameKind::Bootstrap => "4 MiB",
        FrameKind::Paxos | FrameKind::Txn | FrameKind::Cluster | FrameKind::Report => "4 MiB + 64 KiB",
        FrameKind::Digest
        | FrameKind::Probe
        | FrameKind::Announcement
        | FrameKind::News
        | FrameKind::AccessWanted
        | FrameKind::AccessList => "4 MiB + 64 KiB",
    };
    let expected: Vec<(String, u64, &str)> =
        FrameKind::ALL.into_iter().map(|kind| (format!("{kind:?}"), kind as u64, limit(kind))).collect();
    let found: Vec<(String, u64, &str)> =
        rows.iter().map(|(name, number, rest)| (name.clone(), *number, rest[1].as_str())).collect();
    assert_eq!(found, expected);
    assert_eq!((LIMIT_HELLO, LIMIT_CLIENT, LIMIT_PEER), (4 << 10, 4 << 20, (4 << 20) + (64 << 10)));
}

#[test]
fn the_limits_match_the_code() {
    let page = page();
    let section = page.split("## Limits\n").nth(1).unwrap().split("\n## ").next().unwrap();
    assert!(section.contains("| transfers, transactions or accounts in a command | 8,190 |") && BATCH_LIMIT == 8190);
    let operations = "| conditions and operations in a transaction, together | 1,024 |";
    assert!(section.contains(operations) && OPERATIONS_LIMIT == 1024);
    assert!(
        section.contains("| transactions in a `TransactionsAcrossAtOnce` | 512 |") && SMALL_TRANSACTIONS_LIMIT == 512
    );
    assert!(section.contains("| a key | 1 to 1,024 bytes |") && KEY_LIMIT == 1024);
    assert!(section.contains("| a value | 256 KiB |") && VALUE_LIMIT == 256 << 10);
    assert!(section.contains("| the replies to a transaction | 2 MiB |") && REPLIES_LIMIT == 2 << 20);
    assert!(section.contains("| shards | 4,096 |") && SHARDS_LIMIT == 4096);
}
