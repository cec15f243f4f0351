//! Entry points: the addresses through which a client can open tunnels.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Maximum number of entry points that one attempt tries.
const TRIES: usize = 3;

/// The endpoints, and every address at which a node has responded.
#[derive(Default)]
pub(crate) struct EntryPoints {
    // The most promising first.
    addresses: Mutex<Vec<String>>,
    is_used: AtomicBool,
}

impl EntryPoints {
    pub(crate) fn new(endpoints: &[String]) -> EntryPoints {
        EntryPoints { addresses: Mutex::new(endpoints.to_vec()), is_used: AtomicBool::new(false) }
    }

    fn addresses(&self) -> MutexGuard<'_, Vec<String>> {
        self.addresses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records whether a node has responded at an address.
    pub(crate) fn record(&self, address: &str, has_responded: bool) {
        let mut addresses = self.addresses();
        let known = addresses.iter().position(|other| other == address).map(|index| addresses.remove(index));
        if has_responded { addresses.insert(0, address.to_owned()) } else { addresses.extend(known) }
    }

    pub(crate) fn best(&self, except: Option<&str>) -> Vec<String> {
        self.addresses().iter().filter(|address| Some(address.as_str()) != except).take(TRIES).cloned().collect()
    }

    /// Records that a node was reached through an entry point.
    pub(crate) fn set_used(&self) {
        self.is_used.store(true, Ordering::Relaxed);
    }

    /// Whether a tunnel has ever succeeded. Until then, a node that cannot be reached is most likely down.
    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }
}
