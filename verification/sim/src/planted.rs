//! Hunts for planted bugs, to prove that the simulator finds bugs that are known to exist.
//!
//! One bug at a time is planted for the whole process, and seeds are run from a first one on until one shows it. The
//! first seed that shows it is the same on every machine, with any number of threads.

use std::fmt;
use std::panic;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::bugs::{Bug, BugImpact};
use drachma_protocol::planted::plant;

use crate::bundle_trials;
use crate::checkers::{Violation, ViolationClass, plans};
use crate::disk::trials;
use crate::model::{self, ModelName, Options};
use crate::plan::{Overrides, Plan};
use crate::run::Simulation;
use crate::trace::TraceRetention;

#[derive(Clone, Copy, Debug)]
pub struct Seeds {
    pub from: u64,
    pub count: u64,
    pub threads: usize,
}

#[derive(Clone, Debug)]
pub struct HuntResult {
    pub bug: Bug,
    /// The first seed that showed it, with the violation.
    pub found: Option<(u64, Violation)>,
    /// The number of seeds tried, including the one that showed it.
    pub seeds: u64,
    pub time: Duration,
}

/// Only one bug can be planted in a process at a time.
static PLANTING_LOCK: Mutex<()> = Mutex::new(());

/// While it exists, this bug and no other is planted, or none is, and no other thread of the process can plant one.
/// Panics of roles are not printed: they are what the hunt looks for.
pub struct PlantedBugGuard {
    _lock: MutexGuard<'static, ()>,
}

impl PlantedBugGuard {
    /// Waits until no other thread has a bug planted.
    pub fn new(bug: Option<Bug>) -> PlantedBugGuard {
        let lock = PLANTING_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        panic::set_hook(Box::new(|_| {}));
        plant(bug.map(Bug::identifier));
        PlantedBugGuard { _lock: lock }
    }
}

impl Drop for PlantedBugGuard {
    fn drop(&mut self) {
        plant(None);
        // Restores the default hook, unless this thread is itself unwinding.
        if !std::thread::panicking() {
            drop(panic::take_hook());
        }
    }
}

/// Some bugs need steps in an order so rare that the simulator takes thousands of seeds. A model goes through all
/// orders, so the one returned here looks for these, within these bounds.
fn modelled(bug: Bug) -> Option<(ModelName, Options)> {
    let usual = Options::of(ModelName::Commit);
    let bundles = Options { bundles: true, end_at_once: true, depth: Some(17), threads: 1, ..usual.clone() };
    let payments =
        Options { bundles: true, end_at_once: true, cancels: 0, lost: false, ..Options::of(ModelName::Bundles) };
    let members = Options::of(ModelName::Members);
    Some(match bug {
        Bug::DeposedPresumes => (ModelName::Commit, usual),
        Bug::OutcomeLeavesHeld | Bug::BundleDecidedTwice | Bug::BundlesForgotten | Bug::BundleEndTooEarly => {
            (ModelName::Commit, bundles)
        }
        Bug::VotedAfterEnd | Bug::BundleAborted => {
            (ModelName::Commit, Options { duplicates: 1, elections: 0, timers: 0, ..bundles })
        }
        Bug::BundleAwaitsAllVotes => (ModelName::Bundles, Options { commands: 1, lost: true, ..payments }),
        Bug::LaterLeavesAtOnce => (ModelName::Bundles, Options { commands: 4, ..payments }),
        Bug::BundleDatedAtHome => {
            (ModelName::Bundles, Options { invariants: vec!["decisions-follow-votes".to_owned()], ..payments })
        }
        // It only matters if the home is faulty.
        Bug::UnknownBundleEnded => {
            (ModelName::Commit, Options { invariants: vec!["ends-are-known".to_owned()], timers: 0, ..bundles })
        }
        Bug::OrderedAttemptResumed => (ModelName::Waiting, Options::of(ModelName::Waiting)),
        Bug::BundleEndsTogether => (ModelName::Bundles, Options::of(ModelName::Bundles)),
        // These only matter if a node is lost for good in the midst of a change, and the end of a run heals all of its
        // voters.
        Bug::NewMembersNotAsked | Bug::StrangersIgnored => (ModelName::Members, members),
        Bug::AdmissionNotSought => (ModelName::Members, Options { exchanged: 2, ..members }),
        // The simulator's budget never lets a majority lose its tail.
        Bug::LostTailsElect => {
            (ModelName::Members, Options { invariants: vec!["lost-tails".to_owned()], timers: 0, ..members })
        }
        _ => return None,
    })
}

/// Some bugs need damage beyond what seeds draw, a client that knows the log's layout, or a rare race between a bundle
/// and another change. A scripted trial finds them.
fn scripted(bug: Bug) -> Option<fn()> {
    trials::of(bug).filter(|_| damage_for(bug).is_none()).or_else(|| bundle_trials::of(bug))
}

/// Plants a bug and runs a trial, which passes without it.
pub fn by_trial(bug: Bug, trial: fn()) -> Option<Violation> {
    let [with, without] = [Some(bug), None].map(|bug| {
        let _planting = PlantedBugGuard::new(bug);
        panic::catch_unwind(trial).err()
    });
    let text = with.filter(|_| without.is_none())?.downcast_ref::<String>().cloned().unwrap_or_default();
    Some(Violation { checker: "trial", class: class_of(bug), text })
}

/// Plants a bug and looks for it. Seeds that do not pass without the bug are ignored. A bug that only a model or a
/// trial finds has seed 0, after 0 seeds.
#[expect(clippy::disallowed_methods, reason = "the duration of a hunt does not affect any run")]
pub fn hunt(simulation: &Simulation<'_>, bug: Bug, seeds: Seeds) -> HuntResult {
    let begun = Instant::now();
    if let Some((name, bounds)) = modelled(bug) {
        let found = by_model(bug, name, &bounds).map(|violation| (0, violation));
        return HuntResult { bug, found, seeds: 0, time: begun.elapsed() };
    }
    if let Some(trial) = scripted(bug) {
        let found = by_trial(bug, trial).map(|violation| (0, violation));
        return HuntResult { bug, found, seeds: 0, time: begun.elapsed() };
    }
    let end = seeds.from.saturating_add(seeds.count);
    let mut from = seeds.from;
    let found = loop {
        if bug == Bug::JudgedOnOwnSample {
            break (from..end).find_map(|seed| Some((seed, by_plan(bug, seed)?)));
        }
        let left = Seeds { from, count: end - from, ..seeds };
        let Some((seed, violation)) = find_seed(simulation, bug, left) else { break None };
        if passes_without_bug(simulation, &Plan { seed, with: overrides(bug) }) {
            break Some((seed, violation));
        }
        from = seed + 1;
    };
    let tried = found.as_ref().map_or(seeds.count, |(seed, _)| seed - seeds.from + 1);
    HuntResult { bug, found, seeds: tried, time: begun.elapsed() }
}

/// Plants a bug and looks for it, without checking that the seeds pass without it: for callers that know they do.
/// Returns the first seed that shows the bug, with the violation.
pub fn find_seed(simulation: &Simulation<'_>, bug: Bug, seeds: Seeds) -> Option<(u64, Violation)> {
    let _planting = PlantedBugGuard::new(Some(bug));
    first_failing_seed(simulation, &overrides(bug), seeds, |violation| shows(bug, violation))
}

/// Plants a bug and looks for it in a model, which holds without it.
fn by_model(bug: Bug, name: ModelName, bounds: &Options) -> Option<Violation> {
    let _planting = PlantedBugGuard::new(Some(bug));
    let report = model::check(name, bounds, &|_| {});
    let broken = report.verdicts.into_iter().find(model::PropertyResult::is_broken)?;
    Some(Violation { checker: "model", class: class_of(bug), text: broken.name.to_owned() })
}

fn class_of(bug: Bug) -> ViolationClass {
    if bug.impact() == BugImpact::Liveness { ViolationClass::Liveness } else { ViolationClass::Safety }
}

/// Looks for a bug of the planner, with a seed that passes without it.
fn by_plan(bug: Bug, seed: u64) -> Option<Violation> {
    let [with, without] = [Some(bug), None].map(|bug| {
        let _planting = PlantedBugGuard::new(bug);
        plans::find_overfitting(seed)
    });
    with.filter(|_| without.is_none())
}

fn passes_without_bug(simulation: &Simulation<'_>, plan: &Plan) -> bool {
    let _planting = PlantedBugGuard::new(None);
    simulation.run_plan(plan, TraceRetention::NOTHING, u64::MAX).verdict.has_passed()
}

/// Only plain transfers and reads, and no operators.
const BARE: &str = "stream=0,audits=0,books=0,disasters=0,payments=0,members=0,policies=0,placement=0,shard-moves=0,\
                    upgrade=0,erasure=0,names=0,levels=0,flurries=0,hostile=0,pending=0,keys=0,rights=0,loss=0";

/// What the runs need to show a bug, beyond what seeds draw.
///
/// # Panics
/// If a list in this file is invalid.
pub fn overrides(bug: Bug) -> Overrides {
    const PLAIN: &str = "upgrade=0,destroy=0,disasters=0,restore=0";
    let list = match (damage_for(bug), controls_for(bug)) {
        (Some(list), _) => format!("{PLAIN},controls=0,{list}"),
        // Damage and controls only make the other hunts slower.
        (None, Some(list)) => format!("{PLAIN},damage=0,pages=1,{list}"),
        (None, None) => {
            let list = reports_for(bug).or_else(|| focus_for(bug)).unwrap_or_else(|| options_for(bug).to_owned());
            // Most bugs show within seconds, and some only in few seeds. So short runs find them sooner.
            format!("damage=0,pages=1,controls=0,safety=20s,{list}")
        }
    };
    // In a stuck cluster, the bookkeeper may circle for minutes before that counts as a failure.
    let books = if bug.impact() == BugImpact::Liveness { "books=0" } else { "" };
    // These lists choose the length of a run, and reduce the cluster where the bug allows it.
    format!("size=large,stalls=0,delays=0,revisions=0,{list},{books}").parse().expect("it is a valid list")
}

/// The damage that shows a bug of healing.
fn damage_for(bug: Bug) -> Option<String> {
    const ALL_MANNERS: &str = "damage-by=flip+zeros+misdirected+lost-write+truncated+missing+read-error";
    const BUSY: &str = "kinds=none,loss=0,members=0,policies=0,clients=6,batch=20,pages=1,safety=20s,damage=200000";
    const SWEPT: &str = "groups=2,shard-moves=400000,damage-in=rows,scrub=6000000";
    let list = match bug {
        Bug::HoleIsGap => format!("{BUSY},groups=1,damage-in=rows"),
        // A new member gets the rows that its peer unpacks.
        Bug::UnpackingUnchecked => format!("{BUSY},groups=1,names=50,members=300000,damage=0"),
        Bug::CopyWithOwnSeed => format!("{BUSY},groups=1,members=300000,damage=0"),
        Bug::CopyNotVerified => format!("{BUSY},groups=1,members=300000,damage-in=rows+indexes,scrub=6000000"),
        Bug::GapsTooEarly => format!("{BUSY},{SWEPT}"),
        Bug::RepairInPlace => format!("{BARE},reads=0,pace=20,{BUSY},{SWEPT}"),
        // Only then has a chunk more than one page.
        Bug::ChunksMixed => format!("{BUSY},{SWEPT},pages=32,batch=100,safety=40s,damage-by=flip"),
        Bug::UnknownDatesEmpty => format!("{BUSY},groups=1,damage-in=indexes,damage-by=missing,scrub=6000000"),
        Bug::SummaryOfLastRun => format!("{BUSY},groups=1"),
        Bug::RebuildSkipsHoles => format!("{BUSY},groups=1,damage-in=rows+indexes,damage=50000"),
        Bug::HoleStopsSnapshots => format!("{BUSY},groups=1,damage-in=rows+snapshots,destroy=1"),
        Bug::RemovedBesideHole => "members=300000,damage=200000,damage-in=rows+snapshots+log".to_owned(),
        // Under load, new snapshots replace the damaged ones.
        Bug::ScrubSkipsLast => {
            "kinds=none,groups=1,operations=30,damage=1000000,damage-in=snapshots,scrub=300000".to_owned()
        }
        // Other disk faults would only be in its way.
        Bug::AcceptedCopyRefused => format!("{BUSY},groups=1,placement=0,moves=0,damage=3600000000,last-copy=1"),
        Bug::FloorIgnored => "damage=200000,damage-in=log,moves=200000,safety=20s".to_owned(),
        // The last record must be hit, just before a restart.
        Bug::TruncatedTailCut => "damage=100000,damage-in=tail,damage-by=flip,safety=20s".to_owned(),
        Bug::DamageOfOneGroup => "damage=100000,damage-in=tail,safety=20s".to_owned(),
        _ => return None,
    };
    Some(format!("{ALL_MANNERS},{list}"))
}

/// The load that shows a bug of updates or closings.
fn controls_for(bug: Bug) -> Option<String> {
    const BUSY: &str = "payments=500000,controls=300000,operations=5,rights=0,stream=0,audits=0,books=0,safety=20s";
    const STEADY: &str = "kinds=none,members=0,policies=0,shard-moves=0";
    let list = match bug {
        // The payment must overtake the decision on its way to the account's group.
        Bug::UpdateUnlocked | Bug::RejectedByOldTerms => format!("{STEADY},loss=50,straggler=50"),
        Bug::FloorBindsCredits | Bug::SweepUnguarded | Bug::FreezeByNetEffect | Bug::ForgedUpdateReplayed => {
            format!("{STEADY},loss=0")
        }
        // Only a transfer within a group takes that path.
        Bug::FenceBeforeOutcome => format!("{STEADY},loss=0,groups=1"),
        // A group must date an import later than another one dates the closing.
        Bug::RecordedUndrained => "kinds=wall-clock,replicas=1,members=0,policies=0,shard-moves=0,loss=0".to_owned(),
        Bug::ClosingNotResumed => "kinds=kill,members=0,policies=0,shard-moves=0,loss=0".to_owned(),
        // A group must get its first shard after a closing.
        Bug::FencesStay => "kinds=none,loss=0,members=1000000,new-groups=3,shard-moves=200000".to_owned(),
        _ => return None,
    };
    Some(format!("{BUSY},{list}"))
}

/// Many reports in a calm cluster. Under faults, few of them finish.
fn reports_for(bug: Bug) -> Option<String> {
    const CALM: &str = "kinds=none,loss=0,straggler=0,slow=0,members=0,policies=0,upgrade=0";
    let list = match bug {
        // A move must end between a report's cut and its last page.
        Bug::ReportOfAnyEpoch => "names=50,account-moves=50,shard-moves=100000",
        // A period must end just as it is reported, and a payment must follow at once.
        Bug::ReportBeforePeriodEnds => "shard-moves=0,moves=0,payments=200000",
        _ => return None,
    };
    Some(format!("{CALM},stream=0,audits=0,disasters=0,books=1000,safety=10s,{list}"))
}

/// One kind of operation, and little else. Among all kinds, these races take dozens of long runs.
fn focus_for(bug: Bug) -> Option<String> {
    const ACROSS: &str = "kinds=none,clients=4,pace=20,safety=10s";
    const LAGGING: &str = "kinds=partition+one-way+bridge+clog+swizzle,gap=300000";
    const ONE_GROUP: &str = "groups=1,clients=3,pace=10,batch=1,safety=30s";
    const QUIET: &str = "kinds=none,replicas=1,straggler=0,slow=0,moves=0,greedy=0,lacks-memory=0,holds=0";
    const CLOSINGS: &str = "groups=2,clients=1,operations=5,payments=500000,controls=300000,safety=10s";
    // Clients pause for about a second after each operation, so they only reach their pace with as many in flight.
    const CROWD: &str = "clients=4,pace=40,in-flight=40";
    const REVISIONS: &str = "kinds=none,groups=2,clients=3,pace=20,in-flight=4,revisions=100,safety=5s";
    let list = match bug {
        Bug::RevisionUnchecked | Bug::RenewalKeepsExpiry | Bug::KeyExpiresWithoutRow => format!("{REVISIONS},groups=1"),
        // A key must come due while a transaction across groups is in doubt.
        Bug::KeyExpiresWhileLocked => format!("{REVISIONS},loss=50"),
        Bug::ExpiriesStayBehind | Bug::ListMissesShard => {
            format!("{REVISIONS},shard-moves=200000,account-moves=0")
        }
        Bug::RevisionsIgnoreRestores => format!("{REVISIONS},groups=1,stream=40000,restore=1"),
        // Lost messages keep transactions in doubt for longer.
        Bug::ConditionUnlocked | Bug::ScanUnlocked | Bug::QueryInDoubt | Bug::VersionsStay => {
            format!("{ACROSS},loss=50,keys=100")
        }
        Bug::WaitsInAnyGroup | Bug::BlockedRetriedAtOnce => format!("{ACROSS},groups=3,keys=100"),
        Bug::FloorsNotKept | Bug::ConditionIgnoresDoubt => format!("{ACROSS},groups=2,loss=50,pending=100"),
        // Both accounts of a transfer must be outside the home of its name.
        Bug::RecoverIgnoresOpenItems => format!("{ACROSS},names=100,disasters=100"),
        // A hold must come due while one of its accounts is frozen for a move.
        Bug::ExpiresWhileFrozen | Bug::HoldExpiresWhileFrozen => {
            format!("{ACROSS},groups=2,pending=100,account-moves=100,shard-moves=400000,late-moves=300000")
        }
        Bug::RejectedAtLow => format!("{ACROSS},loss=50"),
        Bug::QueueUnbounded => format!("{QUIET},{CROWD},queue=2,batch=1,loss=50,keys=100,safety=2s"),
        // A refund of a committed name must come from one of the few users who cannot see it, or may not pay freely.
        Bug::HiddenNameCounts | Bug::RefundUnchecked => format!("{QUIET},{CROWD},groups=1,names=100,rights=200000"),
        Bug::HoldPassesFence | Bug::TotalsBeyondClosing | Bug::KeptChartIgnored | Bug::ClosingReadLast => {
            format!("{QUIET},{CLOSINGS}")
        }
        // Holds must take most of the guarded account, just before a payment from it.
        Bug::AvailableIgnoresHolds => format!("{ACROSS},groups=1,replicas=1,names=100,pace=40,safety=40s"),
        // The user of one ledger must read another's account, in a transaction that begins with a key of another group.
        Bug::ParticipantTrusts => format!("{ACROSS},keys=100,rights=50000"),
        // The clock of the group that only reads must be behind.
        Bug::ReadNotRaised => format!("{ACROSS},keys=100,replicas=1,kinds=wall-clock,gap=300000"),
        // A replica of the group that an account has left must lag.
        Bug::TokenNamesHost => format!(
            "{ACROSS},groups=2,batch=1,reads=50,levels=80,handed-tokens=50,account-moves=100,shard-moves=400000,\
             {LAGGING},safety=20s"
        ),
        // A replica must lag behind a change of a key while the keys are scanned.
        Bug::StaleScan => format!("{ACROSS},groups=1,keys=100,stream=10000,restore=0,loss=50,{LAGGING}"),
        // A prepare and its decision must both come again.
        Bug::OutcomeForgotten | Bug::CreditUnchecked => format!("{ACROSS},keys=100,straggler=0,echoes=1000,safety=5s"),
        Bug::FixedElectionDeadline => format!("{ONE_GROUP},delays=1,clients=1,safety=3s"),
        // A new member must catch up over a long link.
        Bug::FixedRetry => format!("{ONE_GROUP},calm=1,round-trip=1000000,members=2000000,safety=15s"),
        Bug::OlderRoundConfirms => format!("{ONE_GROUP},reads=50,kinds=pause+pause-point,gap=500000"),
        // A leader must be paused during a round, and find a later read beside the round's responses when it resumes.
        Bug::ReadJoinsRound => format!("{ONE_GROUP},reads=50,in-flight=10,pace=40,kinds=pause+pause-point,gap=500000"),
        Bug::AgeUnconfirmed => {
            format!("{ONE_GROUP},reads=50,levels=80,kinds=partition+one-way+bridge+pause+pause-point,gap=500000")
        }
        Bug::ReadWhileHandingOver => format!("{ONE_GROUP},reads=50,moves=200000"),
        Bug::RecoveredNotSynced => format!("{ONE_GROUP},kinds=crash-loop+failed-sync+power-loss,gap=200000"),
        // The operator only restores an old copy while all disks of the group are intact.
        Bug::OldCopyVotes => format!("{ONE_GROUP},kinds=none,greedy=0,repairs=100000"),
        Bug::TruncatedLogVotes => format!("{ONE_GROUP},destroy=0,damage=100000,damage-in=tail,safety=20s"),
        _ => return None,
    };
    Some(format!("{BARE},{list}"))
}

/// The options that show any other bug.
fn options_for(bug: Bug) -> &'static str {
    match bug {
        Bug::ScanEndUncounted | Bug::BudgetWithoutEnd => "greedy=1",
        Bug::RelocatedUnchecked | Bug::EndedMoveForgotten | Bug::StayIgnored => {
            "account-moves=100,shard-moves=400000,late-moves=300000"
        }
        Bug::NamesUnbounded | Bug::PosterImports | Bug::ReversalUnordered => "names=50,rights=300000",
        Bug::BatchedVotesAtFirst | Bug::BatchedVotesAllYes | Bug::BatchedCommitsEarly => "flurries=50,names=15",
        // A sweep must meet a hold that is still open.
        Bug::SweepIgnoresHolds | Bug::ChargebackUncapped => "payments=100000,operations=5,safety=10s",
        // A source must change between a payment's read and its transaction.
        Bug::LostRaceRecorded | Bug::SourceSkipped => "payments=100000,operations=5,rights=0,safety=10s",
        // With changing rights, a record may rightly look absent.
        Bug::LocalReadRefuses => "payments=100000,operations=5,rights=0,safety=5s",
        Bug::FloorUnchecked => "names=50,rights=300000",
        Bug::AmountsUnbounded => "rights=300000",
        Bug::StepBatchHasOneUser => "flurries=50,names=15,rights=300000",
        Bug::MarkFromLeadersClock | Bug::NowFromMarks | Bug::CompleteInDoubt => "audits=10000",
        Bug::CutByGroups | Bug::ArrivalNotRaised | Bug::RaisedToFreeze | Bug::KeyChangesStay => {
            "audits=10000,account-moves=50,shard-moves=200000"
        }
        Bug::RowsBeyondMark | Bug::TrimNotPassedOn | Bug::BookmarkSkips => "stream=10000",
        Bug::NewerLevelRead | Bug::ScanKeepsOldKeys | Bug::CutInGap | Bug::OutcomesUnchecked => "stream=40000",
        Bug::DerivedIdTaken | Bug::DateUnbounded => "hostile=50,upgrade=0,safety=5s",
        // Only the test format version lets duplicate postings in.
        Bug::SidesPairedById => "hostile=50,upgrade=30000,kinds=none,members=0,stream=40000,safety=8s",
        Bug::ListByPosition => "books=10000,names=50,account-moves=50,shard-moves=400000",
        Bug::ReportBeyondCut | Bug::RunsByPostingDate => "books=10000,payments=200000",
        Bug::ClientFences | Bug::LedgerKeysOpen | Bug::ReservedKeysWritable => "books=10000",
        Bug::OutcomesUnfiltered => "stream=10000,names=50",
        Bug::BalancesCopied | Bug::OldCursorAccepted => "stream=40000,restore=1,safety=10s",
        Bug::RestoredFencesNotRaised => {
            "stream=40000,restore=1,payments=500000,controls=300000,operations=5,safety=20s"
        }
        Bug::EmptyFounderAccepted | Bug::UnequalFoundersAccepted | Bug::RestoredClockNotRaised => {
            "groups=1,kinds=none,stream=10000,restore=1,safety=2s"
        }
        Bug::HoldingsIgnored | Bug::RowsOfAnyEpoch | Bug::DepartedRowsRead => {
            "stream=10000,account-moves=50,shard-moves=200000"
        }
        Bug::RecoverPresumesAbort | Bug::RecoverIgnoresRecords => "disasters=40,names=50",
        // Without moves, the stopped replica is the only witness of its rows.
        Bug::RecoverSkipsEntry => "disasters=40,shard-moves=0,policies=0,members=0",
        // A backup shows that the tail of a deposed leader was not chosen.
        Bug::RecoverTrustsTail => "disasters=40,stream=40000,shard-moves=0,policies=0,members=0",
        Bug::RecoverKeepsHalf => "disasters=40",
        // No other group may remember how far this one has come.
        Bug::RecoverCountsOldCopy | Bug::RecoverClaimsNoLoss => {
            "disasters=40,groups=1,placement=0,policies=0,members=0,shard-moves=0,stream=0,books=0,safety=5s"
        }
        // A backup or a move leaves a second copy of a shard.
        Bug::RecoverStaleKeys => "disasters=20,stream=40000,shard-moves=400000",
        Bug::AccountRepliesStay | Bug::NamesStay | Bug::HomeAtBirthShard => "account-moves=100,shard-moves=400000",
        // The first needs two moves out of one group at once.
        Bug::PassSkipsSlowExport | Bug::SweepDropsCredits => "account-moves=30,shard-moves=200000",
        // Balancing needs a whole period without an election or an event. This interval gives the long rest.
        Bug::NoRest => {
            "placement=1,policies=200000,shard-moves=1000000,account-moves=0,members=0,moves=0,kinds=none,loss=0"
        }
        Bug::LeaderWritesOwnLevel | Bug::ApplyFollowsBuild | Bug::RaisedByMajority => "upgrade=1000000",
        // An upgraded group must be full of holds while another one has not finalized the upgrade yet.
        Bug::MessageOfOwnLevel => "upgrade=1000000,holds=1",
        Bug::MoveAcrossLevels => "upgrade=1000000,shard-moves=400000",
        // The placement group must be replaced, which needs all nodes up, and so late that its successor logs fewer
        // lists.
        Bug::AccessNumbersCompared => {
            "placement=1,upgrade=0,members=10000000,shard-moves=0,policies=0,kinds=none,loss=0,operations=5,\
             payments=0,stream=0,audits=0,books=0,disasters=0,safety=30s"
        }
        Bug::OwnMemoryRejects => "holds=1000,lacks-memory=30",
        // The last change of a key must outlive the other work of its group.
        Bug::IdleGroupKeepsValues | Bug::IdleLogKeepsValues => "upgrade=0,erasure=10,kinds=none",
        Bug::FullGroupKeepsHolds => "holds=1",
        Bug::EmptiedFounderVotes => "groups=1,late-founders=20000,kinds=wipe,clients=1,operations=1,safety=1s",
        // These show before the first request, so the rest of a run can be short.
        Bug::OutdatedInitObeyed | Bug::InitIgnoresRecord => "groups=1,kinds=none,clients=1,operations=1,safety=1s",
        // With this interval, the disk of n1 is too full.
        Bug::DiskLimitIgnored => "placement=1,policies=200015,shard-moves=400000,members=0",
        // A new placer must find exactly one node down, and a spare free.
        Bug::SilenceInherited => {
            "placement=1,policies=200000,members=10000000,zones=0,moves=200000,shard-moves=0,loss=0"
        }
        _ => "",
    }
}

/// Whether a violation has the class expected of this bug: a bug that only blocks requests must show as a liveness
/// failure, and a bug that breaks safety as a safety failure, not as the standstill that may follow.
fn shows(bug: Bug, violation: &Violation) -> bool {
    (bug.impact() == BugImpact::Liveness) == (violation.class == ViolationClass::Liveness)
}

/// The first seed with such a violation. Seeds are started in order, and every smaller one is run to its end.
fn first_failing_seed(
    simulation: &Simulation<'_>,
    with: &Overrides,
    seeds: Seeds,
    wanted: impl Fn(&Violation) -> bool + Sync,
) -> Option<(u64, Violation)> {
    let next = AtomicU64::new(seeds.from);
    let best = Mutex::new(None::<(u64, Violation)>);
    let lock = || best.lock().unwrap_or_else(PoisonError::into_inner);
    let end = seeds.from.saturating_add(seeds.count);
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= end || lock().as_ref().is_some_and(|(found, _)| *found < seed) {
                return;
            }
            let outcome = simulation.run_plan(&Plan { seed, with: with.clone() }, TraceRetention::lines(0), u64::MAX);
            let Some(violation) = outcome.verdict.violation().cloned().filter(&wanted) else { continue };
            let mut best = lock();
            if best.as_ref().is_none_or(|(found, _)| seed < *found) {
                *best = Some((seed, violation));
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..seeds.threads.max(1) {
            scope.spawn(work);
        }
    });
    best.into_inner().unwrap_or_else(PoisonError::into_inner)
}

/// A row of the table; [`TABLE_HEADER`] is its header.
impl fmt::Display for HuntResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.bug.name();
        let time = self.time.as_secs_f64();
        let description = self.bug.description();
        match &self.found {
            Some((seed, Violation { checker, class, .. })) => {
                let seeds = self.seeds;
                let class = format!("{class:?}").to_lowercase();
                write!(f, "{name:26} {seeds:>6} {seed:>12}  {checker:14} {class:9} {time:>7.1}  {description}")
            }
            None => {
                let tried = format!("none of {}", self.seeds);
                write!(f, "{name:26} {tried:>19}  {:14} {:9} {time:>7.1}  {description}", "NOT FOUND", "")
            }
        }
    }
}

/// The header of the table whose rows [`HuntResult`]s print.
pub const TABLE_HEADER: &str =
    "bug                         seeds         seed  checker        class     seconds  what it does";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_options_of_every_hunt_are_valid() {
        for bug in Bug::ALL {
            assert!(!overrides(*bug).is_empty(), "{}", bug.name());
        }
    }
}
