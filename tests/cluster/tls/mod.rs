//! TLS with real processes: handshakes, records, files, changes while a cluster runs, and crowds.

mod access;
mod authority;
mod backups;
mod changes;
mod commands;
mod crowds;
mod forged_maps;
mod handshakes;
mod rights;
mod tokens;
mod traps;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

use drachma_client::{Client, ClientError, Options, Status};
use drachma_protocol::ids::NodeId;

use crate::support::tls::TLS;
use crate::support::{configuration, transfer, wait_until};

const N1: NodeId = NodeId(1);

/// A configuration of one node with TLS.
fn one_node() -> String {
    configuration(1, &[&[1], &[1]]) + TLS
}

#[track_caller]
fn assert_refused(connected: Result<Client, ClientError>, why: &str) {
    let error = connected.err();
    assert!(matches!(&error, Some(ClientError::Identity(text)) if text.contains(why)), "no `{why}` in {error:?}");
}

/// A client on its own thread, whose transfers must all commit.
struct Payer {
    paid: Arc<AtomicU64>,
    running: mpsc::Sender<()>,
    thread: JoinHandle<()>,
}

impl Payer {
    fn start(options: Options) -> Payer {
        let paid = Arc::new(AtomicU64::new(0));
        let (running, runs) = mpsc::channel();
        let count = paid.clone();
        let pay = async move {
            let client = Client::connect(options).await.unwrap();
            while runs.try_recv() == Err(mpsc::TryRecvError::Empty) {
                for (debit, credit) in [(11, 12), (12, 1011), (1011, 11)] {
                    let answer = client.transfer(transfer(drachma_client::new_id().0, debit, credit, 1), None).await;
                    assert_eq!(answer.status, Status::Committed, "{:?}", client.refusal());
                    count.fetch_add(1, Ordering::Relaxed);
                }
            }
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let payer = Payer { paid, running, thread: std::thread::spawn(move || runtime.block_on(pay)) };
        payer.wait_for_more();
        payer
    }

    fn wait_for_more(&self) {
        let wanted = self.paid.load(Ordering::Relaxed) + 6;
        wait_until("more transfers commit", || {
            self.paid.load(Ordering::Relaxed) >= wanted || self.thread.is_finished()
        });
    }

    fn stop(self) {
        self.wait_for_more();
        drop(self.running);
        self.thread.join().expect("every transfer commits");
    }
}
