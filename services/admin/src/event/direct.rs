//! Runs one event in this process, with the placer's own driver and a catalog in memory.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::client::{Call, Request, Response, Why};
use drachma_protocol::message::placer::EventPage;
use drachma_protocol::placement::catalog::{Catalog, CatalogCommand, CatalogOrder};
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::placement::event::{Author, EventRequest};
use drachma_protocol::placer::{Driver, Outgoing, Work};
use drachma_protocol::time::{Date, Time};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::{Admin, Error};

/// The pause between requests for the cluster map.
const MAP_PAUSE: Duration = Duration::from_millis(200);
/// The number of the only event.
const EVENT: u64 = 1;

pub(super) struct Direct {
    driver: Driver,
    catalog: Catalog,
    begun: Instant,
    /// The unanswered requests. One of them is always for the cluster map.
    requests: JoinSet<Arrival>,
}

enum Arrival {
    Response(NodeId, u64, Box<Response>),
    Map(Option<ClusterMap>),
}

impl Direct {
    pub(super) async fn new(admin: &Admin, request: EventRequest) -> Result<Direct, Error> {
        let map = Arc::new(admin.cluster_map().await?);
        let driver = Driver::new(map, admin.client.map().map, super::random() / 2);
        let mut direct =
            Direct { driver, catalog: Catalog::default(), begun: Instant::now(), requests: JoinSet::new() };
        direct.apply(CatalogCommand::Order((CatalogOrder::Submit(Box::new(request)), Author::User(None))));
        direct.fetch_map(admin.clone());
        Ok(direct)
    }

    pub(super) fn page(&self) -> EventPage {
        self.catalog.event(EVENT).map_or_else(EventPage::default, |event| self.driver.page(event))
    }

    /// Advances the event, or else waits for the next response or timeout.
    pub(super) async fn step(&mut self, admin: &Admin) -> EventPage {
        let Work { advances, calls } = self.driver.run(self.now(), &self.catalog, &|_, _, _| None);
        for call in calls {
            self.send(admin.clone(), call);
        }
        if advances.is_empty() {
            let deadline = self.driver.deadline().map(|at| self.begun + Duration::from_micros(at.0));
            tokio::select! {
                Some(Ok(arrival)) = self.requests.join_next() => self.take(admin, arrival),
                () = sleep_until(deadline.unwrap_or_else(|| Instant::now() + MAP_PAUSE)) => {}
            }
        }
        for advance in advances {
            self.apply(CatalogCommand::Advance(advance));
        }
        self.page()
    }

    fn take(&mut self, admin: &Admin, arrival: Arrival) {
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

    fn send(&mut self, admin: Admin, Outgoing { node, group, number, call }: Outgoing) {
        self.requests.spawn(async move {
            let response =
                admin.client.request(node, &Request { group, call: Call::Operator(call) }, admin.timeout).await;
            // The driver then tries another node.
            Arrival::Response(node, number, Box::new(response.unwrap_or(Response::refused(Why::WrongNode))))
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
        Time(self.begun.elapsed().as_micros() as u64)
    }
}
