//! Starts the listeners. With TLS they get their own thread, which also reloads the certificates.

use std::io;
use std::rc::Rc;

use actix::Recipient;
use actix_rt::Arbiter;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use crate::metrics::http::{self, Scrape};
use crate::security::reload::Reloader;
use crate::transport::handshake::Handshakes;
use crate::transport::{ServerState, admission, listener};

/// The listening sockets of a node, and where their connections go.
pub(crate) struct Doors {
    pub(crate) main: TcpListener,
    pub(crate) server: Rc<ServerState>,
    pub(crate) metrics: Option<TcpListener>,
    pub(crate) scrape: Recipient<Scrape>,
}

impl Doors {
    /// Accepts connections without TLS, on the current thread.
    pub(crate) fn open_plain(self) {
        if let Some(metrics) = self.metrics {
            self.server.tasks.spawn(http::serve(metrics, self.scrape, None));
        }
        self.server.tasks.spawn(listener::accept(self.main, self.server.clone()));
    }

    /// Accepts connections on a new thread, which is returned.
    ///
    /// # Errors
    /// If the sockets cannot be moved there.
    pub(crate) fn open_tls(self, reloader: Reloader) -> io::Result<Arbiter> {
        let Doors { main, server, metrics, scrape } = self;
        let (main, metrics) = (main.into_std()?, metrics.map(TcpListener::into_std).transpose()?);
        let (security, counters, tasks) = (reloader.security.clone(), server.counters.clone(), server.tasks.clone());
        let (arrivals, arrived) = mpsc::channel(listener::AT_ONCE);
        let handshakes =
            Handshakes { security: security.clone(), limits: server.limits, counters: counters.clone(), arrivals };
        tasks.spawn(admission::judge_again(server.clone(), security.clone()));
        tasks.spawn(listener::receive(arrived, server));
        let thread = Arbiter::new();
        thread.spawn_fn(move || {
            let adopt = |socket| TcpListener::from_std(socket).expect("a node that cannot listen must not run");
            tasks.spawn(handshakes.accept(adopt(main)));
            if let Some(metrics) = metrics {
                tasks.spawn(http::serve(adopt(metrics), scrape, Some(security)));
            }
            tasks.spawn(reloader.run(counters));
        });
        Ok(thread)
    }
}
