//! Tests how the catalog accepts, schedules and ends cluster events, such as shard moves and replica replacements.

use super::*;
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::placement::event::{
    MembersGoal, MoveGoal, MovePace, MoveStats, REQUEST_BYTES, STEPS_LIMIT, StepOrder, TEXT_LIMIT,
};
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::wire::codec::from_slice;
use drachma_protocol::wire::frame::LIMIT_CLIENT;

use CatalogResult::{Repeated, Submitted};
use EventState::{Cancelled, Cancelling, Done, Failed, Paused, Running, Waiting};

const ORDER: StepOrder = StepOrder { verb: OrderKind::Start, group: GroupId(1), version: 1 };

/// The goal of moving a shard between two groups.
fn shard(shard: u16, from: u16, to: u16) -> Goal {
    Goal::Move(MoveGoal { shard: ShardId(shard), from: GroupId(from), to: GroupId(to) })
}

fn members(group: u16) -> Goal {
    Goal::Members(MembersGoal { group: GroupId(group), roles: vec![(NodeId(1), None)], even: false })
}

fn done() -> StepStage {
    StepStage::Done(MoveStats::default())
}

fn skipped(cause: SkipCause) -> StepStage {
    StepStage::Skipped(StepSkip::new(cause, "why"))
}

/// Stands in for the placement group's log: applies each command to a catalog, at a later date than the one before.
#[derive(Default)]
struct Log {
    catalog: Catalog,
    date: u64,
}

impl Log {
    fn apply(&mut self, command: CatalogCommand) -> CatalogResult {
        self.date += 1;
        self.catalog.apply(from_slice(&to_vec(&command)).unwrap(), Date(self.date))
    }

    fn order(&mut self, order: CatalogOrder) -> CatalogResult {
        self.apply(CatalogCommand::Order((order, EventAuthor::User(None))))
    }

    fn request(&self, kind: ClusterEventKind, goals: &[Goal]) -> EventRequest {
        EventRequest::new(self.date.into(), kind, self.date.to_string(), goals.to_vec())
    }

    fn submit(&mut self, kind: ClusterEventKind, goals: &[Goal]) -> CatalogResult {
        self.order(CatalogOrder::Submit(self.request(kind, goals).into()))
    }

    fn advance(&mut self, event: u64, step: u32, stage: StepStage) -> CatalogResult {
        let version = self.catalog.event(event).unwrap().version;
        self.apply(CatalogCommand::Advance(EventAdvance { event, version, stages: vec![(step, stage)] }))
    }

    /// The state of each event in order of submission, and the number of the event that it waits for.
    fn states(&self) -> Vec<(EventState, Option<u64>)> {
        (1..).map_while(|number| self.catalog.event(number)).map(|event| (event.state, event.waits_for)).collect()
    }
}

#[test]
fn an_event_of_the_placer_is_refused_if_a_setting_or_a_cooldown_forbids_it() {
    let mut catalog = Catalog::default();
    let submit = |catalog: &mut Catalog, kind, date: u64| {
        let goals = vec![Goal::Move(MoveGoal { shard: ShardId(0), from: GroupId(1), to: GroupId(2) })];
        let order = CatalogOrder::Submit(EventRequest::new(1, kind, String::new(), goals).into());
        catalog.apply(CatalogCommand::Order((order, EventAuthor::Placer(Nothing {}))), Date(date))
    };
    catalog.policy.set(Setting::Repair, 0);
    assert_eq!(
        [ClusterEventKind::Balance, ClusterEventKind::Replace].map(|kind| submit(&mut catalog, kind, 1)),
        [INVALID; 2]
    );

    // With automatic balancing on, a shard may move once its cooldown has ended.
    catalog.policy.set(Setting::Balance, 2);
    catalog.load(CatalogRow::Rest((ShardId(0), Cooldown { since: Date(0), from: GroupId(2), doublings: 0 }))).unwrap();
    let end = catalog.policy.get(Setting::RestFor);
    let results = [end - 1, end].map(|date| submit(&mut catalog, ClusterEventKind::Balance, date));
    assert_eq!(results, [INVALID, Submitted(1)]);
}

#[test]
fn balancing_does_not_repeat_a_move_that_was_cancelled_or_has_failed() {
    let mut log = Log::default();
    log.order(CatalogOrder::Set(vec![(Setting::Balance, 2)]));
    let balance = |log: &mut Log, at: u16| {
        let order = CatalogOrder::Submit(log.request(ClusterEventKind::Balance, &[shard(at, 1, 2)]).into());
        log.apply(CatalogCommand::Order((order, EventAuthor::Placer(Nothing {}))))
    };
    assert_eq!(balance(&mut log, 0), Submitted(1));
    log.order(CatalogOrder::Cancel(1));
    assert_eq!([0, 1].map(|at| balance(&mut log, at)), [INVALID, Submitted(2)]);
    log.advance(2, 0, skipped(SkipCause::Refused));
    assert_eq!(balance(&mut log, 1), INVALID);
    log.date += log.catalog.policy.get(Setting::RestFor);
    assert_eq!(balance(&mut log, 1), Submitted(3));
}

#[test]
fn events_on_different_groups_run_together_and_the_others_in_order() {
    let mut log = Log::default();
    for goal in [shard(0, 1, 2), shard(1, 3, 4), shard(2, 2, 5), members(5)] {
        log.submit(ClusterEventKind::Move, &[goal]);
    }
    assert_eq!(log.states(), [(Running, None), (Running, None), (Waiting, Some(1)), (Waiting, Some(3))]);
    log.order(CatalogOrder::Pause(3));
    assert_eq!(log.states()[2..], [(Paused, None), (Running, None)]);
    log.order(CatalogOrder::Resume(3));
    log.advance(1, 0, done());
    assert_eq!(log.states(), [(Done, None), (Running, None), (Running, None), (Waiting, Some(3))]);
}

#[test]
fn a_repair_goes_before_all_other_events() {
    let mut log = Log::default();
    log.submit(ClusterEventKind::Move, &[shard(0, 1, 2)]);
    log.submit(ClusterEventKind::Replace, &[members(3)]);
    log.submit(ClusterEventKind::Replace, &[members(1), members(3)]);
    assert_eq!(log.states(), [(Waiting, Some(2)), (Running, None), (Waiting, Some(2))]);
    log.advance(2, 0, done());
    assert_eq!(log.states(), [(Waiting, Some(3)), (Done, None), (Running, None)]);
    log.order(CatalogOrder::Cancel(3));
    assert_eq!(log.states(), [(Running, None), (Done, None), (Cancelled, None)]);
}

#[test]
fn a_repeated_request_finds_its_event_and_sets_the_pace() {
    let mut log = Log::default();
    let first = log.request(ClusterEventKind::ScaleUp, &[shard(0, 1, 2), shard(1, 1, 2)]);
    let mut submit = |request: EventRequest| log.order(CatalogOrder::Submit(request.into()));
    assert_eq!([first.clone(), first.clone()].map(&mut submit), [Submitted(1), Repeated(1)]);
    assert_eq!(submit(EventRequest { id: 99, goals: vec![shard(7, 1, 2)].into(), ..first.clone() }), Repeated(1));

    // Requesting a goal of a paused event resumes that event.
    log.advance(1, 0, StepStage::Running(ORDER));
    log.order(CatalogOrder::Pause(1));
    assert_eq!(log.submit(ClusterEventKind::Move, &[shard(1, 1, 2)]), Repeated(1));
    assert_eq!(
        (log.states(), &log.catalog.open[&1].steps[0].stage),
        (vec![(Running, None)], &StepStage::Sending(ORDER))
    );

    // A request with a further goal is a new event, but its pace also applies to the event that it overlaps.
    let pace = MovePace { bytes_per_second: Some(9), longest_pause: None };
    let more = EventRequest { pace, ..log.request(ClusterEventKind::Move, &[shard(0, 1, 2), shard(2, 1, 2)]) };
    assert_eq!((log.order(CatalogOrder::Submit(more.into())), log.catalog.open[&1].request.pace), (Submitted(2), pace));
    for step in 0..2 {
        log.advance(1, step, done());
    }
    assert_eq!(log.order(CatalogOrder::Submit(first.into())), Repeated(1), "a late retry");
}

#[test]
fn a_decision_for_an_older_version_has_no_effect() {
    let mut log = Log::default();
    log.submit(ClusterEventKind::Move, &[shard(0, 1, 2), shard(1, 1, 2)]);
    let late = EventAdvance { event: 1, version: 0, stages: vec![(0, StepStage::Sending(ORDER))] };
    log.order(CatalogOrder::Pause(1));
    assert_eq!(log.apply(CatalogCommand::Advance(late)), INVALID);
    // A step can end only once, and there is no step 2.
    assert_eq!([0, 0, 2].map(|step| log.advance(1, step, done())), [DONE, INVALID, INVALID]);
}

#[test]
fn a_skip_ends_an_event_unless_its_steps_are_independent() {
    let mut log = Log::default();
    log.submit(ClusterEventKind::ScaleDown, &[shard(0, 1, 2), Goal::Close(GroupId(1))]);
    log.advance(1, 0, skipped(SkipCause::Refused));
    log.submit(ClusterEventKind::Drain, &[members(1), members(2), members(3)]);
    log.advance(2, 0, skipped(SkipCause::Silent));
    assert_eq!(log.states(), [(Failed, None), (Running, None)]);
    log.advance(2, 1, skipped(SkipCause::Cancelled));
    assert_eq!(log.order(CatalogOrder::Resume(2)), CatalogResult::TooLate(Failed));

    // A cancelled event ends only when its running step has ended.
    log.submit(ClusterEventKind::Move, &[shard(0, 1, 2), shard(1, 1, 2)]);
    log.advance(3, 0, StepStage::Running(ORDER));
    assert_eq!([CatalogOrder::Cancel(3), CatalogOrder::Cancel(3)].map(|order| log.order(order)), [DONE; 2]);
    assert_eq!(log.order(CatalogOrder::Pause(3)), CatalogResult::TooLate(Cancelling));
    assert_eq!(log.submit(ClusterEventKind::Move, &[shard(0, 1, 2)]), Submitted(4));
    log.advance(3, 0, done());
    assert_eq!(log.states()[2..], [(Cancelled, None), (Running, None)]);
}

#[test]
fn the_events_are_bounded_and_an_open_one_is_never_dropped() {
    let mut log = Log::default();
    for number in 1..=1100 {
        assert_eq!(log.submit(ClusterEventKind::Move, &[shard(number as u16, 1, 2)]), Submitted(number));
        if number > 1 {
            log.order(CatalogOrder::Cancel(number));
        }
    }
    assert_eq!((log.catalog.rows().len(), log.catalog.event(1).is_some()), (EVENTS_LIMIT, true));
    // Event 1 is still open, so events 2 to 101 were dropped instead.
    assert_eq!(log.catalog.ended().next().map(|event| event.number), Some(102));
    let mut accepts = |kind, n: u16| matches!(log.submit(kind, &[members(n)]), Submitted(_));
    // Repairs are still accepted when other events have reached their limit.
    assert_eq!((0..200).filter(|n| accepts(ClusterEventKind::Drain, *n)).count(), OPEN_EVENTS_LIMIT - 1);
    assert_eq!((200..400).filter(|n| accepts(ClusterEventKind::Replace, *n)).count(), OPEN_EVENTS_LIMIT);

    // Invalid orders change nothing.
    let long =
        EventRequest { reason: "x".repeat(TEXT_LIMIT + 1), ..log.request(ClusterEventKind::Move, &[members(1)]) };
    assert_eq!(log.order(CatalogOrder::Submit(long.into())), INVALID);
    assert_eq!(
        [0, STEPS_LIMIT + 1].map(|count| log.submit(ClusterEventKind::Move, &vec![members(1); count])),
        [INVALID; 2]
    );
    assert_eq!(log.order(CatalogOrder::Set(vec![(Setting::Balance, 0), (Setting::Repair, 7)])), INVALID);
    assert_eq!(log.catalog.policy, Policy::default());
}

#[test]
fn the_largest_event_fits_a_frame() {
    let skip = StepSkip::new(SkipCause::Silent, "x".repeat(1000));
    let stage = StepStage::Cancelling((StepOrder { version: u64::MAX, group: GroupId(u16::MAX), ..ORDER }, skip));
    let step = EventStep { stage, started: Date(u64::MAX), took: Span(u64::MAX) };
    // 256 KiB are left for describing what the steps wait for.
    assert!(REQUEST_BYTES + STEPS_LIMIT * step.encoded_len() + (256 << 10) < LIMIT_CLIENT);
}

#[test]
fn the_rows_of_a_snapshot_give_the_same_catalog() {
    let mut log = Log::default();
    assert_eq!((log.catalog.rows(), log.catalog.digest()), (vec![], 0));
    let mut digests = BTreeSet::from([0]);
    for step in 0..6 {
        let mut shards = ShardMap::new(Layout::hash(1), vec![GroupId(step)]);
        shards.generations[0].0 += u64::from(step);
        let difference = log.catalog.configurations.newest().difference(&ClusterMap::default(), &shards).unwrap();
        match step {
            0 => log.order(CatalogOrder::Set(vec![(Setting::Balance, 0)])),
            1 => log.order(CatalogOrder::Mark(vec![(NodeId(1), Some(NodeMarker::Spare)), (NodeId(2), None)])),
            2 | 3 => log.apply(CatalogCommand::Configure(difference)),
            4 => log.submit(ClusterEventKind::Move, &[shard(0, 1, 2)]),
            _ => log.advance(1, 0, done()),
        };
        let mut loaded = Catalog::default();
        for row in &log.catalog.rows() {
            loaded.load(from_slice(&to_vec(row)).unwrap()).unwrap();
        }
        assert!(loaded == log.catalog && digests.insert(loaded.digest()), "{step}");
    }
    let event = log.catalog.rows().pop().unwrap();
    assert!(log.catalog.load(event).is_err());
}

#[test]
fn an_access_list_needs_a_higher_number_but_not_the_next() {
    use drachma_protocol::placement::access::AccessVersion;
    let mut catalog = Catalog::default();
    for (number, is_taken) in [(0, false), (1, true), (1, false), (3, true), (2, false), (3, false), (4, true)] {
        let list = AccessList { version: AccessVersion { group: GroupId(0), number }, text: String::new() };
        let result = catalog.apply(CatalogCommand::Access((Arc::new(list), EventAuthor::User(None))), Date(1));
        assert_eq!(result, if is_taken { Submitted(number) } else { INVALID }, "{number}");
    }
}
