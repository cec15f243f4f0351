//! The client library for Drachma, a sharded, replicated ledger. It moves money between accounts, exactly once.
//!
//! **Start with [`books`]**: names for payments, accounts and ledgers, decimal amounts, holds, refunds and statements.
//! The rest of this page describes the raw calls below it, which are faster. They take numbers, and an id is only
//! unique per debit account. For keys, watches and locks, see [`keys`].
//!
//! ```no_run
//! use drachma_client::{AccountId, Client, NewAccount, Status, Transfer, new_id};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! // Any nodes of the cluster. The client finds the others, and the leaders.
//! let client = Client::connect("127.0.0.1:7101,127.0.0.1:7104").await?;
//!
//! let till = AccountId(700_001);
//! let customer = AccountId(700_002);
//! let euros = 978;
//! let accounts = [till, customer].map(|id| NewAccount { id, ledger: euros, ..NewAccount::default() });
//! client.create_accounts(&accounts, None).await;
//!
//! // Store the id with the payment before you send it. Then you can resend it after a crash, and it is made only once.
//! let id = new_id();
//! let payment =
//!     Transfer { id, debit: till, credit: customer, amount: 12_50, ledger: euros, code: 1, ..Transfer::default() };
//! match client.transfer(payment, None).await.status {
//!     Status::Committed => println!("paid"),
//!     Status::Rejected(reason) => println!("not paid: {reason}"),
//!     Status::IdConflict(_) => println!("{id} is the id of another payment"),
//!     // No final answer yet: resend the same payment, or cancel it with `client.settle`.
//!     status => println!("not known yet: {status:?}"),
//! }
//! # Ok(())
//! # }
//! ```
//!
//! [`Client::connect`] gets the cluster's configuration from any of its nodes. After that, every request goes to the
//! group that owns its account. A [`Client`] is a handle: clone it for as many logical clients as you like. All clones
//! share one connection per node, and their requests are sent together.
//!
//! # Identity
//!
//! A cluster with TLS knows its clients by their certificates. Name the file from `drachma access cert user` with
//! [`Options::with_identity`] or in `DRACHMA_IDENTITY`. Otherwise the client uses `data/tls/owner.pem`, which
//! `drachma up` creates, if that exists.
//!
//! # Results
//!
//! [`Status::Committed`], [`Status::Rejected`] and [`Status::IdConflict`] are final. [`Status::Unavailable`] and
//! [`Status::Unknown`] are not: the transfer may have committed, or may still do so. Resend it with the same id as
//! often as you like (it is executed only once), or get a final outcome with [`Client::settle`]. Until the deadline,
//! the library does this itself: after any failure (no leader, an overload, moved data, a lost connection) it retries
//! with the same id. Requests that wait for the same groups share their retries, and all requests share one connection
//! to each node.
//!
//! # Amounts, accounts, ids
//!
//! Amounts are whole numbers in the ledger's smallest unit, such as cents. You choose the account ids. A ledger is a
//! currency or another unit: a transfer and both its accounts must have the same one. [`new_id`] generates ids for
//! transfers.
//!
//! # Consistency levels
//!
//! All requests are linearizable, except for those in a [`Session`] with another [`Level`]: see [`Client::session`].
//!
//! # Shards and accounts that move
//!
//! Requests follow a shard or an account to its new group, also if the old one is down. Ids, pending transfers, session
//! tokens and the cursors of an account's lists stay valid. Only a read of all groups has to notice moves: see
//! [`Client::between_moves`].
//!
//! The first request for a moved account takes two more round trips. The client remembers 65,536 such accounts.
//!
//! # Clusters that change
//!
//! The client follows new nodes, new members, and groups that are created or closed. It refreshes its map whenever a
//! response or a silence suggests a change, and every five seconds. So it keeps working after all its endpoints are
//! gone.
//!
//! # Nodes out of reach
//!
//! One reachable node is enough, also behind a forwarded port or a load balancer. The client reaches the others through
//! tunnels, inside which TLS and its identity hold from end to end. A tunnel stays in use until its connection ends.
//!
//! # Histories
//!
//! A [`Recorder`] writes the requests and responses of a [`Client::recorded`] handle to a file, for checkers.
//!
//! # Runtime
//!
//! The client needs a tokio runtime of either kind, with time and I/O enabled. Its connections are tasks of that
//! runtime, so use a client only in the one in which it has connected. Dropping the last clone closes them.
//!
//! # Limits
//!
//! At most 64 MiB and 65,536 requests are in flight per connection; further ones wait. A batch of any size is split
//! into commands of at most 4,096 transfers. The client sends as many of them concurrently as the group can execute
//! soon, but at least one.

mod all_groups;
mod backoff;
mod batch;
mod batcher;
pub mod books;
mod chain;
mod changes;
mod conflict;
mod connection;
mod create_accounts;
mod cut;
mod dial;
mod entry_points;
mod fail_fast;
mod find;
mod hedge;
mod history;
mod id;
mod identity;
pub mod keys;
mod link;
mod local_reads;
mod maps;
mod moves;
mod operators;
mod other_attempts;
mod outage;
mod position;
mod race;
mod replicas;
mod report;
mod request;
mod round_trips;
mod route;
mod router;
mod rows;
mod session;
mod single;
mod succession;
mod transaction;
mod window;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use drachma_protocol::message::client::{Call, CancelCall, MapCall, ReadCall, Response};
use drachma_protocol::message::hello::Hello;
use drachma_protocol::placement::account_locations::LOCATE_LIMIT;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

pub use crate::chain::Linked;
pub use crate::changes::{Changes, ChangesError};

use crate::backoff::Backoff;
use crate::batcher::Batcher;
use crate::connection::ConnectionError;
use crate::dial::Dialer;
use crate::hedge::Hedging;
use crate::history::{Invocation, RecordEnd};
use crate::link::Link;
use crate::local_reads::SkippedReplicas;
use crate::race::within;
use crate::request::deadline_in;
use crate::router::Router;
use crate::transaction::SmallTransaction;
use crate::window::SendWindows;

// All types that the functions here take and return.
pub use drachma_protocol::ids::{AccountId, ClusterId, Epoch, GroupId, NodeId, ShardId, Slot, TransferId, TxnId};
pub use drachma_protocol::message::changes::{KeysRequest, ShardKeys, StreamOrigin};
pub use drachma_protocol::message::client::MapDone;
pub use drachma_protocol::message::cut::{CodeTotals, StateCheck, TrialBalance};
pub use drachma_protocol::message::level::Level;
pub use drachma_protocol::message::token::{InvalidSessionToken, SessionToken};
pub use drachma_protocol::model::Total;
pub use drachma_protocol::model::{
    Account, Add, Balance, BalanceCondition, BalancesAt, CaptureHold, Condition, CreateResult, Flags, Grant, IdRecord,
    Key, KeyCondition, List, ListCursor, ListFilter, ListOf, ListPage, ListedRows, NewAccount, Operation, Outcome,
    PendingState, PendingTransfer, Permission, Permissions, PlaceHold, PostedTransfer, Put, Reason, ReleaseHold, Reply,
    Scan, ScanRows, Sides, StatementEntry, Status, Swap, SwappedValues, Transaction, Transfer, UserName, UserRole,
    Value,
};
pub use drachma_protocol::model::{
    Change, ChangeContent, ChangeFilter, OutcomeChange, Posting, PostingKind, Transition,
};
pub use drachma_protocol::model::{Grouping, LineKey, LineSums, Turnover};
pub use drachma_protocol::model::{KeyEntry, KeyList, Revision, RevisionCondition};
pub use drachma_protocol::stream::report::{ReportError, ReportSums, SortedAccounts, SortedRequest, SumsRequest};
pub use drachma_protocol::stream::{ChangeCursor, ChangeWindow, CursorError, StreamError};
pub use drachma_protocol::time::{Date, DateBasis, LogTime, Span, Timestamp};

pub use crate::fail_fast::{GroupDown, fail_fast};
pub use crate::find::LookupError;
pub use crate::history::{RecordedCall, Recorder, Recording};
pub use crate::id::new_id;
pub use crate::identity::Identity;
pub use crate::report::ReportFailure;
pub use crate::session::{LevelError, OtherCluster, ReadAtLevel, ReadError, Session, WithLevel};

/// How long [`Client::connect`] tries if the options have no deadline.
const CONNECT_DEADLINE: Duration = Duration::from_secs(5);
/// The default deadline of requests.
const DEADLINE: Duration = Duration::from_secs(10);

/// Initial timeout for getting the shard map from an endpoint. Short, so that one hanging node does not delay
/// connecting to others that have just started.
const INITIAL_MAP_TIMEOUT: Duration = Duration::from_millis(300);
/// Maximum timeout after several attempts.
const MAX_MAP_TIMEOUT: Duration = Duration::from_secs(2);

/// How to reach a cluster. Create it from the endpoints, `"127.0.0.1:7101,127.0.0.1:7104"` or a list of them;
/// everything else has a default.
///
/// ```
/// # use drachma_client::Options;
/// # use std::time::Duration;
/// let options = Options { deadline: Some(Duration::from_secs(2)), ..Options::from("127.0.0.1:7101") };
/// ```
#[derive(Clone, Debug)]
pub struct Options {
    /// Some nodes of the cluster, as `host:port`; the client gets the others from them. A name with several addresses
    /// counts as several endpoints. If these are not all nodes, the client prefers them for reads that any replica may
    /// serve, so name the nearest ones.
    pub endpoints: Vec<String>,
    /// The cluster that must respond; `None` accepts any.
    pub cluster: Option<ClusterId>,
    /// The deadline of requests without their own, 10 s by default. `None` means no limit: a request continues until it
    /// has a final result.
    pub deadline: Option<Duration>,
    /// How the client proves who it is.
    pub identity: Identity,
    /// The token of the user for whom a node's HTTP API calls. Nodes accept it only together with a node's identity.
    pub token: Option<drachma_tls::Token>,
}

impl Options {
    /// The same options with this identity file, from `drachma access cert user`.
    #[must_use]
    pub fn with_identity(self, file: impl Into<PathBuf>) -> Options {
        Options { identity: Identity::File(file.into()), ..self }
    }
}

impl Default for Options {
    /// The first node of the sample cluster, `127.0.0.1:7101`.
    fn default() -> Options {
        Options::from("127.0.0.1:7101")
    }
}

impl From<Vec<String>> for Options {
    fn from(endpoints: Vec<String>) -> Options {
        Options { endpoints, cluster: None, deadline: Some(DEADLINE), identity: Identity::Discover, token: None }
    }
}

impl From<&str> for Options {
    fn from(endpoints: &str) -> Options {
        let endpoints = endpoints.split(',').map(str::trim).filter(|endpoint| !endpoint.is_empty());
        Options::from(endpoints.map(str::to_owned).collect::<Vec<String>>())
    }
}

impl From<String> for Options {
    fn from(endpoints: String) -> Options {
        Options::from(endpoints.as_str())
    }
}

impl<const N: usize> From<[&str; N]> for Options {
    fn from(endpoints: [&str; N]) -> Options {
        Options::from(endpoints.map(str::to_owned).to_vec())
    }
}

/// The reason why connecting failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// No endpoint responded in time.
    #[error("no node responded: {0}")]
    Unreachable(String),
    /// A node is running, but has no data, and waits for its cluster. A later attempt may succeed.
    #[error("{0}")]
    Waiting(String),
    /// A node sent an unexpected response, or refused the connection.
    #[error("{0}")]
    Protocol(String),
    /// The identity file is unusable, a node refuses it, or a node cannot prove that it belongs to the cluster.
    #[error("{0}")]
    Identity(String),
}

impl From<ConnectionError> for ClientError {
    fn from(error: ConnectionError) -> ClientError {
        match error {
            ConnectionError::Unreachable(text) | ConnectionError::Silent(text) => ClientError::Unreachable(text),
            ConnectionError::Waiting(text) => ClientError::Waiting(text),
            ConnectionError::Protocol(text) => ClientError::Protocol(text),
            ConnectionError::Identity(text) => ClientError::Identity(text),
        }
    }
}

/// A handle for a cluster, cheap to clone. All clones share one connection per node, and combine concurrent single
/// transfers and small transactions within a group. Callers that share a client cost a cluster far less than a
/// separate client each.
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
    recording: Option<Recording>,
}

/// State shared by all clones.
struct Inner {
    router: Arc<Router>,
    // Keeps the router's map fresh.
    _refreshing: AbortOnDropHandle<()>,
    transfers: Batcher<Transfer>,
    transactions: Batcher<SmallTransaction>,
    windows: SendWindows,
    deadline: Option<Duration>,
    // The nodes that are presumably near, and so get the reads that any replica may serve.
    preferred_nodes: BTreeSet<NodeId>,
    skipped_replicas: SkippedReplicas,
    cached_cut: changes::CachedCut,
    report_progress: tokio::sync::watch::Sender<Option<f64>>,
}

/// The answer to a write. Check its status: the write may have been rejected, or its outcome may be unknown.
#[derive(Clone, Copy, Debug)]
pub struct Answer {
    /// The outcome, or the reason why there is none.
    pub status: Status,
    /// Whether the request had its outcome before the attempt that was answered, because it was sent before: by earlier
    /// attempts of this request, or by another request.
    pub replayed: bool,
    /// How often the request was put on a connection. May be zero.
    pub attempts: u32,
}

/// The answer to a transaction: the fields of an [`Answer`], and the replies to its operations.
#[derive(Clone, Debug)]
pub struct TransactionAnswer {
    /// The outcome, or the reason why there is none.
    pub status: Status,
    /// Whether it had its outcome before the attempt that was answered.
    pub replayed: bool,
    /// For a commit: the reply to each operation, in order. `None` if a retry comes so late that the replies are no
    /// longer stored.
    pub replies: Option<Vec<Reply>>,
    /// For a named transaction with an outcome: the decision, the same in every repeat. `None` after an `id_conflict`.
    pub decision: Option<drachma_protocol::model::Decision>,
    /// For a commit that writes keys: the revision that it gave them, the same in every repeat.
    pub revision: Option<Revision>,
    /// Without an outcome: the account or key for which an attempt has waited until its deadline, as an index into the
    /// transaction's [subjects](Transaction::subjects).
    pub waited_for: Option<u32>,
    /// How often the request was put on a connection.
    pub attempts: u32,
}

#[derive(Clone, Copy, Debug)]
pub struct ReadAnswer {
    /// `Ok(None)`: there is no such account. `Err`: `Denied`, `Unavailable` or `Unknown`.
    pub account: Result<Option<Account>, Status>,
    /// The position in the log at which it was read; zero if it was not, or no group owns the account.
    pub slot: Slot,
    /// How often the request was put on a connection.
    pub attempts: u32,
}

impl Client {
    /// Connects to a cluster, and gets its shard map from the first endpoint that responds. Endpoints are tried in
    /// order; if one does not respond for some tens of milliseconds, the next one is tried concurrently.
    ///
    /// # Errors
    /// If none responds within `Options::deadline` (10 s by default; 5 s if it is `None`) and the
    /// [network's allowance](Client::network_allowance), or all that respond refuse.
    pub async fn connect(options: impl Into<Options>) -> Result<Client, ClientError> {
        let options = options.into();
        let token = options.token.as_ref().map(|token| token.as_str().to_owned());
        let hello = Hello { cluster: options.cluster, token, ..router::hello() };
        let mut dialer = Dialer::new(hello, options.identity.file(), &options.endpoints);
        if let Some(file) = &dialer.identity {
            drachma_tls::Credentials::load(file).map_err(|error| ClientError::Identity(error.to_string()))?;
        }

        let timeout = options.deadline.unwrap_or(CONNECT_DEADLINE);
        let reason = if options.endpoints.is_empty() { "no endpoints given" } else { "timed out" };
        let mut last_error = ClientError::Unreachable(reason.to_owned());
        let found =
            dialer.round_trips.within(timeout, Box::pin(discover(&options, &dialer, &mut last_error))).await.flatten();
        let Some(router::FetchedMap { map, cluster, responder }) = found else { return Err(last_error) };

        // From now on, every connection must lead to the same cluster.
        dialer.hello.cluster = Some(cluster);
        let named = map.nodes.iter().filter(|known| options.endpoints.contains(&known.address)).map(|known| known.node);
        let mut preferred_nodes: BTreeSet<NodeId> = named.collect();
        // The endpoint is another address of that node, such as its loopback address.
        if preferred_nodes.is_empty() {
            preferred_nodes.insert(responder);
        }
        let router = Arc::new(Router::new(map, dialer, responder, &options.endpoints));
        let inner = Inner {
            _refreshing: AbortOnDropHandle::new(tokio::spawn(Arc::clone(&router).refresh_loop())),
            router,
            transfers: Batcher::default(),
            transactions: Batcher::default(),
            windows: SendWindows::default(),
            cached_cut: changes::CachedCut::default(),
            report_progress: tokio::sync::watch::Sender::new(None),
            deadline: options.deadline,
            preferred_nodes,
            skipped_replicas: SkippedReplicas::default(),
        };
        Ok(Client { inner: Arc::new(inner), recording: None })
    }

    /// The id of the cluster. Pass it in [`Options`] later, so that another cluster at the same addresses is refused.
    pub fn cluster(&self) -> ClusterId {
        self.inner.router.cluster()
    }

    /// The identity file in use; `None` if the connections are plain.
    pub fn identity(&self) -> Option<&Path> {
        self.inner.router.dialer.identity.as_deref()
    }

    /// Why all nodes of a group refuse this client's identity, if they do: it was revoked or has expired since the
    /// client connected. Requests with a deadline then end at once as [`Status::Unavailable`]. The client recovers by
    /// itself when its file or its access is renewed.
    pub fn refusal(&self) -> Option<String> {
        let map = self.inner.router.map();
        map.groups.iter().find_map(|group| self.inner.router.refusal(group.group))
    }

    /// The shard map of this client. It may lack recent changes: see [`Client::current_map`] and
    /// [`Client::refresh_map`].
    pub fn map(&self) -> MapDone {
        MapDone::clone(&self.inner.router.map())
    }

    /// The group of an account, as far as this client knows; `None` if the id is outside all ranges. It knows that an
    /// account has moved after a request that needed to, or after [`Client::locate`].
    pub fn group_of(&self, account: AccountId) -> Option<GroupId> {
        let (groups, ..) = self.inner.router.groups_of([account]);
        groups[0]
    }

    /// Finds out which of these accounts have moved, as far as a node knows. Requests do not need this; it only saves
    /// them a detour. Does nothing if the client knows of no account move at all, or no node responds in time.
    pub async fn locate(&self, accounts: impl IntoIterator<Item = AccountId>, deadline: Option<Duration>) {
        let router = &self.inner.router;
        let until = self.until(deadline);
        let mut accounts = accounts.into_iter().peekable();
        while router.has_moved_accounts() && accounts.peek().is_some() {
            let routed = router.route(accounts.by_ref().take(LOCATE_LIMIT)).routed;
            if within(until, router.refresh(&routed, None)).await.is_none() {
                return;
            }
        }
    }

    /// Moves money, exactly once however often it is sent. `deadline`: `None` for the client's own.
    ///
    /// A transfer whose debit account is outside all ranges returns `Rejected(NoSuchAccount)` without a request: the id
    /// belongs to that account, which no group owns, so the transfer can never take effect. A transfer with the id 0
    /// returns `Rejected(ZeroId)`; generate ids with [`new_id`].
    pub async fn transfer(&self, transfer: Transfer, deadline: Option<Duration>) -> Answer {
        let recording = self.record_start(Invocation::Transfer(&transfer), Level::Linearizable);
        let answer = self.transfer_until(transfer, self.until(deadline)).await;
        recording.end_transfer(&answer);
        answer
    }

    async fn transfer_until(&self, transfer: Transfer, until: Option<Instant>) -> Answer {
        let mut answer = batch::transfers(&self.inner, &[transfer], until).await[0];
        if answer.status == Status::IdConflict(None) {
            Box::pin(conflict::explain(&self.inner, &[transfer], std::slice::from_mut(&mut answer), until)).await;
        }
        answer
    }

    /// Executes many independent transfers, concurrently and in any order. Returns one answer for each, in order.
    pub async fn transfers(&self, transfers: &[Transfer], deadline: Option<Duration>) -> Vec<Answer> {
        self.execute_transfers(transfers, self.until(deadline)).await
    }

    async fn execute_transfers(&self, transfers: &[Transfer], until: Option<Instant>) -> Vec<Answer> {
        let begin = |transfer| self.record_start(Invocation::Transfer(transfer), Level::Linearizable);
        let recording: Vec<Option<RecordedCall>> = match self.recording {
            Some(_) => transfers.iter().map(begin).collect(),
            None => Vec::new(),
        };
        let mut answers = batch::transfers(&self.inner, transfers, until).await;
        for (recording, answer) in recording.into_iter().zip(&answers) {
            recording.end_transfer(answer);
        }
        Box::pin(conflict::explain(&self.inner, transfers, &mut answers, until)).await;
        answers
    }

    /// Executes a batch of transfers and two-phase transfers, some of which are linked. Returns one answer for each, in
    /// order.
    ///
    /// A chain (consecutive members with `linked`, and the first one without it) takes effect as a whole or not at all,
    /// by its net effect. If it is rejected, one member gets the reason, and the others `LinkedEventFailed`. Some
    /// chains are rejected without a request: with `LinkedEventChainOpen` if the batch ends before the chain, with
    /// `TooLarge` if the chain has more members than a transaction may have operations, and with [`Status::IdConflict`]
    /// if an id occurs twice.
    pub async fn linked(&self, batch: &[Linked], deadline: Option<Duration>) -> Vec<Answer> {
        chain::execute_linked(self, batch, self.until(deadline)).await
    }

    /// Places a hold, exactly once under the transfer's id. The money stays reserved until [`Client::capture`] captures
    /// it, [`Client::release`] releases it, or it expires.
    pub async fn hold(&self, hold: PlaceHold, deadline: Option<Duration>) -> Answer {
        self.execute_single(Operation::Hold(hold), deadline).await
    }

    /// Captures a hold, fully or partially, exactly once under the capture's id.
    pub async fn capture(&self, capture: CaptureHold, deadline: Option<Duration>) -> Answer {
        self.execute_single(Operation::Capture(capture.into()), deadline).await
    }

    /// Releases a hold, exactly once under the release's id.
    pub async fn release(&self, release: ReleaseHold, deadline: Option<Duration>) -> Answer {
        self.execute_single(Operation::Release(release), deadline).await
    }

    async fn execute_single(&self, operation: Operation, deadline: Option<Duration>) -> Answer {
        let answers = self.linked(&[Linked { operation, linked: false }], deadline).await;
        answers[0]
    }

    /// Executes a transaction over accounts and keys of any groups, atomically, and exactly once under its id.
    ///
    /// Some transactions are rejected without a request: with `TooLarge` if it exceeds the size of a frame, with
    /// `NoSuchAccount` if the first account is outside all ranges, and with `ZeroId` if the id is 0. Transfers inside
    /// the transaction may have the id 0, and then get derived ones. [`Transaction::validation_error`] returns what
    /// else makes a transaction invalid, such as a duplicate id; an invalid transaction ends as `Unknown`.
    ///
    /// An [unrecorded](Transaction::is_unrecorded) transaction is only rejected with `Condition` if none of its attempts
    /// can have committed. Otherwise it ends as `Unknown`, and its key tells what has happened.
    pub async fn transact(&self, transaction: &Transaction, deadline: Option<Duration>) -> TransactionAnswer {
        self.execute_transaction(transaction, self.until(deadline)).await
    }

    async fn execute_transaction(&self, transaction: &Transaction, until: Option<Instant>) -> TransactionAnswer {
        let recording = self.record_start(Invocation::Transact(transaction), Level::Linearizable);
        let done = self.transact_until(transaction, until).await;
        recording.end_transaction(&done);
        done
    }

    async fn transact_until(&self, transaction: &Transaction, until: Option<Instant>) -> TransactionAnswer {
        let mut done = transaction::transact(&self.inner, transaction, until).await;
        if done.status == Status::IdConflict(None) {
            Box::pin(conflict::explain_transaction(&self.inner, transaction, &mut done.status, until)).await;
        }
        done
    }

    /// Reads keys and accounts of any groups as one consistent snapshot: `Get`, `Scan` and `Read` operations, at most
    /// as many as a transaction may have. Returns one reply for each; `Done` for an account that does not exist.
    ///
    /// # Errors
    /// `Denied`, `Unavailable` or `Unknown`; `Rejected` with `too_large` if the result exceeds the size limit of a
    /// reply, and with `no_such_account` if such an account had to be read together with data in doubt.
    pub async fn query(&self, operations: &[Operation], deadline: Option<Duration>) -> Result<Vec<Reply>, Status> {
        let recording = self.record_start(Invocation::Query(operations), Level::Linearizable);
        let read = transaction::query(&self.inner, operations, self.until(deadline)).await;
        if let Some(recording) = recording {
            recording.end_read(read.as_ref().map_err(|status| *status));
        }
        read
    }

    /// Reads a page of a list of one group, linearizably. Waits while the account has transactions in doubt.
    ///
    /// An account's list is read from the group that owns the account now, whatever `group` is, and its cursors survive
    /// moves. Lists by code or user data cover the accounts that `group` has at each page, so none if it is closed: see
    /// [`Client::between_moves`].
    ///
    /// # Errors
    /// `Denied`, `Unavailable` or `Unknown`; `Rejected` with `no_such_account`, or with `no_history` for the balances
    /// of an account that does not store them; [`Client::BAD_CURSOR`].
    pub async fn list(&self, group: GroupId, list: List, deadline: Option<Duration>) -> Result<ListPage, Status> {
        transaction::list(&self.inner, group, list, self.until(deadline)).await
    }

    /// Reads a page of the keys in a range, in order. Each group is read linearizably, but only a page that is [within a
    /// part](KeyList::within_part) is one snapshot. A page may be short or empty: continue from its `next` until that is
    /// `None`.
    ///
    /// # Errors
    /// `Denied`, if the range is within a part that the user may not read; `Unavailable` or `Unknown`.
    pub async fn list_keys(&self, list: &KeyList, deadline: Option<Duration>) -> Result<ScanRows, Status> {
        transaction::list_keys(&self.inner, list, self.until(deadline)).await
    }

    /// The error of [`Client::list`] for a cursor that no node has issued for this kind of list.
    pub const BAD_CURSOR: Status = Status::Rejected(Reason::Other);

    /// Reads an account, linearizably.
    pub async fn read(&self, account: AccountId, deadline: Option<Duration>) -> ReadAnswer {
        let recording = self.record_start(Invocation::Query(&[Operation::Read(account)]), Level::Linearizable);
        let answer = self.read_account(account, deadline).await;
        recording.end_account_read(answer.account);
        answer
    }

    async fn read_account(&self, account: AccountId, deadline: Option<Duration>) -> ReadAnswer {
        let call = |deadline, epoch| Call::Read(ReadCall { account, deadline, epoch });
        let accept = |response| match response {
            Response::Read(done) if done.account.is_none_or(|found| found.id == account) => Some(done),
            _ => None,
        };
        let reply = single::ask(&self.inner, account, self.until(deadline), call, accept).await;
        let attempts = reply.attempts;
        match reply.result {
            Some(Ok(done)) => ReadAnswer { account: Ok(done.account), slot: done.slot, attempts },
            Some(Err(status)) => ReadAnswer { account: Err(status), slot: Slot(0), attempts },
            None => ReadAnswer { account: Ok(None), slot: Slot(0), attempts },
        }
    }

    /// Creates accounts. Returns one result for each, or the status if there is none.
    ///
    /// Treat `Created` and `Exists` alike: if a response is lost, the retry finds the account that the first attempt
    /// created. `Limit` is not final, because a delayed attempt may find room later. Only an id that is outside all
    /// ranges or reserved returns `Moved`.
    pub async fn create_accounts(
        &self,
        accounts: &[NewAccount],
        deadline: Option<Duration>,
    ) -> Vec<Result<CreateResult, Status>> {
        create_accounts::create(&self.inner, accounts, self.until(deadline)).await
    }

    /// Gets the final outcome of the id of a transfer or transaction that you have. If it has none, cancels it: from
    /// now on it is `Rejected(Cancelled)`. `replayed` says that the id is known to have had an outcome before;
    /// `Cancelled` may be from an earlier call or from this one.
    ///
    /// Create `txn` from the transfer itself, with `TxnId::from(&transfer)`. With another account, the id might be
    /// cancelled although money has moved. [`Client::cancel`] checks for that.
    ///
    /// An id under an account that no group owns returns `Rejected(NoSuchAccount)`: see [`Client::transfer`].
    pub async fn settle(&self, txn: TxnId, deadline: Option<Duration>) -> Answer {
        let recording = self.record_start(Invocation::Cancel(txn), Level::Linearizable);
        let answer = self.settle_id(txn, deadline).await;
        recording.end_cancel(match answer.status {
            Status::Committed => Ok(Outcome::Committed),
            Status::Rejected(reason) => Ok(Outcome::Rejected(reason)),
            status => Err(status),
        });
        answer
    }

    async fn settle_id(&self, txn: TxnId, deadline: Option<Duration>) -> Answer {
        let call = |deadline, _: Epoch| Call::Cancel(CancelCall { txn, deadline, name: None });
        let accept = |response| match response {
            Response::Outcome(done) => done.outcome,
            _ => None,
        };
        let reply = single::ask(&self.inner, txn.first, self.until(deadline), call, accept).await;
        let attempts = reply.attempts;
        match reply.result {
            Some(Ok(outcome)) => {
                let replayed = outcome != Outcome::Rejected(Reason::Cancelled);
                Answer { status: outcome.into(), replayed, attempts }
            }
            Some(Err(status)) => Answer { status, replayed: false, attempts },
            None => Answer { status: Status::Rejected(Reason::NoSuchAccount), replayed: false, attempts },
        }
    }

    /// The absolute deadline of a call that starts now, with the client's default for `None`.
    fn until(&self, deadline: Option<Duration>) -> Option<Instant> {
        deadline_in(deadline.or(self.inner.deadline))
    }
}

/// Asks the endpoints for the shard map until one returns it. Returns `None` if none does and one refuses; the reason
/// is in `last`.
async fn discover(options: &Options, dialer: &Dialer, last: &mut ClientError) -> Option<router::FetchedMap> {
    let link = |endpoint: &String| Link::new(endpoint.clone(), dialer.clone(), None, Box::new(|_| {}));
    let links: Vec<Link> = options.endpoints.iter().map(link).collect();
    let mut backoff = Backoff::for_requests();
    let mut map_timeout = INITIAL_MAP_TIMEOUT;
    while !links.is_empty() {
        let fetch = links.iter().map(|link| async move {
            let fetch = dialer.round_trips.within(map_timeout, router::fetch_map(link, MapCall::default())).await;
            fetch.unwrap_or_else(|| Err(ConnectionError::Silent(format!("{}: no response", link.address()))))
        });
        let errors = match race::race_ok(fetch.collect(), Hedging::new(Duration::ZERO).delay()).await {
            Ok(found) => return Some(found),
            Err(errors) => errors,
        };
        // One node with a wrong certificate refuses faster than the others respond, and must not speak for them.
        let may_respond =
            map_timeout < MAX_MAP_TIMEOUT && errors.iter().any(|error| matches!(error, ConnectionError::Silent(_)));
        *last = connection::most_informative(errors)?.into();
        if !may_respond && !matches!(last, ClientError::Unreachable(_) | ClientError::Waiting(_)) {
            return None;
        }
        // A slow node continues to connect meanwhile, and the next round waits longer for its response.
        map_timeout = (map_timeout * 2).min(MAX_MAP_TIMEOUT);
        sleep(backoff.pause()).await;
    }
    None
}
