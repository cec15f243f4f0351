//! The table of clients, which the transport's connections and the gateway share on the main thread.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

use drachma_protocol::ids::{GroupId, Origin};
use drachma_protocol::message::client::Response;
use drachma_protocol::time::Time;

use crate::transport::ConnectedClient;

/// The clients, by the number of their connection, which is never reused.
#[derive(Clone, Default)]
pub(super) struct Clients {
    connected: Rc<RefCell<HashMap<u64, Rc<ConnectedClient>>>>,
    // Closed connections that still have unanswered requests; see [`ConnectedClient::orphan`].
    orphans: Rc<RefCell<HashMap<u64, ConnectedClient>>>,
}

impl Clients {
    pub(super) fn insert(&self, client: Rc<ConnectedClient>) {
        self.connected.borrow_mut().insert(client.connection(), client);
    }

    /// Removes a client whose connection has ended. Its unanswered requests stay, as an orphan.
    pub(super) fn remove(&self, connection: u64) {
        if let Some(orphan) = self.connected.borrow_mut().remove(&connection).and_then(|client| client.orphan()) {
            self.orphans.borrow_mut().insert(connection, orphan);
        }
    }

    pub(super) fn get(&self, connection: u64) -> Option<Rc<ConnectedClient>> {
        self.connected.borrow().get(&connection).cloned()
    }

    /// The unanswered requests for a group, including those of ended connections.
    pub(super) fn waiting_for(&self, group: GroupId) -> Vec<Origin> {
        let connected = self.connected.borrow();
        let orphans = self.orphans.borrow();
        connected
            .values()
            .map(Rc::as_ref)
            .chain(orphans.values())
            .flat_map(|client| client.waiting_for(group))
            .collect()
    }

    /// Frees the budget of a request whose connection has ended.
    pub(super) fn answer_orphan(&self, origin: Origin, response: &Response) {
        let mut orphans = self.orphans.borrow_mut();
        let Some(orphan) = orphans.get(&origin.connection) else { return };
        orphan.answer(origin.correlation, response);
        if !orphan.has_pending() {
            orphans.remove(&origin.connection);
        }
    }

    /// Frees the budget of the orphans' requests that never got a response.
    pub(super) fn expire_orphans(&self, now: Time) {
        self.orphans.borrow_mut().retain(|_, orphan| {
            orphan.expire_requests(now);
            orphan.has_pending()
        });
    }
}
