//! Submits events to the placement group, follows them, and controls them.
//!
//! Every change of groups, members or shard owners is an event. The plans in [`member`](crate::member),
//! [`shard`](crate::shard) and [`group`](crate::group) return an [`EventRequest`]. Once it is
//! [submitted](EventWatcher::submit), the cluster executes it without the caller.

mod direct;

use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use drachma_protocol::message::operator::{MovePhase, MoveStatus, OperatorAnswer, OperatorCall};
use drachma_protocol::message::placer::{EventCall, EventPage, EventsCall};
pub use drachma_protocol::message::placer::{EventSummary, StepWait};
use drachma_protocol::placement::catalog::{CatalogOrder, CatalogResult};
pub use drachma_protocol::placement::event::{
    ClusterEvent, ClusterEventKind, EventRequest, EventState, Goal, StepStage,
};
use tokio::time::{Instant, sleep};

use crate::placement_client::PlacementClient;
use crate::{Admin, Error};
use direct::DirectRunner;

/// The polling interval is a tenth of the time since the event last changed, within these limits.
const SHORTEST_POLL: Duration = Duration::from_millis(10);
const LONGEST_POLL: Duration = Duration::from_millis(250);
/// How long a target may take to accept or refuse a move, before the move counts as started and waiting.
const FIRST_RESPONSE: Duration = Duration::from_secs(2);

pub fn request(kind: ClusterEventKind, subject: String, goals: Vec<Goal>) -> EventRequest {
    EventRequest::new(u128::from(random()) << 64 | u128::from(random()), kind, subject, goals)
}

fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum FollowUntil {
    /// Until it has ended. There is no deadline, and the loss of the placement group's leader is no error.
    Ended,
    /// Until the groups have accepted its first steps, or it waits for another event; at most for the timeout.
    Started,
}

/// An event with its last known progress.
pub struct EventWatcher {
    source: Source,
    event: Arc<ClusterEvent>,
    waits: Vec<StepWait>,
    is_repeated: bool,
    /// Whether the last poll failed.
    is_stale: bool,
}

enum Source {
    Placer(PlacementClient),
    Direct(Box<DirectRunner>),
}

impl EventWatcher {
    /// Submits an event. If it repeats an open one, that one is resumed and followed instead.
    ///
    /// # Errors
    /// If the placement group is down, too many events are open, or the request exceeds a limit.
    pub async fn submit(admin: &Admin, request: EventRequest) -> Result<EventWatcher, Error> {
        check(&request)?;
        let mut placement = PlacementClient::find(admin).await?;
        let (number, is_repeated) =
            match placement.order(admin, CatalogOrder::Submit(Box::new(request.clone()))).await? {
                CatalogResult::Submitted(number) => (number, false),
                CatalogResult::Repeated(number) => (number, true),
                CatalogResult::Full(_) => return Err(Error::TooManyEvents),
                _ => return Err(Error::EventInvalid),
            };
        let watcher = EventWatcher::find(admin, placement, number).await.map_err(|error| match error {
            Error::PlacementDown(group) => Error::PlacementUnconfirmed(group),
            error => error,
        })?;
        Ok(EventWatcher { is_repeated: is_repeated && watcher.event.request.id != request.id, ..watcher })
    }

    /// An event that runs in this process while it is followed, without the placement group. No other event waits for
    /// it, it is not recorded, and the limits for disks do not apply.
    ///
    /// # Errors
    /// If no node responds, or the request exceeds a limit.
    pub async fn direct(admin: &Admin, request: EventRequest) -> Result<EventWatcher, Error> {
        check(&request)?;
        let direct = DirectRunner::new(admin, request).await?;
        let event = direct.page().event.ok_or(Error::EventInvalid)?;
        let source = Source::Direct(Box::new(direct));
        Ok(EventWatcher { source, event, waits: Vec::new(), is_repeated: false, is_stale: false })
    }

    /// An event that was submitted earlier.
    ///
    /// # Errors
    /// If the placement group is down, or does not keep the event.
    pub async fn get(admin: &Admin, number: u64) -> Result<EventWatcher, Error> {
        EventWatcher::find(admin, PlacementClient::find(admin).await?, number).await
    }

    async fn find(admin: &Admin, mut placement: PlacementClient, number: u64) -> Result<EventWatcher, Error> {
        let EventPage { event, waits } = fetch_page(admin, &mut placement, number).await?;
        let event = event.ok_or(Error::NoSuchEvent(number))?;
        Ok(EventWatcher { source: Source::Placer(placement), event, waits, is_repeated: false, is_stale: false })
    }

    pub fn event(&self) -> &ClusterEvent {
        &self.event
    }

    /// The event's number; `None` if it runs [directly](EventWatcher::direct).
    pub fn number(&self) -> Option<u64> {
        matches!(self.source, Source::Placer(_)).then_some(self.event.number)
    }

    /// The reasons why the event's open steps are waiting.
    pub fn waits(&self) -> &[StepWait] {
        &self.waits
    }

    /// Whether the submission has found an earlier event.
    pub fn is_repeated(&self) -> bool {
        self.is_repeated
    }

    /// Whether the placement group has stopped responding, so that new steps wait and the progress may be outdated.
    pub fn is_stale(&self) -> bool {
        self.is_stale
    }

    /// Waits for the event, and reports its progress several times a second.
    ///
    /// # Errors
    /// If it has skipped a step, or is lost with its placement group.
    pub async fn follow(
        &mut self,
        admin: &Admin,
        until: FollowUntil,
        mut progress: impl FnMut(&EventWatcher),
    ) -> Result<(), Error> {
        let started_at = Instant::now();
        let mut changed_at = Instant::now();
        loop {
            progress(self);
            let waited = started_at.elapsed();
            let is_enough = until == FollowUntil::Started && (self.has_started(waited) || waited >= admin.timeout);
            if is_enough || self.event.state.has_ended() {
                return self.event.first_skip().map_or(Ok(()), |skip| {
                    Err(match self.event.state {
                        EventState::Cancelling | EventState::Cancelled => Error::EventCancelled(self.event.number),
                        _ => Error::StepSkipped(skip.clone()),
                    })
                });
            }
            let number = self.event.number;
            let polled = match &mut self.source {
                Source::Direct(direct) => Ok(direct.step(admin).await),
                Source::Placer(placement) => {
                    // The longer the event has not changed, the less often it is polled.
                    sleep((changed_at.elapsed() / 10).clamp(SHORTEST_POLL, LONGEST_POLL)).await;
                    fetch_page(admin, placement, number).await
                }
            };
            self.is_stale = polled.is_err();
            match polled {
                Ok(EventPage { event: Some(event), waits }) => {
                    if event.version != self.event.version {
                        changed_at = Instant::now();
                    }
                    self.event = event;
                    self.waits = waits;
                }
                Ok(_) => return Err(Error::NoSuchEvent(number)),
                // The event continues once the placement group has a leader again.
                Err(Error::PlacementDown(_)) => {}
                Err(error) => return Err(error),
            }
        }
    }

    fn has_started(&self, waited: Duration) -> bool {
        // A target that has no space for a shard refuses it before it takes the first piece.
        let is_taken = |status: MoveStatus| match status.phase {
            MovePhase::Copying => status.bytes > 0,
            // Every move waits for the first response of a target that its source has not heard lately.
            MovePhase::Waiting => status.bytes > 0 || waited >= FIRST_RESPONSE,
            _ => true,
        };
        let is_accepted = |wait: &StepWait| {
            self.event.goals().nth(wait.step as usize).is_some_and(|(goal, step)| {
                matches!(step.stage, StepStage::Running(_)) && (!goal.is_move() || wait.status.is_some_and(is_taken))
            })
        };
        self.event.state != EventState::Running || (!self.waits.is_empty() && self.waits.iter().all(is_accepted))
    }
}

fn check(request: &EventRequest) -> Result<(), Error> {
    if request.is_valid() { Ok(()) } else { Err(Error::EventInvalid) }
}

async fn fetch_page(admin: &Admin, placement: &mut PlacementClient, number: u64) -> Result<EventPage, Error> {
    match placement.ask(admin, OperatorCall::Event(EventCall { number })).await? {
        OperatorAnswer::Event(page) => Ok(page),
        other => Err(Error::unexpected(&other)),
    }
}

/// All open events and up to `ended` others, the newest first.
///
/// # Errors
/// If the placement group is down.
pub async fn list(admin: &Admin, ended: u32) -> Result<Vec<EventSummary>, Error> {
    match PlacementClient::find(admin).await?.ask(admin, OperatorCall::Events(EventsCall { ended })).await? {
        OperatorAnswer::Events(page) => Ok(page.events),
        other => Err(Error::unexpected(&other)),
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum EventControl {
    /// Pause its moves, and begin no further step. A change of members that has begun completes.
    Pause,
    Resume,
    /// Cancel its running steps, and skip the others. Completed steps are not undone.
    Cancel,
}

/// Pauses, resumes or cancels an event. Returns when that is logged; the groups follow a moment later.
///
/// # Errors
/// If the placement group is down, or the event has ended or is not kept.
pub async fn control(admin: &Admin, number: u64, control: EventControl) -> Result<EventWatcher, Error> {
    let order = match control {
        EventControl::Pause => CatalogOrder::Pause(number),
        EventControl::Resume => CatalogOrder::Resume(number),
        EventControl::Cancel => CatalogOrder::Cancel(number),
    };
    let mut placement = PlacementClient::find(admin).await?;
    match placement.order(admin, order).await? {
        CatalogResult::Done(_) => EventWatcher::find(admin, placement, number).await,
        CatalogResult::TooLate(state) => Err(Error::EventEnded { number, state }),
        _ => Err(Error::NoSuchEvent(number)),
    }
}
