//! Drachma: one group of three replicas, through its binary protocol and through HTTP.

use std::cell::Cell;
use std::path::Path;

use drachma::exit::Failure;
use drachma_bench::http::{Connection, Site};
use drachma_client::{Client, Status};
use drachma_protocol::ids::{AccountId, TransferId};
use drachma_protocol::model::{Key, Operation, Put, Transaction, Transfer, Value};

use super::{Job, System, Work};
use crate::cluster::Cluster;

/// Drachma.
pub(super) struct Drachma(Cluster);

impl Drachma {
    pub(super) async fn start(accounts: u64, data: &Path) -> Result<Drachma, Failure> {
        Cluster::start(1, 3, accounts, Some(data.to_owned()), drachma_config::TlsMode::Off).await.map(Drachma)
    }
}

fn key(number: u64) -> Key {
    Key::new(format!("key{number}")).expect("it is short")
}

fn done(status: Status) -> Result<(), String> {
    if status == Status::Committed { Ok(()) } else { Err(format!("{status:?}")) }
}

impl System for Drachma {
    type Session = Client;

    fn name(&self) -> String {
        format!("drachma {}", env!("CARGO_PKG_VERSION"))
    }

    fn settings(&self) -> String {
        "one group of three replicas, fsync = \"always\"".to_owned()
    }

    fn does(&self, _work: Work) -> bool {
        true
    }

    async fn connect(&self) -> Result<Client, String> {
        self.0.connect().await.map_err(|error| error.to_string())
    }

    fn share(&self, client: &Client) -> Option<Client> {
        Some(client.clone())
    }

    async fn carry_out(&self, client: &mut Client, job: Job) -> Result<(), String> {
        match job {
            Job::Transfer { id, debit, credit, amount } => {
                let transfer = Transfer {
                    id: TransferId(id),
                    debit: AccountId(debit.into()),
                    credit: AccountId(credit.into()),
                    amount: amount.into(),
                    ledger: 1,
                    code: 1,
                    ..Transfer::default()
                };
                done(client.transfer(transfer, None).await.status)
            }
            Job::Put { key: number, value } => {
                let value = Value::new(value).ok_or("a value is too large")?;
                let operations = vec![Operation::Put(Put { key: key(number), value })];
                let id = drachma_client::new_id();
                done(client.transact(&Transaction::new(id, Vec::new(), operations), None).await.status)
            }
            Job::Get { key: number } => {
                let read = client.query(&[Operation::Get(key(number))], None).await;
                read.map(drop).map_err(|status| format!("{status:?}"))
            }
        }
    }
}

/// Drachma's HTTP API, on a cluster of its own.
pub(super) struct OverHttp {
    _cluster: Cluster,
    site: Site,
    connections: Cell<u64>,
}

impl OverHttp {
    pub(super) async fn start(accounts: u64, data: &Path) -> Result<OverHttp, Failure> {
        let (_cluster, site) = Cluster::with_http(1, 3, accounts, Some(data.to_owned())).await?;
        Ok(OverHttp { _cluster, site, connections: Cell::new(0) })
    }
}

impl System for OverHttp {
    type Session = Connection;

    fn name(&self) -> String {
        format!("drachma {} over HTTP", env!("CARGO_PKG_VERSION"))
    }

    fn settings(&self) -> String {
        "the same with TLS between nodes; named payments between accounts with limits and history, through all nodes"
            .to_owned()
    }

    fn does(&self, work: Work) -> bool {
        work == Work::Transfer
    }

    async fn connect(&self) -> Result<Connection, String> {
        self.site.connect(self.connections.replace(self.connections.get() + 1)).await.map_err(|error| error.to_string())
    }

    fn share(&self, _connection: &Connection) -> Option<Connection> {
        None
    }

    async fn carry_out(&self, connection: &mut Connection, job: Job) -> Result<(), String> {
        let Job::Transfer { id, debit, credit, amount } = job else { return Err("it does transfers".to_owned()) };
        connection.pay(&format!("{id:032x}"), debit - 1, credit - 1, amount).await.map_err(|error| error.to_string())
    }
}
