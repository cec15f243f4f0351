//! Requests to the leader of the placement group.

use std::time::Duration;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::{OperatorAnswer, OperatorCall};
use drachma_protocol::message::placer::CatalogCall;
use drachma_protocol::placement::catalog::{CatalogOrder, CatalogResult};
use tokio::time::{Instant, sleep};

use crate::admin::RETRY_PAUSE;
use crate::{Admin, Error};

/// How long an order that has failed waits for the cause.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(1);

/// A placement group, and its last known leader.
pub(crate) struct PlacementClient {
    group: GroupId,
    leader: NodeId,
}

impl PlacementClient {
    /// Waits for an election if necessary.
    pub(crate) async fn find(admin: &Admin) -> Result<PlacementClient, Error> {
        admin.client.refresh_map(admin.timeout).await;
        let group = admin.client.map().placement.ok_or(Error::NoPlacementGroup)?.group;
        let (leader, _) = admin.await_leader(group).await.ok_or(Error::PlacementDown(group))?;
        Ok(PlacementClient { group, leader })
    }

    /// Repeats a request until a leader answers it. The first attempt may have taken effect.
    pub(crate) async fn ask(&mut self, admin: &Admin, call: OperatorCall) -> Result<OperatorAnswer, Error> {
        let group = self.group;
        let deadline = Instant::now() + 2 * admin.timeout;
        while Instant::now() < deadline {
            if let Ok(answer) = admin.ask(self.leader, group, call.clone()).await {
                return Ok(answer);
            }
            sleep(RETRY_PAUSE).await;
            match admin.await_leader(group).await {
                Some((leader, _)) => self.leader = leader,
                None if admin.client.map().closed.contains(&group) => return Err(Error::PlacementReplaced(group)),
                None => break,
            }
        }
        Err(Error::PlacementDown(group))
    }

    pub(crate) async fn order(&mut self, admin: &Admin, order: CatalogOrder) -> Result<CatalogResult, Error> {
        match self.ask(admin, OperatorCall::Catalog(CatalogCall { order })).await {
            Ok(OperatorAnswer::Catalog(done)) => Ok(done.result),
            Ok(other) => Err(Error::unexpected(&other)),
            Err(Error::PlacementDown(group)) => Err(unconfirmed(admin, group).await),
            Err(error) => Err(error),
        }
    }
}

/// The error for an order that the placement group has not confirmed. It names the clocks if they are the cause.
pub(crate) async fn unconfirmed(admin: &Admin, group: GroupId) -> Error {
    let leader = admin.client.leader(group, admin.timeout.min(DIAGNOSIS_TIMEOUT)).await;
    match leader.and_then(|(_, status)| status.lack_of_date()) {
        Some(reason) => Error::PlacementWithoutDate { group, reason },
        None => Error::PlacementUnconfirmed(group),
    }
}
