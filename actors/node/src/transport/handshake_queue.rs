//! Shares the handshake thread fairly among unauthenticated connections.
//!
//! Callers wait in lanes, by stage and by address. When there are too many, the longest lane of the fullest stage loses
//! its oldest caller, and the lanes take turns at the cryptography. So a flood mainly delays its own addresses, a crowd
//! of clients does not delay nodes, and new callers do not displace the few handshakes that are nearly done.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;

use drachma_tls::Purpose;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::owner::network;

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Stage {
    /// The caller's first message is incomplete.
    Silent,
    /// It waits for its turn.
    Waiting(Purpose),
    /// Its turn has come.
    Handshaking(Purpose),
}

#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
struct LaneId {
    network: IpAddr,
    stage: Stage,
}

#[derive(Default)]
struct Lane {
    // By the order of arrival.
    callers: BTreeMap<u64, CancellationToken>,
    turn: Rc<Mutex<()>>,
}

#[derive(Default)]
struct Lanes {
    lanes: BTreeMap<LaneId, Lane>,
    // The number of callers in each stage.
    callers: BTreeMap<Stage, usize>,
    // The first callers of all lanes with the same purpose queue here.
    turns: BTreeMap<Purpose, Rc<Mutex<()>>>,
    last: u64,
}

impl Lanes {
    fn insert(&mut self, key: LaneId, number: u64, displaced: CancellationToken) -> &Lane {
        *self.callers.entry(key.stage).or_default() += 1;
        let lane = self.lanes.entry(key).or_default();
        lane.callers.insert(number, displaced);
        lane
    }

    fn remove(&mut self, key: LaneId, number: u64) -> Option<CancellationToken> {
        let lane = self.lanes.get_mut(&key)?;
        let displaced = lane.callers.remove(&number)?;
        if lane.callers.is_empty() {
            self.lanes.remove(&key);
        }
        *self.callers.get_mut(&key.stage)? -= 1;
        Some(displaced)
    }

    fn remove_from_longest(&mut self) -> Option<CancellationToken> {
        let (fullest, _) = self.callers.iter().max_by_key(|(_, count)| **count)?;
        let lanes = self.lanes.iter().filter(|(key, _)| key.stage == *fullest);
        let oldest =
            lanes.filter_map(|(key, lane)| Some((lane.callers.len(), Reverse(*lane.callers.keys().next()?), *key)));
        let (_, Reverse(number), key) = oldest.max()?;
        self.remove(key, number)
    }
}

/// All callers whose handshake is incomplete.
pub(crate) struct HandshakeQueue {
    limit: usize,
    lanes: Rc<RefCell<Lanes>>,
}

impl HandshakeQueue {
    /// A queue for at most `limit` callers.
    pub(crate) fn new(limit: usize) -> HandshakeQueue {
        HandshakeQueue { limit, lanes: Rc::default() }
    }

    /// Adds a caller, and displaces another one if the queue is full.
    pub(crate) fn enter(&self, address: IpAddr) -> HandshakePermit {
        let mut lanes = self.lanes.borrow_mut();
        if lanes.callers.values().sum::<usize>() >= self.limit
            && let Some(displaced) = lanes.remove_from_longest()
        {
            displaced.cancel();
        }
        lanes.last += 1;
        let key = LaneId { network: network(address), stage: Stage::Silent };
        let number = lanes.last;
        let displaced = CancellationToken::new();
        lanes.insert(key, number, displaced.clone());
        HandshakePermit { lanes: self.lanes.clone(), key, number, displaced }
    }
}

/// A caller's position in the queue, until this is dropped.
pub(crate) struct HandshakePermit {
    lanes: Rc<RefCell<Lanes>>,
    key: LaneId,
    number: u64,
    /// Cancelled when the caller is displaced by another.
    pub(crate) displaced: CancellationToken,
}

impl HandshakePermit {
    /// Waits until the caller's handshake may begin. Only one per purpose begins between two polls of the network, so
    /// that accepting keeps up: in the operating system's backlog, nodes would wait behind all clients.
    pub(crate) async fn wait_for_turn(&mut self, purpose: Purpose) {
        let Some(turn) = self.advance(Stage::Waiting(purpose)) else { return };
        let purpose_turn = self.lanes.borrow_mut().turns.entry(purpose).or_default().clone();
        let lane_guard = turn.lock().await;
        let _purpose_guard = purpose_turn.lock().await;
        // Leave the lane first: as its oldest caller, this one would be displaced by the next arrival.
        self.advance(Stage::Handshaking(purpose));
        tokio::task::yield_now().await;
        drop(lane_guard);
    }

    // Returns the lock of the new lane; `None` if the caller was displaced.
    fn advance(&mut self, stage: Stage) -> Option<Rc<Mutex<()>>> {
        let mut lanes = self.lanes.borrow_mut();
        let displaced = lanes.remove(self.key, self.number)?;
        self.key.stage = stage;
        Some(lanes.insert(self.key, self.number, displaced).turn.clone())
    }
}

impl Drop for HandshakePermit {
    fn drop(&mut self) {
        self.lanes.borrow_mut().remove(self.key, self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_caller_whose_turn_has_come_survives_a_flood() {
        let queue = HandshakeQueue::new(8);
        let address = [10, 0, 0, 1].into();
        let mut first = queue.enter(address);
        let mut flood = Vec::new();
        let arrive = async {
            for index in 0..100 {
                flood.push(queue.enter(address));
                flood[index].advance(Stage::Waiting(Purpose::Client));
            }
        };
        tokio::join!(biased; first.wait_for_turn(Purpose::Client), arrive);
        assert!(!first.displaced.is_cancelled());
    }

    #[test]
    fn a_flood_displaces_only_callers_of_its_own_address_and_stage() {
        let queue = HandshakeQueue::new(8);
        let enter = |host: u8, stage| {
            let mut permit = queue.enter([10, 0, 0, host].into());
            permit.advance(stage);
            permit
        };
        let crowded = Stage::Waiting(Purpose::Client);
        let others =
            [enter(2, crowded), enter(1, Stage::Waiting(Purpose::Peer)), enter(1, Stage::Handshaking(Purpose::Client))];
        let flood: Vec<HandshakePermit> = (0..100).map(|_| enter(1, crowded)).collect();
        assert!(others.iter().all(|permit| !permit.displaced.is_cancelled()));
        assert_eq!(flood.iter().position(|permit| !permit.displaced.is_cancelled()), Some(95));
        let spread: Vec<HandshakePermit> = (10..110).map(|host| enter(host, crowded)).collect();
        assert!(others[1..].iter().all(|permit| !permit.displaced.is_cancelled()), "also from many addresses");
        drop((others, flood, spread));
        assert!(
            queue.lanes.borrow().lanes.is_empty() && queue.lanes.borrow().callers.values().all(|count| *count == 0)
        );
    }
}
