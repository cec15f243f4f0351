//! A node without data waits until it finds its cluster, `drachma cluster init` creates one, or its volume is mounted.

use std::cell::RefCell;
use std::future::pending;
use std::time::{Duration, Instant};

use drachma_actors::bootstrap::JoinMode;
use drachma_node::storage::{self, JoiningDirectory};
use drachma_node::waiting::{self, InitCall};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::join::{DiscoveredCluster, JoiningNode, start_failure, wait_for_name};
use crate::cli::exit::{Exit, Failure};
use crate::local::bootstrap::Founder;

/// The pause between two searches for the cluster.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// The interval at which the node repeats what it waits for.
const REMINDER_INTERVAL: Duration = Duration::from_secs(60);

impl JoiningNode<'_> {
    /// Returns once the node has a data directory. Can be interrupted and repeated.
    pub(super) async fn ensure_data_directory(&self) -> Result<(), Failure> {
        let directory = self.directory();
        let is_vacant = || storage::is_vacant(&directory).map_err(Failure::usage);
        // An unreadable directory is passed on, so that starting the node reports the error.
        let may_be_joining = !is_vacant()? && storage::identity(&directory).is_ok();
        let joining =
            if may_be_joining { JoiningDirectory::resume(&directory, self.node).ok().flatten() } else { None };
        if joining.is_none() && !is_vacant()? {
            return Ok(());
        }
        if !self.is_configured() && self.given_seeds().is_empty() {
            return Err(Failure::usage(format!("{} has no data, and there is no configuration", self.node)).hint(
                "name the cluster's with --config or DRACHMA_CONFIG, or running nodes with --endpoints HOST:PORT; \
                 `drachma up` starts the sample",
            ));
        }

        // Wait for whichever comes first: `cluster init` formats the directory, or a peer has a running cluster.
        let founder = RefCell::new(Founder::new(self.settings, self.root, self.node)?.with_configured_id());
        let entry = tokio::select! {
            biased;
            ended = self.answer_init(&founder), if joining.is_none() => return ended,
            entry = self.search(&founder, joining.is_some()) => entry?,
        };
        match entry {
            None => Ok(()),
            Some((found, JoinMode::NewNode)) => self.join(found, joining).await,
            Some((found, JoinMode::Founder(spec))) => self.format(&found, spec.users),
            // The cluster knows this id, and no other process answers for it, so the node has lost its disk. It has
            // forgotten its promises, and must not vote until it is admitted again.
            Some((found, JoinMode::WithoutVote)) if !found.survey.responded.contains(&self.node) => {
                self.format(&found, None)?;
                let node = self.node;
                self.warn(&format!(
                    "{node} has lost its data, and has no vote until `drachma group member replace-disk {node}` admits it. If \
                     its volume is merely not mounted, stop the node and mount it"
                ));
                Ok(())
            }
            Some((found, _)) => Err(self.id_taken(&found.survey.map)),
        }
    }

    fn other_restore(&self) -> Failure {
        Failure::usage(format!("{} was restored for another cluster than the running one", self.directory().display()))
            .hint("start the node with the configuration of that restore, or empty its directory to join this cluster")
    }

    fn reason(&self) -> String {
        if matches!(storage::restored(&self.directory(), self.node), Ok(Some(_))) {
            return format!("{} is restored, and waits for `drachma cluster init`", self.node);
        }
        let init =
            if self.is_founder() && self.settings.known_id().is_none() { " or for `drachma cluster init`" } else { "" };
        format!("{} has no data, and waits for its cluster{init}. If it has run before, mount its volume", self.node)
    }

    /// Serves the calls of `cluster init` until the directory has data. It never returns if the node has no configured
    /// address.
    async fn answer_init(&self, founder: &RefCell<Founder<'_>>) -> Result<(), Failure> {
        if !self.is_configured() {
            return pending().await;
        }
        let Some(address) = self.address() else { return pending().await };
        let Some(config) = self.config_at(self.settings.clone(), address)? else { return pending().await };
        wait_for_name(&config.listen, self.globals.timeout)?;
        let (sender, mut calls) = mpsc::channel(1);
        let answer = async {
            while let Some(call) = calls.recv().await {
                let mut founder = founder.borrow_mut();
                let Some(state) = founder.state()? else { break };
                match call {
                    InitCall::GetState(reply) => drop(reply.send(state)),
                    InitCall::Order(order, _done) if self.is_founder() => founder.execute(*order)?,
                    InitCall::Order(..) => {}
                }
                // The order may have formatted the directory, which ends the waiting.
                if founder.state()?.is_none() {
                    break;
                }
            }
            Ok(())
        };
        tokio::select! {
            biased;
            served = waiting::serve(&config, self.reason(), sender) => served.map_err(|error| start_failure(&error)),
            answered = answer => answered,
        }
    }

    /// Asks the peers until the node can enter their cluster; `None` if its directory has data by then.
    async fn search(
        &self,
        founder: &RefCell<Founder<'_>>,
        is_joining: bool,
    ) -> Result<Option<(DiscoveredCluster, JoinMode)>, Failure> {
        let mut logged: Option<(String, Instant)> = None;
        loop {
            let found = self.find().await;
            let state = founder.borrow().state()?;
            let mut detail = String::new();
            match (found, state) {
                (_, None) if !is_joining => return Ok(None),
                (Ok(found), None) => return Ok(Some((found, JoinMode::NewNode))),
                (Ok(found), Some(state)) => {
                    let mode = state.on_cluster(found.client.cluster(), &found.survey.map);
                    // Entering the cluster would delete the restore.
                    if state.restored.is_some_and(|restored| restored.shape != found.settings.shape()) {
                        return Err(self.other_restore());
                    }
                    return Ok(Some((found, mode)));
                }
                // A founder keeps waiting after any error from a peer, because `cluster init` must still be able to
                // reach it.
                (Err(failure), _) if failure.exit == Exit::Unavailable || self.is_founder() => {
                    // Unreachable peers are normal for a founder before `cluster init`, so that error is not shown.
                    if failure.exit != Exit::Unavailable || !self.is_founder() {
                        detail = format!(". Its last attempt: {}", failure.message);
                    }
                }
                (Err(failure), _) => return Err(failure),
            }
            let line = format!("{}: {}{detail}", self.directory().display(), self.reason());
            if logged.as_ref().is_none_or(|(last, at)| *last != line || at.elapsed() >= REMINDER_INTERVAL) {
                self.warn(&line);
                logged = Some((line, Instant::now()));
            }
            sleep(SEARCH_INTERVAL).await;
        }
    }
}
