//! The list of [planted bugs](drachma_protocol::planted). `tests/smoke/imports.rs` checks that it matches the code.
//!
//! Mistakes that the design makes harmless are not included: for instance, an entry of an older ballot cannot follow a
//! newer one in a log without gaps, so omitting that check when applying entries has no effect.

use drachma_protocol::planted;

#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum BugImpact {
    /// A safety property is violated. An assertion may end the role, or contradicting replicas may stop.
    Safety,
    /// Progress stops. Only the components that wait can notice.
    Liveness,
    /// The state machine contradicts itself at once, and an assertion finds it.
    Crash,
}

macro_rules! bugs {
    ($($variant:ident = $name:literal, $impact:ident: $description:literal;)+) => {
        /// A realistic bug. Its description says what goes wrong.
        #[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
        pub enum Bug {
            $(#[doc = $description] $variant,)+
        }

        impl Bug {
            pub const ALL: &'static [Bug] = &[$(Bug::$variant),+];

            /// Its name on the command line.
            pub const fn name(self) -> &'static str {
                match self { $(Bug::$variant => $name),+ }
            }

            /// The name by which [`planted!`](drachma_protocol::planted::planted) refers to it.
            pub const fn identifier(self) -> &'static str {
                match self { $(Bug::$variant => stringify!($variant)),+ }
            }

            /// A sentence that describes it.
            pub const fn description(self) -> &'static str {
                match self { $(Bug::$variant => $description),+ }
            }

            /// The consequence by which it must be found.
            pub const fn impact(self) -> BugImpact {
                match self { $(Bug::$variant => BugImpact::$impact),+ }
            }
        }
    };
}

bugs! {
    // Replication.
    AcceptedBeforeSync = "accepted-before-sync", Safety: "An acceptance leaves before the disk has it.";
    PromiseBeforeSync = "promise-before-sync", Safety: "A promise leaves before the disk has it.";
    PromiseNotWritten = "promise-not-written", Safety: "A promise is kept in memory only.";
    PromiseIgnored = "promise-ignored", Safety: "An acceptor accepts below its promise.";
    HeartbeatBelowPromise = "heartbeat-below-promise", Safety:
        "A replica that has promised a newer ballot still confirms an older leader.";
    AnyLogAdopted = "any-log-adopted", Safety: "A candidate adopts any log of its promises instead of the highest.";
    OwnLogAdopted = "own-log-adopted", Safety: "A candidate keeps its own log whatever it was promised.";
    LongestLogAdopted = "longest-log-adopted", Safety: "A candidate compares logs by length before ballot.";
    ServesUnapplied = "serves-unapplied", Safety: "A leader serves before its first entry is applied.";
    BallotContinued = "ballot-continued", Safety: "A ballot is continued after a restart.";
    HalfIsQuorum = "half-is-quorum", Safety: "A quorum is one replica too small.";
    AcceptedTwice = "accepted-twice", Safety: "The acceptance of one replica counts twice.";
    OwnDiskAlone = "own-disk-alone", Safety: "What the leader's own disk has counts as chosen.";
    AcceptedUnsynchronised = "accepted-unsynchronised", Safety:
        "A replica accepts under a ballot that has not synchronised it.";
    OlderAcceptanceCounted = "older-acceptance-counted", Safety:
        "What a late promise tells of older ballots counts as accepted under this one.";
    CommitAcrossBallots = "commit-across-ballots", Safety:
        "A chosen length counts for a log that is not the leader's yet.";
    ProposedBelowChosen = "proposed-below-chosen", Crash:
        "A candidate does not learn first what others know to be chosen.";
    SynchronisedInParts = "synchronised-in-parts", Safety: "Each part of a synchronisation takes effect by itself.";
    LearnedWithoutCut = "learned-without-cut", Safety: "Learned entries do not replace others in their place.";
    ReadUnconfirmed = "read-unconfirmed", Safety: "A read is served without a quorum round.";
    ReadJoinsRound = "read-joins-round", Safety: "A read joins a round that began before it arrived.";
    OlderRoundConfirms = "older-round-confirms", Safety: "The answer to an older round confirms reads.";
    NonMemberVotes = "non-member-votes", Safety:
        "Members are counted by their node, so a replica that was made anew votes.";
    ChangeByOldMembers = "change-by-old-members", Safety:
        "A change of the members is decided by a majority of the old ones alone.";
    OldIdAdmitted = "old-id-admitted", Safety: "A new disk is admitted under the id of the old one.";
    NewMembersNotAsked = "new-members-not-asked", Liveness:
        "A candidate asks only the old members, although its log changes them.";
    StrangersIgnored = "strangers-ignored", Liveness:
        "A replica ignores a candidate whose admission it has not applied.";
    AdmissionNotSought = "admission-not-sought", Liveness:
        "A learner without a leader does not ask whether its admission is chosen.";
    FoundedAnew = "founded-anew", Safety: "Empty replicas found a group that has begun long ago.";
    FounderWithoutOrder = "founder-without-order", Safety:
        "A new replica that the bootstrap order does not name bootstraps its group alone.";
    ReleasedUnreported = "released-unreported", Safety:
        "A removed replica is deleted before the new members have reported the change.";
    ReportedBeforeDisk = "reported-before-disk", Safety:
        "A replica reports a change of the members that is applied, but not on its disk.";
    RemovedBesideHole = "removed-beside-hole", Safety:
        "A running replica is removed without a successor while another one has a hole.";
    HearsayBelieved = "hearsay-believed", Safety: "A node believes every fact in the cluster map of any peer.";
    DeletedUnconfirmed = "deleted-unconfirmed", Safety:
        "A member's cluster map suffices to delete a replica, although no log confirms it.";
    StrangerHeard = "stranger-heard", Safety: "A replica takes chosen entries from a node that is not a member.";
    VersionNotRaised = "version-not-raised", Safety: "A removal does not raise the version of the members.";
    WitnessForgets = "witness-forgets", Safety: "A witness deletes chosen entries that a full replica lacks.";
    TruncatedLogVotes = "truncated-log-votes", Safety: "A log that may have lost its end counts like any other.";
    LagStopsGroup = "lag-stops-group", Safety:
        "A replica that merely lags confirms a loss of writes without asking a quorum.";
    OldCopyVotes = "old-copy-votes", Liveness:
        "A replica that has lost what it had acknowledged counts like any other.";
    ScrubSkipsLast = "scrub-skips-last", Liveness: "The scrubber skips the last file of each pass.";
    SilenceInherited = "silence-inherited", Safety:
        "A new placer counts a node's silence from the start of its own process, not from zero.";
    NoRest = "no-rest", Safety: "Balancing moves a shard again at once.";
    DiskLimitIgnored = "disk-limit-ignored", Safety: "The placer begins a copy to a disk beyond `disk_limit`.";
    FullDiskTakesCopy = "full-disk-takes-copy", Safety:
        "A group takes the copy of a shard although a disk has no space for it.";
    OwnMemoryRejects = "own-memory-rejects", Safety: "A replica rejects holds while its own node lacks memory.";
    FullGroupKeepsHolds = "full-group-keeps-holds", Safety: "A group beyond its limit of holds rejects releases, too.";
    DigestIgnored = "digest-ignored", Liveness: "Replicas tell digests of their states, and nobody compares them.";
    LogTimeBack = "log-time-back", Safety: "Log time is the entry's own, even if it goes back.";
    OwnClockTrusted = "own-clock-trusted", Safety: "A leader dates entries by its own wall clock alone.";
    DateFromLastEntry = "date-from-last-entry", Safety:
        "The date continues from the last entry, so time without a leader is lost.";
    WritesWithoutDate = "writes-without-date", Safety: "A group accepts writes before its clocks have ever agreed.";
    LeadsAlone = "leads-alone", Liveness: "A leader without a quorum does not step down.";
    FixedElectionDeadline = "fixed-election-deadline", Liveness:
        "The deadlines of an election are fixed, however slow the network or the disks are.";
    FixedRetry = "fixed-retry", Liveness:
        "A replica that catches up repeats its request at a fixed interval, while the response is still on its way.";
    MissedNotAsked = "missed-not-asked", Liveness: "A follower does not say that it misses something.";
    CatchUpOnce = "catch-up-once", Liveness: "What a replica fetches from another is asked for once.";
    HandoverWithoutPhaseOne = "handover-without-phase-one", Safety:
        "The target of a leader handover leads at once, with the log that it has.";
    ReadWhileHandingOver = "read-while-handing-over", Safety:
        "A leader that hands over proposes nothing, and so serves reads without a quorum round.";
    TransferWithoutEnd = "transfer-without-end", Liveness:
        "A leader waits for its successor for ever, and proposes nothing.";
    LatePromiseChooses = "late-promise-chooses", Safety:
        "The chosen length of a late promise counts as accepted under the ballot that it promises.";
    // Storage.
    RecoveredNotSynced = "recovered-not-synced", Safety:
        "A restarted node speaks before what it recovered is synced.";
    DamagedRecordSkipped = "damaged-record-skipped", Safety: "Recovery reads on behind a damaged record in mid-log.";
    TruncatedTailCut = "truncated-tail-cut", Safety:
        "A possibly truncated end of the log is cut off as if it had never been written.";
    SnapshotNotAwaited = "snapshot-not-awaited", Safety: "The log begins at a snapshot that is not durable yet.";
    SegmentsGoEarly = "segments-go-early", Safety:
        "Segments go as soon as the busiest group does not need them.";
    BaseForgetsAccepted = "base-forgets-accepted", Safety:
        "The ballot under which a log was accepted goes with the segment that says so.";
    // Damaged logs.
    UnreadableIsBlank = "unreadable-is-blank", Safety: "An unreadable block of the log counts as zeros.";
    EntryBesideHole = "entry-beside-hole", Safety: "The unchosen entries before a hole count as chosen.";
    ProvenLossCut = "proven-loss-cut", Safety: "A log that is cut at proven damage is only possibly truncated.";
    LostTailsElect = "lost-tails-elect", Safety: "All voters elect, even if a majority has lost its tail.";
    DamageOfOneGroup = "damage-of-one-group", Safety: "A damaged record concerns only the group that it names.";
    SummaryUnsynced = "summary-unsynced", Safety: "The summary describes records that are not synced yet.";
    NewerSnapshotDeleted = "newer-snapshot-deleted", Safety:
        "After damage, a start deletes the snapshot whose record is lost.";
    OlderLogVotes = "older-log-votes", Safety: "A log that is older than its promises votes like any other.";
    ChecksumsUnseeded = "checksums-unseeded", Safety: "A client can forge a record in a value.";
    SummaryKept = "summary-kept", Safety: "A start leaves the summary of the last graceful stop in place.";
    KeptBeyondHole = "kept-beyond-hole", Safety: "A full replica reports entries beyond its hole as kept.";
    AcceptedCopyRefused = "accepted-copy-refused", Safety:
        "A replica denies having an entry that it has only accepted, so its peers report it as lost.";
    FloorIgnored = "floor-ignored", Safety:
        "A replica starts from the intact part of its log, and ignores the summary.";
    // Transactions.
    VotedOnReceipt = "voted-on-receipt", Safety: "A participant votes yes before its prepare is applied.";
    OlderVoteCounted = "older-vote-counted", Safety: "A vote for an older attempt counts.";
    SameAttempt = "same-attempt", Safety: "A retry has the number of the attempt before it.";
    OlderAbortReleases = "older-abort-releases", Safety: "The abort of an older attempt ends a newer one.";
    SecondDecision = "second-decision", Crash: "A second decision takes effect, too.";
    AnsweredOnProposal = "answered-on-proposal", Safety: "A client is answered before the decision is applied.";
    UndecidedPresumed = "undecided-presumed", Safety: "What is undecided is answered `abort`, and that is not logged.";
    DeposedPresumes = "deposed-presumes", Safety: "A deposed leader says `abort` of what it cannot know.";
    DecisionsForgotten = "decisions-forgotten", Safety: "A new leader does not take over what was decided.";
    UndecidedForgotten = "undecided-forgotten", Liveness: "A new leader does not take over what is undecided.";
    ForgottenOnDecision = "forgotten-on-decision", Safety: "A record goes when it is decided.";
    ForgottenOnSending = "forgotten-on-sending", Safety: "A decision is sent once and forgotten.";
    ResolvedOnReceipt = "resolved-on-receipt", Safety: "A decision is acknowledged before it is applied.";
    PreparedExpires = "prepared-expires", Safety: "What is prepared is let go after a while.";
    HoldsLostAtFailover = "holds-lost-at-failover", Safety: "What is prepared ends with its group's leader.";
    ResolvedTwice = "resolved-twice", Safety: "A repeated decision is applied again.";
    OutcomeForgotten = "outcome-forgotten", Safety: "A participant forgets what it has resolved.";
    CreditUnchecked = "credit-unchecked", Crash: "An id is recognised on the debit side only.";
    NeverResolved = "never-resolved", Liveness: "A participant drops decisions.";
    NeverAsks = "never-asks", Liveness: "A participant never asks what became of what it holds.";
    MissingIgnored = "missing-ignored", Liveness: "A coordinator does not resend what a participant lacks.";
    NeverRelayed = "never-relayed", Liveness: "Messages between two leaders only take the link between them.";
    AbortIsFinal = "abort-is-final", Safety: "The end of an attempt is answered as the end of its id.";
    UnknownBundleEnded = "unknown-bundle-ended", Safety:
        "A target acknowledges a commit in a bundle that it does not know.";
    BundleEndTooEarly = "bundle-end-too-early", Safety:
        "The target is told the end of a bundle before that is applied at home.";
    BundleIgnoresAttempt = "bundle-ignores-attempt", Safety: "A bundle decides an id that an attempt is deciding.";
    LateBundleDecided = "late-bundle-decided", Safety:
        "A home applies the decision on a bundle that a lagging coordinator has proposed for an earlier leadership.";
    BundleDecidedTwice = "bundle-decided-twice", Safety: "A late vote on a bundle causes a second decision.";
    BundlesForgotten = "bundles-forgotten", Safety: "A new leader does not take over the ends of decided bundles.";
    BundleAborted = "bundle-aborted", Safety:
        "A coordinator presumes the abort of a bundle whose decision is proposed.";
    BundleAwaitsAllVotes = "bundle-awaits-all-votes", Liveness:
        "No bundle is decided without all votes, so a lost group keeps the others in doubt.";
    BundleDatedAtHome = "bundle-dated-at-home", Safety: "The date of a bundled commit ignores the dates of its votes.";
    BundlesUnbounded = "bundles-unbounded", Safety: "A target holds any number of one home's items in doubt.";
    LaterLeavesAtOnce = "later-leaves-at-once", Liveness:
        "An item that only its own bundle was in the way of becomes an attempt, instead of taking the next bundle.";
    MovedSideSkipped = "moved-side-skipped", Safety:
        "A home commits an item of a bundle without those of its own sides that have moved away.";
    OwnIdIsPlain = "own-id-is-plain", Safety: "A transfer with an id of its own is posted without looking that id up.";
    PlainNeverWaits = "plain-never-waits", Safety: "A plain payment ignores what is in doubt on its accounts.";
    BatchedVotesAllYes = "batched-votes-all-yes", Safety:
        "A participant lists a refusal among the yes votes of a step batch.";
    BatchedVotesAtFirst = "batched-votes-at-first", Safety:
        "The votes of a step batch have the timestamp of the first one, not the greatest.";
    BatchedCommitsEarly = "batched-commits-early", Safety:
        "Commits are sent to the participants together with their proposal, before a cancel is ruled out.";
    BundleEndsTogether = "bundle-ends-together", Liveness:
        "No transaction is decided until all that began with it have their votes, so a lost group keeps others in doubt.";
    StepBatchHasOneUser = "step-batch-has-one-user", Safety:
        "All transactions of a step batch get the grant of its first one.";
    VotedAfterEnd = "voted-after-end", Safety: "A target reserves a late copy of a bundle that it has ended.";
    OutcomeLeavesHeld = "outcome-leaves-held", Safety:
        "The outcome of a transfer in a bundle does not end an attempt that is held under its id.";
    // The ledger.
    RunLostInMerge = "run-lost-in-merge", Safety: "Of the runs of ids that are merged one is left out.";
    FilterForgets = "filter-forgets", Safety: "The filter of a run does not know all of its ids.";
    HoleIsGap = "hole-is-gap", Safety: "A page of the history that cannot be read counts as gaps.";
    UnpackingUnchecked = "unpacking-unchecked", Safety:
        "A page of the history unpacks to other rows than were packed, and no checksum of its rows is verified.";
    GapsTooEarly = "gaps-too-early", Safety:
        "A repair takes the gaps of a replica that has applied more entries.";
    CopyWithOwnSeed = "copy-with-own-seed", Safety: "A new replica searches copied indexes with its own hashes.";
    CopyNotVerified = "copy-not-verified", Safety: "A new replica does not check the files that it copies.";
    RepairInPlace = "repair-in-place", Safety: "A repair changes the file that the last snapshot links.";
    ChunksMixed = "chunks-mixed", Safety: "A repair mixes the pages of two replicas in a garbage-collected chunk.";
    UnknownDatesEmpty = "unknown-dates-empty", Safety:
        "Rows whose attribute file cannot be opened match no period.";
    SummaryOfLastRun = "summary-of-last-run", Safety: "A summary of dates covers only the last of its runs.";
    RebuildSkipsHoles = "rebuild-skips-holes", Safety: "A rebuilt run lacks the ids of unreadable rows.";
    HoleStopsSnapshots = "hole-stops-snapshots", Liveness:
        "No snapshot is taken while the history has a hole.";
    FenceOffByOne = "fence-off-by-one", Safety: "The first id of a page is looked for in the page before.";
    WaitingUnknown = "waiting-unknown", Crash: "What waits is not recognised when it comes again.";
    AnsweredWhileWaiting = "answered-while-waiting", Safety: "A batch is answered while some of it waits.";
    RejectionNotRecorded = "rejection-not-recorded", Safety: "A rejection is answered and not recorded.";
    CancelNotRecorded = "cancel-not-recorded", Safety: "A cancel is answered and not recorded.";
    CancelledUnderWay = "cancelled-under-way", Crash: "A cancel does not see what is under way.";
    RejectedAtLow = "rejected-at-low", Safety: "A debit is rejected while a credit is in doubt.";
    CreditInDoubtSpent = "credit-in-doubt-spent", Safety: "A credit in doubt can be spent.";
    DebitInDoubtFree = "debit-in-doubt-free", Safety: "A debit in doubt takes nothing off.";
    ReadInDoubt = "read-in-doubt", Safety: "A read is served while something is in doubt.";
    ReadAddsOutcomes = "read-adds-outcomes", Safety: "A read adds later outcomes to an earlier value.";
    ReadOmitsPrepares = "read-omits-prepares", Safety: "A read leaves out what was prepared later.";
    ReceivedNotCounted = "received-not-counted", Crash: "What comes from other groups is not counted.";
    // Keys and transactions.
    ConditionUnlocked = "condition-unlocked", Safety: "What a condition is about is not locked.";
    FloorsNotKept = "floors-not-kept", Safety: "A change may break a prepared transaction's condition on a balance.";
    ConditionIgnoresDoubt = "condition-ignores-doubt", Safety:
        "A condition on a balance is evaluated although a transaction in doubt could break it.";
    SharedLockFree = "shared-lock-free", Safety: "A shared lock excludes nobody.";
    WaitsInAnyGroup = "waits-in-any-group", Safety: "An attempt that asks all groups at once may wait in each.";
    OrderedAttemptResumed = "ordered-attempt-resumed", Safety:
        "A new leader asks all groups of an ordered attempt at once.";
    BlockedRetriedAtOnce = "blocked-retried-at-once", Safety: "The retry of a blocked attempt is not ordered.";
    ScanUnlocked = "scan-unlocked", Safety: "A scan does not lock its range.";
    SwapValuesIgnored = "swap-values-ignored", Safety:
        "A swap writes what its own group knows of the other one, not what was decided.";
    QueryInDoubt = "query-in-doubt", Safety: "A query is answered while something is in doubt.";
    VersionsStay = "versions-stay", Safety: "Writing a key does not change its version.";
    RepliesForgotten = "replies-forgotten", Safety: "What a transaction has yielded is not kept.";
    LocksNotHeld = "locks-not-held", Safety: "Keys are let go when their group has voted.";
    WrittenAtPrepare = "written-at-prepare", Safety: "Keys are written when they are prepared.";
    SnapshotForgetsDoubt = "snapshot-forgets-doubt", Safety: "A snapshot has nothing that is in doubt.";
    // Limits.
    ScanEndUncounted = "scan-end-uncounted", Safety:
        "The key at which a scan continues does not count towards the size of its reply.";
    QueueUnbounded = "queue-unbounded", Safety: "The queue of waiting operations ignores its configured limit.";
    BudgetWithoutEnd = "budget-without-end", Liveness: "A user's budget in an entry never runs out.";
    // Planning.
    JudgedOnOwnSample = "judged-on-own-sample", Safety:
        "A reshard plan is evaluated on the transactions that it was made from.";
    // Consistency levels.
    SessionBelowToken = "session-below-token", Safety:
        "A replica reads for a session before it has applied what the session knows.";
    AgeFromAnswer = "age-from-answer", Safety:
        "The age of a state counts from the leader's answer, not from the question.";
    AgeUnconfirmed = "age-unconfirmed", Safety:
        "A leader tells how far the group is without a quorum round.";
    AllOnMajority = "all-on-majority", Safety: "What is to be on every replica is answered when a majority has it.";
    // Holds.
    PostedAfterExpiry = "posted-after-expiry", Safety: "A pending transfer is posted or voided after its time.";
    RestHeld = "rest-held", Crash: "What a posting in part leaves over stays reserved.";
    VoidedTwice = "voided-twice", Crash: "What was voided can be ended once more.";
    PendingUnlocked = "pending-unlocked", Crash: "Whoever ends a pending transfer does not lock it.";
    ChainInPart = "chain-in-part", Safety: "Of a chain only the first transfer is posted.";
    ClosedForDebitsOnly = "closed-for-debits-only", Safety: "A closed account takes credits.";
    ExpiryNotTold = "expiry-not-told", Liveness:
        "The coordinator is not notified that a hold has expired.";
    ExpiredOnOneSide = "expired-on-one-side", Safety:
        "The debit account's group ends a pending transfer whose time is over by itself.";
    // Rights.
    ClaimedLedgerTrusted = "claimed-ledger-trusted", Safety:
        "Only the ledger that a transfer names is checked, not that of its accounts.";
    KeysUnbounded = "keys-unbounded", Safety: "Every user may use every key.";
    ReservedKeysWritable = "reserved-keys-writable", Safety: "A user writes a chart or metadata without an update.";
    LedgerKeysOpen = "ledger-keys-open", Safety: "A ledger's chart is governed like any other key.";
    FloorUnchecked = "floor-unchecked", Safety: "Every user who may pay can pay from an account without a floor.";
    RefundUnchecked = "refund-unchecked", Safety: "A payment's home believes what a refund's proof says was paid.";
    AmountsUnbounded = "amounts-unbounded", Safety: "Every user may move every amount.";
    ParticipantTrusts = "participant-trusts", Safety: "A participant leaves the user's rights to the coordinator.";
    CancelUnchecked = "cancel-unchecked", Safety: "A user may cancel the ids of any ledger.";
    ReadUnchecked = "read-unchecked", Safety: "A query is not checked against the user's ledgers and keys.";
    BundleHasOneUser = "bundle-has-one-user", Safety: "All transfers of a bundle get the grant of its first one.";
    DenialIsFinal = "denial-is-final", Safety: "A denied transfer is recorded as rejected.";
    // Names.
    NameAtFirstAccount = "name-at-first-account", Safety:
        "A named transaction has its identity from its first account, like any other.";
    NameHomeOpen = "name-home-open", Safety: "A call without the name may use the identity of a name.";
    NamesUnbounded = "names-unbounded", Safety: "Every user may use every name.";
    LabelUnchecked = "label-unchecked", Safety:
        "An account whose number is derived from a name may be created in any ledger.";
    AnyOutcomeCommits = "any-outcome-commits", Safety: "A name that was rejected counts as committed in a condition.";
    HiddenNameCounts = "hidden-name-counts", Safety:
        "A condition on a name holds although the user may not read its record.";
    ReversalUnordered = "reversal-unordered", Safety:
        "A reversal takes effect although its payment has no outcome yet.";
    RepeatRedated = "repeat-redated", Safety: "The retry of a named transaction gets today's date.";
    BlameNotStored = "blame-not-stored", Safety: "The row of a rejection lacks its cause.";
    CancelWithoutRecord = "cancel-without-record", Safety: "A cancelled name gets no record.";
    AvailableIgnoresHolds = "available-ignores-holds", Safety:
        "A condition on the available amount compares the balance.";
    PosterImports = "poster-imports", Safety: "Every poster may set an effective date.";
    // The rules of named payments.
    ReversalIgnoresSlot = "reversal-ignores-slot", Safety:
        "A reversal counts only the latest of the earlier ones against the payment.";
    ChargebackUncapped = "chargeback-uncapped", Safety:
        "A forced reversal that has lost a race does not count the earlier refunds.";
    CancelledSlotCounts = "cancelled-slot-counts", Safety:
        "A slot that a raw client has cancelled counts as a full reversal.";
    TakenSlotConflicts = "taken-slot-conflicts", Safety: "A taken slot is reported as a reused name.";
    LocalReadRefuses = "local-read-refuses", Safety:
        "A capture or reversal is refused because a lagging replica lacks the earlier payment.";
    ReusedNameReplayed = "reused-name-replayed", Safety:
        "Another request under a used name gets the first one's receipt.";
    SweepReplayConflicts = "sweep-replay-conflicts", Safety:
        "A repeated sweep that finds another amount takes its own record for a conflict.";
    SweepIgnoresHolds = "sweep-ignores-holds", Safety: "A sweep asks for the whole balance, including what is held.";
    LostRaceRecorded = "lost-race-recorded", Safety: "A failed guard becomes the outcome of a name.";
    SourceSkipped = "source-skipped", Safety: "A later source pays, although an earlier one has been refilled.";
    CaptureLeavesRest = "capture-leaves-rest", Safety: "A capture of zero leaves its transfer of the hold open.";
    HoldReversed = "hold-reversed", Safety: "A hold can be reversed like a payment.";
    // Accounts that change, and closed periods.
    UpdateUnlocked = "update-unlocked", Safety: "An update neither waits for what is in doubt, nor locks its account.";
    RejectedByOldTerms = "rejected-by-old-terms", Safety:
        "A limit or a freeze rejects a payment while its update is in doubt.";
    FloorBindsCredits = "floor-binds-credits", Safety: "An account below its floor refuses even a top-up.";
    SweepUnguarded = "sweep-unguarded", Safety: "A sweep relies on the account's floor, which a limit lowers.";
    FreezeByNetEffect = "freeze-by-net-effect", Safety: "A freeze lets a debit pass that a credit makes up for.";
    ForgedUpdateReplayed = "forged-update-replayed", Safety: "A record without an update answers a request with one.";
    RecordedUndrained = "recorded-undrained", Safety: "A closing is summed first, and recorded as soon as it is fenced.";
    TotalsBeyondClosing = "totals-beyond-closing", Safety: "A closing's totals include later postings.";
    ClosingNotResumed = "closing-not-resumed", Liveness: "A new leader ignores the closings that were accepted before.";
    ClientFences = "client-fences", Safety: "A client with all rights can set a fence.";
    FencesStay = "fences-stay", Safety: "A shard arrives without the fences of its source.";
    FenceBeforeOutcome = "fence-before-outcome", Safety:
        "The repeat of a committed transfer is rejected once its period is closed.";
    HoldPassesFence = "hold-passes-fence", Safety: "A capture posts into a closed period.";
    KeptChartIgnored = "kept-chart-ignored", Safety: "A report of a closed period uses the current chart.";
    ClosingReadLast = "closing-read-last", Safety: "A report reads the closing date after its sums.";
    // Moves of shards and accounts.
    ServesUndecided = "serves-undecided", Safety:
        "The target serves a shard as soon as its copy is complete, without the source's decision.";
    FrozenForGood = "frozen-for-good", Liveness:
        "A shard that an earlier leader has frozen stays frozen.";
    OlderSealCounted = "older-seal-counted", Safety:
        "The copy that was complete in an earlier attempt counts for the present one.";
    FrozenInDoubt = "frozen-in-doubt", Safety: "A shard is frozen before everything in it is decided.";
    WrittenWhileFrozen = "written-while-frozen", Safety: "A frozen shard takes transfers within its group.";
    ImportWithoutCursor = "import-without-cursor", Safety:
        "A piece is imported even if it is not the next one.";
    UnequalCopyAccepted = "unequal-copy-accepted", Safety:
        "A copy that lacks a key counts as complete, because it is not compared with its seal.";
    ChangesLeftOut = "changes-left-out", Safety: "Later rounds only copy new accounts, not changed ones.";
    DeletionsLeftOut = "deletions-left-out", Safety: "Keys that are deleted during a move stay in the copy.";
    OutcomesStay = "outcomes-stay", Safety: "Rejections and cancelled ids do not move with their shard.";
    RepliesStay = "replies-stay", Safety: "The replies of transactions do not move with their shard.";
    ExpiresWhileFrozen = "expires-while-frozen", Safety: "Pending transfers of a frozen shard expire.";
    DepartedRowsCount = "departed-rows-count", Safety:
        "Lists include the rows that stayed behind when a shard left.";
    PassSkipsSlowExport = "pass-skips-slow-export", Safety:
        "The shared pass over the history goes past a move that has no space for its rows.";
    SweepDropsCredits = "sweep-drops-credits", Safety:
        "The clean-up removes a transfer whose debit account has left, although its credit account is here.";
    SumsNotCarried = "sums-not-carried", Safety:
        "The money in an arriving shard does not count as sent or received.";
    DepartedIsMissing = "departed-is-missing", Safety:
        "The birth shard takes an account that has left for one that does not exist.";
    HostTermTooLow = "host-term-too-low", Safety: "The generation of an account's new shard need not exceed that of its former shard.";
    AccountOutcomesStay = "account-outcomes-stay", Safety:
        "Rejections and cancelled ids do not move with their account.";
    AccountRepliesStay = "account-replies-stay", Safety: "The replies of transactions do not move with their account.";
    HoldsStay = "holds-stay", Safety:
        "The creation of an account, and its pending transfers that have ended, do not move with it.";
    RecordStays = "record-stays", Safety: "The outcome of a name moves with its shard, and its record does not.";
    NamesStay = "names-stay", Safety:
        "The outcomes and records of names do not move with the account that is their home.";
    HomeAtBirthShard = "home-at-birth-shard", Safety:
        "The birth shard still answers for the names of an account that has left.";
    AccountHomeOpen = "account-home-open", Safety:
        "A call without the name may use the identity of a name that says its home.";
    ExpiryWithoutRow = "expiry-without-row", Safety: "A pending transfer that expires leaves no row in the history.";
    ClosingWithoutRow = "closing-without-row", Safety: "Closing or opening an account leaves no row in the history.";
    LateEntriesLeftOut = "late-entries-left-out", Safety:
        "A statement opens with a stored balance, without the later postings with earlier dates.";
    HoldExpiresWhileFrozen = "hold-expires-while-frozen", Safety: "Pending transfers of a frozen account expire.";
    RelocatedUnchecked = "relocated-unchecked", Safety:
        "A group votes on an attempt that names an account's former shard.";
    StayIgnored = "stay-ignored", Safety: "The rows of a cancelled copy count, if they are late enough.";
    EndedMoveForgotten = "ended-move-forgotten", Liveness: "A late offer of an account move begins another copy.";
    HostMovesAway = "host-moves-away", Safety: "A shard may move while accounts move to or from it.";
    CrossingsIgnored = "crossings-ignored", Safety: "A read of all shards counts although it has one end of a move.";
    TokenNamesHost = "token-names-host", Safety: "Session tokens name an account by its present shard.";
    MoveForgottenEarly = "move-forgotten-early", Liveness:
        "The source deletes the record of a move before the target has acknowledged its end.";
    ClosedWithRecord = "closed-with-record", Safety:
        "A group closes although another one has not acknowledged one of its decisions.";
    // The cut.
    DatesAsTimestamps = "dates-as-timestamps", Safety: "Changes are ordered by their dates.";
    DecisionNotRaised = "decision-not-raised", Safety: "A decision does not raise the timestamps of its groups.";
    ReadNotRaised = "read-not-raised", Safety: "A decision does not raise the timestamp of a group that only reads.";
    VoteStampedOnArrival = "vote-stamped-on-arrival", Safety:
        "A vote has the timestamp of its prepare's arrival, even after waiting.";
    OutcomeStampedLocally = "outcome-stamped-locally", Safety: "An outcome gets a timestamp of its own.";
    NestedOutcomeAlone = "nested-outcome-alone", Safety:
        "The outcome of a transfer inside a transaction does not name the transaction.";
    ArrivalNotRaised = "arrival-not-raised", Safety: "An arriving shard or account does not raise the timestamp.";
    RaisedToFreeze = "raised-to-freeze", Safety:
        "An arrival raises the timestamp to that of the copied rows, not to that of the commit.";
    KeyChangesStay = "key-changes-stay", Safety: "The recent changes of keys do not move with their shard.";
    DropNotReported = "drop-not-reported", Safety: "A shard drops changes of keys without remembering it.";
    MarkPassesVote = "mark-passes-vote", Safety: "The watermark ignores prepared transactions.";
    MarkPassesBundle = "mark-passes-bundle", Safety: "The watermark ignores open bundles.";
    MarkFromLeadersClock = "mark-from-leaders-clock", Safety:
        "A leader takes its clock for the watermark, without an entry.";
    NowFromMarks = "now-from-marks", Safety:
        "The present cut is derived from the watermarks, not from the greatest timestamps.";
    CutByGroups = "cut-by-groups", Safety: "A reader asks each group once, not each shard.";
    CompleteInDoubt = "complete-in-doubt", Safety: "A period counts as complete while a transaction of it is in doubt.";
    // Reports.
    ReportBeyondCut = "report-beyond-cut", Safety: "A report subtracts postings that are not below its cut.";
    ReportOfAnyEpoch = "report-of-any-epoch", Safety: "A report continues although something has moved.";
    RunsByPostingDate = "runs-by-posting-date", Safety:
        "A report by effective dates skips runs of rows by their dates of posting.";
    ReportBeforePeriodEnds = "report-before-period-ends", Safety:
        "A report calls a period complete that has not ended in every group.";
    // The change stream.
    HoldingsIgnored = "holdings-ignored", Safety: "A reader accepts watermarks that do not cover each shard once.";
    RowsBeyondMark = "rows-beyond-mark", Safety: "A replica returns the rows of a window that its watermark has not passed.";
    RowsOfAnyEpoch = "rows-of-any-epoch", Safety:
        "A replica returns rows although its shards are not those of the watermark.";
    DepartedRowsRead = "departed-rows-read", Safety: "The stream has the outcomes that a move has left behind.";
    TrimNotPassedOn = "trim-not-passed-on", Safety: "A page does not say that changes of keys are missing.";
    BookmarkSkips = "bookmark-skips", Safety: "A reader's bookmark passes rows that belong to a later window.";
    ListByPosition = "list-by-position", Safety:
        "A list takes the positions of records for their order, and stops at the first older one.";
    OutcomesUnfiltered = "outcomes-unfiltered", Safety:
        "The stream shows every reader all outcomes, because they have no ledger.";
    NewerLevelRead = "newer-level-read", Safety: "A reader continues at a format version above its own.";
    SidesPairedById = "sides-paired-by-id", Safety: "A reader pairs the sides of postings by their ids alone.";
    DerivedIdTaken = "derived-id-taken", Safety:
        "An operation may have the id that its transaction derives for another one.";
    DateUnbounded = "date-unbounded", Safety: "Effective dates and expiries may be after 9998.";
    // Format versions.
    LeaderWritesOwnLevel = "leader-writes-own-level", Safety:
        "A leader writes entries for the format version of its build, not of its group.";
    ApplyFollowsBuild = "apply-follows-build", Safety:
        "A replica applies entries by the format version of its build, not of its group.";
    RaisedByMajority = "raised-by-majority", Safety: "An upgrade is finalized once a majority of the replicas supports it.";
    MessageOfOwnLevel = "message-of-own-level", Safety:
        "A message to another group is written for the format version of its sender.";
    MoveAcrossLevels = "move-across-levels", Safety: "A group takes pieces that are written for another format version.";
    // Backup and restore.
    StaleScan = "stale-scan", Safety: "A replica returns a page of keys although its watermark is below the backup's end.";
    ScanKeepsOldKeys = "scan-keeps-old-keys", Safety: "A scan is added to the keys from before the gap.";
    CutInGap = "cut-in-gap", Safety: "A cut counts as restorable although its keys are not known.";
    OutcomesUnchecked = "outcomes-unchecked", Safety: "A check of a backup compares sums, but not outcomes.";
    BalancesCopied = "balances-copied", Safety:
        "Restored running balances begin with a copy of the totals after their transaction, and are not recomputed.";
    EmptyFounderAccepted = "empty-founder-accepted", Safety:
        "`init` creates a restored cluster although a founder has no finished restore.";
    UnequalFoundersAccepted = "unequal-founders-accepted", Safety:
        "`init` creates a restored cluster although two founders have different states of a group.";
    RestoredClockNotRaised = "restored-clock-not-raised", Safety:
        "A restored group takes its dates and timestamps from the new nodes' clocks alone.";
    RestoredFencesNotRaised = "restored-fences-not-raised", Safety: "A restored group has no fences for closed periods.";
    OldCursorAccepted = "old-cursor-accepted", Safety:
        "A restored cluster takes a cursor of the old one that is beyond its cut.";
    // Revisions, expiry and lists of keys.
    RevisionUnchecked = "revision-unchecked", Safety: "A condition on a revision holds for any key that exists.";
    RevisionsIgnoreRestores = "revisions-ignore-restores", Safety:
        "A restored cluster continues its revisions at the cut, and so below those that were lost.";
    RenewalKeepsExpiry = "renewal-keeps-expiry", Safety: "A key that is written again still expires at its old date.";
    KeyExpiresWhileLocked = "key-expires-while-locked", Safety: "A key expires while a prepared transaction depends on it.";
    KeyExpiresWithoutRow = "key-expires-without-row", Safety: "The expiry of a key is missing from the change stream.";
    ExpiriesStayBehind = "expiries-stay-behind", Liveness: "The keys of a shard that has moved never expire.";
    ListMissesShard = "list-misses-shard", Safety: "A list of keys is merged although a shard has moved meanwhile.";
    // Recovery from a lost majority.
    RecoverPresumesAbort = "recover-presumes-abort", Safety:
        "A recovery aborts what is still in doubt somewhere, although a group has committed it.";
    RecoverIgnoresOpenItems = "recover-ignores-open-items", Safety:
        "A recovery does not complete a payment whose sides a healthy group still holds in a bundle.";
    RecoverIgnoresRecords = "recover-ignores-records", Safety:
        "A recovery completes transactions only from their postings, not from the records of names.";
    RecoverKeepsHalf = "recover-keeps-half", Safety:
        "A recovery keeps a committed transaction although some of its effects are lost.";
    RecoverSkipsEntry = "recover-skips-entry", Safety: "A recovery leaves out all of an entry that panics.";
    RecoverTrustsTail = "recover-trusts-tail", Safety: "A recovery adopts everything that a survivor has accepted.";
    RecoverCountsOldCopy = "recover-counts-old-copy", Safety:
        "A recovery counts a disk as a voter although another one proves that it is an old copy.";
    RecoverClaimsNoLoss = "recover-claims-no-loss", Safety:
        "A recovery says that nothing is lost if every group has a majority of disks.";
    RecoverStaleKeys = "recover-stale-keys", Safety: "A recovery takes the keys of a shard from its oldest copy.";
    // Erasure.
    IdleGroupKeepsValues = "idle-group-keeps-values", Safety: "An idle leader logs no entry when an old value is due.";
    IdleLogKeepsValues = "idle-log-keeps-values", Safety: "A log stays in its segment until that is full.";
    // The placer.
    OrderedBeforeLogged = "ordered-before-logged", Safety: "The placer orders a step before it is logged.";
    // Creating a cluster.
    EmptiedFounderVotes = "emptied-founder-votes", Safety:
        "A founder that was emptied after `init` helps to begin its group.";
    OutdatedInitObeyed = "outdated-init-obeyed", Safety:
        "An empty node obeys an order that was meant for its earlier state.";
    InitIgnoresRecord = "init-ignores-record", Safety: "`init` creates a second cluster when all volumes are missing.";
    // The access list.
    AccessHearsayTaken = "access-hearsay-taken", Safety: "A node takes the access list from any peer.";
    AccessNumbersCompared = "access-numbers-compared", Liveness:
        "A node keeps the access list of a replaced placement group, because its number is higher.";
}

impl Bug {
    /// Whether it is enabled in this process.
    pub fn is_planted(self) -> bool {
        planted::is_planted(planted::hash(self.identifier()))
    }

    pub fn from_name(name: &str) -> Option<Bug> {
        Bug::ALL.iter().copied().find(|bug| bug.name() == name)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_bug_has_a_unique_lowercase_name() {
        let names: BTreeSet<&str> = Bug::ALL.iter().map(|bug| bug.name()).collect();
        assert_eq!(names.len(), Bug::ALL.len());
        for bug in Bug::ALL {
            assert_eq!(Bug::from_name(bug.name()), Some(*bug));
            assert!(bug.name().bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-'), "{}", bug.name());
            assert!(bug.description().ends_with('.'), "{}", bug.description());
        }
        assert_eq!(Bug::from_name("no-such-bug"), None);
    }
}
