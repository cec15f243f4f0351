//! Runs one event (a change of groups, members or shard owners) in this process instead of in the placement group. It
//! uses the placer's own driver, and keeps the catalog of events in memory.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use drachma_actors::placer::{DriverOutput, EventDriver, OutgoingCall};
use drachma_ledger::catalog::Catalog;
use drachma_protocol::ids::NodeId;
use drachma_protocol::message::client::{Call, RefusalReason, Request, Response};
use drachma_protocol::message::placer::EventPage;
use drachma_protocol::placement::catalog::{CatalogCommand, CatalogOrder};
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::placement::event::{EventAuthor, EventRequest};
use drachma_protocol::time::{Date, Time};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::{Admin, Error};

/// The pause between requests for the cluster map.
const MAP_PAUSE: Duration = Duration::from_millis(200);
/// The number of the only event.
const EVENT: u64 = 1;

pub(super) struct DirectRunner {
    driver: EventDriver,
    catalog: Catalog,
    started_at: Instant,
    /// The unanswered requests. One of them is always for the cluster map.
    requests: JoinSet<Arrival>,
}

enum Arrival {
    Response(NodeId, u64, Box<Response>),
    Map(Option<ClusterMap>),
}

impl DirectRunner {
    pub(super) async fn new(admin: &Admin, request: EventRequest) -> Result<DirectRunner, Error> {
        let map = Arc::new(admin.cluster_map().await?);
        // The driver numbers its calls from a random start. Halving it leaves the counter far from overflowing.
        let driver = EventDriver::new(map, admin.client.map().map, super::random() / 2);
        let mut runner =
            DirectRunner { driver, catalog: Catalog::default(), started_at: Instant::now(), requests: JoinSet::new() };
        runner.apply(CatalogCommand::Order((CatalogOrder::Submit(Box::new(request)), EventAuthor::User(None))));
        runner.fetch_map(admin.clone());
        Ok(runner)
    }

    pub(super) fn page(&self) -> EventPage {
        self.catalog.event(EVENT).map_or_else(EventPage::default, |event| self.driver.page(event))
    }

    /// Advances the event, or else waits for the next response or timeout.
    pub(super) async fn step(&mut self, admin: &Admin) -> EventPage {
        // The closure never holds a step back: the limits for disks do not apply to an event that runs directly.
        let DriverOutput { advances, calls } = self.driver.run(self.now(), &self.catalog, &|_, _, _| None);
        for call in calls {
            self.send(admin.clone(), call);
        }
        if advances.is_empty() {
            let deadline = self.driver.deadline().map(|at| self.started_at + Duration::from_micros(at.0));
            tokio::select! {
                Some(Ok(arrival)) = self.requests.join_next() => self.on_arrival(admin, arrival),
                () = sleep_until(deadline.unwrap_or_else(|| Instant::now() + MAP_PAUSE)) => {}
            }
        }
        for advance in advances {
            self.apply(CatalogCommand::Advance(advance));
        }
        self.page()
    }

    fn on_arrival(&mut self, admin: &Admin, arrival: Arrival) {
        match arrival {
            Arrival::Response(node, number, response) => self.driver.on_response(self.now(), node, number, *response),
            Arrival::Map(map) => {
                if let Some(map) = map {
                    self.driver.on_map(Arc::new(map));
                }
                self.fetch_map(admin.clone());
            }
        }
    }

    fn send(&mut self, admin: Admin, OutgoingCall { node, group, number, call }: OutgoingCall) {
        self.requests.spawn(async move {
            let response =
                admin.client.request(node, &Request { group, call: Call::Operator(call) }, admin.timeout).await;
            // A failed request counts as a refusal, so that the driver tries another node.
            Arrival::Response(node, number, Box::new(response.unwrap_or(Response::refused(RefusalReason::WrongNode))))
        });
    }

    fn fetch_map(&mut self, admin: Admin) {
        self.requests.spawn(async move {
            sleep(MAP_PAUSE).await;
            Arrival::Map(admin.cluster_map().await.ok())
        });
    }

    fn apply(&mut self, command: CatalogCommand) {
        let since_epoch = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        self.catalog.apply(command, Date(since_epoch.as_micros() as u64));
    }

    fn now(&self) -> Time {
        Time(self.started_at.elapsed().as_micros() as u64)
    }
}
