//! Resolves a peer's host name, with one lookup at a time.
//!
//! A lookup cannot be cancelled, and may take longer than an attempt to connect: 5 s if the first name server is down.
//! So it outlives the attempt, and the next one waits for the same lookup. Otherwise no attempt would ever get an
//! address.

use std::cell::RefCell;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::pin::Pin;

use tokio::task::{JoinHandle, spawn_blocking};

type Addresses = io::Result<Vec<SocketAddr>>;

/// The lookup of one peer's name, if one is in progress or its result is unused.
#[derive(Default)]
pub(super) struct Resolver(RefCell<Option<JoinHandle<Addresses>>>);

impl Resolver {
    /// The addresses of `HOST:PORT`, which must be the same in every call. Each result is returned once, so a peer that
    /// has moved is found. Safe to cancel.
    pub(super) async fn resolve(&self, address: &str) -> Addresses {
        if let Ok(numeric) = address.parse() {
            return Ok(vec![numeric]);
        }
        let address = address.to_owned();
        self.share(move || Ok(address.to_socket_addrs()?.collect())).await
    }

    async fn share(&self, lookup: impl FnOnce() -> Addresses + Send + 'static) -> Addresses {
        self.0.borrow_mut().get_or_insert_with(|| spawn_blocking(lookup));
        let found = std::future::poll_fn(|cx| {
            Pin::new(self.0.borrow_mut().as_mut().expect("a link makes one attempt at a time")).poll(cx)
        });
        let found = found.await;
        self.0.take();
        found?
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_slow_lookup_serves_a_later_attempt_and_only_that_one() {
        let at = |port| Ok(vec![SocketAddr::from(([10, 0, 0, 1], port))]);
        let resolver = Resolver::default();
        let (answer, slow) = std::sync::mpsc::channel();
        let first = resolver.share(move || slow.recv().unwrap());
        assert!(tokio::time::timeout(Duration::ZERO, first).await.is_err());
        answer.send(at(1)).unwrap();
        assert_eq!(resolver.share(move || at(2)).await.unwrap()[0].port(), 1);
        assert_eq!(resolver.share(move || at(3)).await.unwrap()[0].port(), 3);
    }
}
