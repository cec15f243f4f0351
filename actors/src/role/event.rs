//! Events that the roles report to operators and to the simulator.

use std::fmt;

/// A readable summary of a role's state: names and values.
pub type RoleSummary = Vec<(&'static str, String)>;

/// Defines an enum whose variants have readable names.
macro_rules! named {
    ($(#[$doc:meta])* $type:ident { $($variant:ident = $name:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Eq, PartialEq)]
        pub enum $type {
            $($variant,)+
        }

        impl $type {
            pub const ALL: &'static [$type] = &[$($type::$variant,)+];

            /// Its name in logs and statistics.
            pub fn name(self) -> &'static str {
                match self { $($type::$variant => $name,)+ }
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.name())
            }
        }
    };
}

/// A report of a role. Has no consequences.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Trace {
    Event {
        event: Event,
        detail: String,
        /// Whether operators should see it in normal operation.
        notable: bool,
    },
    Timer(Timer),
}

impl Trace {
    pub fn name(&self) -> &'static str {
        match self {
            Trace::Event { event, .. } => event.name(),
            Trace::Timer(timer) => timer.name(),
        }
    }

    /// The description of an event; empty for timers.
    pub fn detail(&self) -> &str {
        match self {
            Trace::Event { detail, .. } => detail,
            Trace::Timer(_) => "",
        }
    }
}

named!(
Event {
    Admit = "admit",
    Admitted = "admitted",
    Agreed = "agreed",
    BetterLeader = "better_leader",
    CatchUp = "catch_up",
    CaughtUp = "caught_up",
    ChangeMembers = "change_members",
    ClocksAgree = "clocks_agree",
    ClocksDisagree = "clocks_disagree",
    CommittedWithoutRecord = "committed_without_record",
    Compact = "compact",
    CoordinatorIgnored = "coordinator_ignored",
    CopyInterrupted = "copy_interrupted",
    CopyRejected = "copy_rejected",
    CopyingFiles = "copying_files",
    Deposed = "deposed",
    Diverged = "diverged",
    ElectionFailed = "election_failed",
    Expiry = "expiry",
    FilesCopied = "files_copied",
    Flush = "flush",
    Follow = "follow",
    Fork = "fork",
    AwaitVoters = "await_voters",
    ClaimDismissed = "claim_dismissed",
    GivenUp = "given_up",
    HistoryDamaged = "history_damaged",
    HistoryRepaired = "history_repaired",
    HistoryDiskStalled = "history_disk_stalled",
    IgnoreAccepted = "ignore_accepted",
    IgnoreMalformed = "ignore_malformed",
    IgnoreMisdirected = "ignore_misdirected",
    IgnoreNewer = "ignore_newer",
    IgnoreNonMember = "ignore_non_member",
    IgnoreNotMember = "ignore_not_member",
    IgnoreShortSync = "ignore_short_sync",
    IgnoreSnapshot = "ignore_snapshot",
    IgnoreStartElection = "ignore_start_election",
    Inquiry = "inquiry",
    Lead = "lead",
    LeaderHandover = "leader_handover",
    LeaderHandoverEnded = "leader_handover_ended",
    LeaderHandedOver = "leader_handed_over",
    Move = "move",
    MoverIgnored = "mover_ignored",
    NoBallotLeft = "no_ballot_left",
    NoRoute = "no_route",
    NotAdmitted = "not_admitted",
    NotMember = "not_member",
    OldDisk = "old_disk",
    ParticipantIgnored = "participant_ignored",
    Placement = "placement",
    PreVote = "pre_vote",
    PreVoteFailed = "pre_vote_failed",
    Prefetch = "prefetch",
    PromiseMissing = "promise_missing",
    Recovery = "recovery",
    Relay = "relay",
    Restore = "restore",
    Restored = "restored",
    RowsLost = "rows_lost",
    Scan = "scan",
    SentAgain = "sent_again",
    Serve = "serve",
    Snapshot = "snapshot",
    SnapshotDamaged = "snapshot_damaged",
    SnapshotDue = "snapshot_due",
    SnapshotFetched = "snapshot_fetched",
    SnapshotGone = "snapshot_gone",
    SnapshotInstalled = "snapshot_installed",
    SnapshotLinked = "snapshot_linked",
    SnapshotRows = "snapshot_rows",
    Campaign = "stand",
    StandIn = "stand_in",
    StartElection = "start_election",
    StepDown = "step_down",
    Suspect = "suspect",
    GarbageCollection = "sweep",
    GarbageCollected = "swept",
});

named!(
Timer {
    CoordinatorDeadline = "coordinator/deadline",
    CoordinatorForget = "coordinator/forget",
    CoordinatorLocations = "coordinator/moved_accounts",
    CoordinatorProbe = "coordinator/probe",
    CoordinatorRetry = "coordinator/retry",
    LeaderAckDeadline = "leader/ack_deadline",
    LeaderCandidacyEnd = "leader/candidacy_end",
    LeaderCommit = "leader/commit",
    LeaderElectionTimeout = "leader/election_timeout",
    LeaderExpiry = "leader/expiry",
    LeaderHeartbeat = "leader/heartbeat",
    LeaderHandoverEnd = "leader/leader_handover_end",
    LeaderPreVoteEnd = "leader/pre_vote_end",
    LeaderPreVoteRetry = "leader/pre_vote_retry",
    LeaderPrepareRetry = "leader/prepare_retry",
    LeaderQuorumCheck = "leader/quorum_check",
    LeaderReadRound = "leader/read_round",
    MoverHandover = "mover/handover",
    MoverResend = "mover/resend",
    ParticipantDrop = "participant/drop",
    ParticipantInquire = "participant/inquire",
    ReplicaCatchUp = "replica/catch_up",
    ReplicaLevelDeadline = "replica/level_deadline",
    ReplicaQueuedRead = "replica/queued_read",
    ReplicaReadDeadline = "replica/read_deadline",
});
