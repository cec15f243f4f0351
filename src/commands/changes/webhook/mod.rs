//! `drachma changes webhook`: delivers events to an HTTP endpoint, at least once, and in order for each account.
//!
//! It is a command, so nodes have no secrets, no queues, and make no calls to arbitrary addresses. The change stream is
//! its queue, and its only state is a cursor and the events that are set aside. This file reads the stream.

mod cursor_file;
mod order;
mod receiver;
mod sender;
mod set_aside;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use clap::Args;
use drachma_client::books::{EventId, EventKind, Events};
use drachma_client::{ChangeCursor, ChangeFilter, ChangesError, Permission};
use drachma_formats::units;
use drachma_node::signals::StopSignals;
use drachma_payments::DeliverySchedule;
use reqwest::Url;
use tokio::sync::{mpsc, watch};

use self::cursor_file::CursorFile;
use self::order::Unordered;
use self::receiver::Receiver;
use self::sender::{Activity, DatedPage, Sender};
use self::set_aside::SetAside;
use super::{Selection, StartPosition, WaitReporter, parse_start};
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::metrics::serve_metrics;
use crate::cli::{Context, block_on, output, rights, waiting};

/// The pause before a failed request to the cluster is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The arguments of `drachma changes webhook`.
#[derive(Args, Debug)]
#[command(
    after_help = "It signs each event by Standard Webhooks, and repeats it until the receiver answers 2xx. Events that \
                  share no account are sent side by side. One that keeps failing while others pass is set aside, in \
                  the directory CURSOR_FILE.set-aside. An event may arrive more than once, with the same id."
)]
pub(crate) struct WebhookArgs {
    /// The receiver: an http:// or https:// URL
    #[arg(long, value_parser = receiver::parse_url)]
    url: Url,
    /// The file with the secret: `whsec_` and 24 to 64 bytes in base64. Each further line adds a signature
    #[arg(long, value_name = "FILE")]
    secret_file: PathBuf,
    /// The file that remembers how far all events are delivered; created if it is missing
    #[arg(long, value_name = "FILE", value_parser = crate::cli::files::local())]
    cursor_file: PathBuf,
    /// Where to begin if the cursor file is new: after a cursor, at a date, at the `start`, or `now`
    #[arg(long, value_name = "CURSOR|DATE|start|now", default_value = "start", value_parser = parse_start)]
    from: StartPosition,
    #[command(flatten)]
    selection: Selection,
    /// Only events of these types, such as transaction.rejected,hold.expired
    #[arg(long = "type", value_name = "TYPE", value_delimiter = ',')]
    kinds: Vec<EventKind>,
    /// Accounts whose events need no order, such as 'fees,bank:*'. List those that are in most payments
    #[arg(long, value_name = "ACCOUNTS", value_delimiter = ',')]
    unordered: Vec<Unordered>,
    /// The maximum number of requests at once
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=512))]
    concurrency: u16,
    /// Only send the events that are set aside, once each, and exit. The sender may keep running
    #[arg(long)]
    resend: bool,
    /// Set the event with this id aside instead of sending it; may be repeated
    #[arg(long, value_name = "EVENT")]
    skip: Vec<EventId>,
    /// How long the receiver may take for one event
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = units::parse)]
    request_timeout: Duration,
    /// Trust the certificates in this PEM file, instead of those of the system
    #[arg(long, value_name = "FILE")]
    receiver_ca: Option<PathBuf>,
    /// Serve the lag to Prometheus at this address
    #[arg(long, value_name = "ADDR")]
    metrics: Option<SocketAddr>,
}

/// Runs `drachma changes webhook` until a signal stops it. It waits for a cluster that is down.
///
/// # Errors
/// Exit status 2 if a file or the cursor is unusable; 1 if the user may not read, a change is unreadable, or
/// `--resend` leaves events.
pub(crate) fn webhook(args: &WebhookArgs, globals: &Globals) -> Outcome {
    args.selection.check().map_err(Failure::usage)?;
    if args.request_timeout.is_zero() {
        return Err(Failure::usage("--request-timeout must be above zero"));
    }
    let receiver = Receiver::new(&args.url, &args.secret_file, args.receiver_ca.as_deref(), args.request_timeout)?;
    if args.resend {
        if !args.cursor_file.exists() {
            return Err(Failure::usage(format!("the cursor file {} does not exist", args.cursor_file.display()))
                .hint("pass the same --cursor-file as to the sender"));
        }
        return block_on(SetAside::open(&args.cursor_file)?.resend(&receiver));
    }
    let file = CursorFile::open(&args.cursor_file)?;
    let set_aside = SetAside::open(&args.cursor_file)?;
    block_on(async {
        let (activity, shown) = watch::channel(Activity::new(&set_aside));
        let began = SystemTime::now();
        if let Some(address) = args.metrics {
            serve_metrics(address, move || shown.borrow().metrics(began)).await?;
        }
        let mut stop = StopSignals::new()?;
        let mut sender = Sender { args, receiver: Arc::new(receiver), file, set_aside, activity };
        let work = async {
            let context = waiting::connect(globals).await?;
            context.explaining_refusal(run(&context, &mut sender)).await
        };
        let outcome = tokio::select! {
            () = stop.wait() => Ok(Exit::Done),
            outcome = work => outcome,
        };
        sender.file.sync().and(outcome)
    })
}

async fn run(context: &Context, sender: &mut Sender<'_>) -> Outcome {
    let args = sender.args;
    let mut waits = WaitReporter::default();
    let filter = args.selection.resolve(context).await?;
    require_reader(context, filter.ledger).await?;
    let stored = sender.file.cursor();
    let from = match stored {
        Some(cursor) => cursor,
        None => waits.cursor(context, args.from, &args.selection, false).await?,
    };
    let events = loop {
        match open(context, from, filter.clone()).await {
            Ok(events) => break events.only(&args.kinds),
            Err(error @ ChangesError::Cursor(_)) if stored.is_none() => waits.check_retryable(context, error)?,
            Err(error) => wait_if_retryable(context, args, &mut waits, error).await?,
        }
    };
    let source = if stored.is_some() { "as the cursor file says" } else { "with a new cursor file" };
    // Store the start durably. Otherwise `--from now` would mean a later moment after a crash, and skip events.
    sender.file.store(events.cursor())?;
    sender.file.sync()?;
    output::remark(format!("Delivering the events after {}, {source}", events.cursor()));
    if matches!(args.from, StartPosition::Now) {
        output::remark(format!(
            "warning: with `--from now`, a restart that finds no cursor file skips all events since the last delivery. \
             Under a supervisor, pass `--from {}` instead",
            events.cursor()
        ));
    }

    let schedule = DeliverySchedule::new(events.cursor(), args.concurrency.into());
    let (pages, received) = mpsc::channel(1);
    // A failure of the stream is reported only after all earlier events are delivered, because an operator may respond
    // by moving the cursor past them.
    let reading = async { Ok::<_, Failure>(read(context, args, filter.ledger, events, pages).await) };
    let (outcome, ()) = tokio::try_join!(reading, sender.deliver(schedule, received))?;
    outcome
}

/// Passes the stream's pages to the sender, as fast as that takes them.
async fn read(
    context: &Context,
    args: &WebhookArgs,
    ledger: Option<u32>,
    mut events: Events,
    pages: mpsc::Sender<DatedPage>,
) -> Outcome {
    let mut waits = WaitReporter::default();
    loop {
        let before = events.cursor();
        let page = match events.next(Some(context.timeout)).await {
            Ok(Some(page)) => page,
            Ok(None) => return Ok(Exit::Done),
            Err(error) => {
                wait_if_retryable(context, args, &mut waits, error).await?;
                continue;
            }
        };
        let passed = SystemTime::UNIX_EPOCH + Duration::from_nanos(page.until.0);
        let passed = if page.is_current { SystemTime::now() } else { passed };
        waits = WaitReporter::default();
        if page.cursor != before {
            require_reader(context, ledger).await?;
        }
        pages.send((page, passed)).await.map_err(Failure::failed)?;
    }
}

/// Pauses after a transient error, and turns any other into a failure. The cursor file overrides `--from`, so the
/// advice differs from that of `changes`.
async fn wait_if_retryable(
    context: &Context,
    args: &WebhookArgs,
    waits: &mut WaitReporter,
    error: ChangesError,
) -> Result<(), Failure> {
    let path = args.cursor_file.display();
    let failure = match &error {
        ChangesError::Cursor(_) => Failure::usage(format!("{path}: {error}")),
        ChangesError::Unreadable { .. } => Failure::failed(error),
        _ => {
            waits.check_retryable(context, error)?;
            // A lookup may fail at once, again and again.
            tokio::time::sleep(RETRY_PAUSE).await;
            return Ok(());
        }
    };
    let hint = format!("write another cursor into {path}, or delete that file and say with --from where to begin");
    Err(failure.hint(hint))
}

/// Opens the events after a cursor, once the cluster has confirmed that cursor. A wrong `--from` must not be stored,
/// because the cursor file would then override the corrected option.
async fn open(context: &Context, from: ChangeCursor, filter: ChangeFilter) -> Result<Events, ChangesError> {
    let deadline = Some(context.timeout);
    let events = context.books.events(from, filter, deadline).await?;
    context.client.require_past(events.cursor(), deadline).await?;
    context.client.prove(events.cursor(), deadline).await?;
    Ok(events)
}

/// Fails unless the user may read the ledger. Nodes silently leave out unreadable ledgers, so the cursor would skip
/// their events for good.
async fn require_reader(context: &Context, ledger: Option<u32>) -> Result<(), Failure> {
    let Some(ledger) = ledger else { return Ok(()) };
    loop {
        match context.client.grant(context.timeout).await {
            Ok(grant) if grant.has_in_ledger(Permission::Read, ledger) => return Ok(()),
            Ok(_) => return Err(rights::denied(format!("read ledger {ledger}"))),
            Err(_) => context.require_accepted()?,
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
