//! `drachma changes webhook`: delivers events to an HTTP endpoint, in order and at least once.
//!
//! It is a command, so nodes have no secrets, no queues, and make no calls to arbitrary addresses. The change stream is
//! its queue, and a cursor is all its state.

mod cursor_file;
mod receiver;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use clap::Args;
use drachma_actors::signals::StopSignals;
use drachma_client::books::{Event, EventId, EventKind, Events};
use drachma_client::{ChangeCursor, ChangeFilter, ChangesError, UserRole};
use drachma_formats::units;
use tokio::sync::watch;

use reqwest::Url;

use self::cursor_file::CursorFile;
use self::receiver::{DeliveryError, Receiver};
use super::{Selection, StartPosition, WaitReporter, parse_start};
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::metrics::{metrics_page, serve_metrics};
use crate::cli::{Context, output, rights, run_connected};

/// The pause after the first failed attempt. It doubles up to `MAX_BACKOFF`.
const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// The longest pause that a receiver can ask for with `Retry-After`.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(600);

/// The arguments of `drachma changes webhook`.
#[derive(Args, Debug)]
#[command(
    after_help = "It sends one event at a time, signed by Standard Webhooks, and repeats it until the receiver answers 2xx. A \
                  redirect is a failure. After a restart, events may be repeated with the same id."
)]
pub(crate) struct WebhookArgs {
    /// The receiver: an http:// or https:// URL
    #[arg(long, value_parser = receiver::parse_url)]
    url: Url,
    /// The file with the secret: `whsec_` and 24 to 64 bytes in base64. Each further line adds a signature
    #[arg(long, value_name = "FILE")]
    secret_file: PathBuf,
    /// The file that remembers the last delivered event; created if it is missing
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
    /// Do not deliver the event with this id; may be repeated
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

/// What the metrics show.
#[derive(Default)]
struct Activity {
    /// Every event before this time has been delivered; `None` until the stream has answered.
    delivered_until: Option<SystemTime>,
    deliveries: u64,
    failures: u64,
}

/// Runs `drachma changes webhook` until a signal stops it.
///
/// # Errors
/// Exit status 2 if a file or the cursor is unusable; 1 if the user may not read, or a change is unreadable; 3 if the
/// cluster does not respond at the start.
pub(crate) fn webhook(args: &WebhookArgs, globals: &Globals) -> Outcome {
    args.selection.check().map_err(Failure::usage)?;
    if args.request_timeout.is_zero() {
        return Err(Failure::usage("--request-timeout must be above zero"));
    }
    let receiver = Receiver::new(&args.url, &args.secret_file, args.receiver_ca.as_deref(), args.request_timeout)?;
    let file = CursorFile::open(&args.cursor_file)?;
    run_connected(globals, async move |context| {
        let (activity, shown) = watch::channel(Activity::default());
        let began = SystemTime::now();
        if let Some(address) = args.metrics {
            serve_metrics(address, move || metrics(&shown.borrow(), began)).await?;
        }
        let mut stop = StopSignals::new()?;
        let mut sender = Sender { args, receiver, file, activity };
        let outcome = tokio::select! {
            () = stop.wait() => Ok(Exit::Done),
            outcome = context.with_data(sender.run(context)) => outcome,
        };
        sender.file.sync().and(outcome)
    })
}

struct Sender<'a> {
    args: &'a WebhookArgs,
    receiver: Receiver,
    file: CursorFile,
    activity: watch::Sender<Activity>,
}

impl Sender<'_> {
    async fn run(&mut self, context: &Context) -> Outcome {
        let deadline = Some(context.timeout);
        let mut waits = WaitReporter::default();
        let filter = self.args.selection.resolve(context).await?;
        require_reader(context, filter.ledger).await?;
        let from = match self.file.cursor() {
            Some(cursor) => cursor,
            None => waits.cursor(context, self.args.from).await?,
        };
        let mut events = loop {
            match open(context, from, filter.clone()).await {
                Ok(events) => break events.only(&self.args.kinds),
                Err(error) => self.wait_if_retryable(context, &mut waits, error).await?,
            }
        };
        let source = if self.file.cursor().is_some() { "as the cursor file says" } else { "with a new cursor file" };
        // Store the start durably. Otherwise `--from now` would mean a later moment after a crash, and skip events.
        self.file.store(events.cursor())?;
        self.file.sync()?;
        output::remark(format!("Delivering the events after {}, {source}", events.cursor()));

        loop {
            let page = match events.next(deadline).await {
                Ok(Some(page)) => page,
                Ok(None) => return Ok(Exit::Done),
                Err(error) => {
                    self.wait_if_retryable(context, &mut waits, error).await?;
                    continue;
                }
            };
            let passed = SystemTime::UNIX_EPOCH + Duration::from_nanos(page.until.0);
            let passed = if page.is_current { SystemTime::now() } else { passed };
            waits = WaitReporter::default();
            if self.file.cursor() != Some(page.cursor) {
                require_reader(context, filter.ledger).await?;
            }
            for event in page.events {
                let cursor = event.cursor;
                self.deliver(event).await?;
                // Advance the cursor only after the receiver has acknowledged the event. A crash then repeats an event,
                // but never skips one.
                self.file.store(cursor)?;
            }
            self.file.store(page.cursor)?;
            self.record_delivered_until(passed);
        }
    }

    fn record_delivered_until(&self, time: SystemTime) {
        self.activity.send_modify(|activity| activity.delivered_until = activity.delivered_until.max(Some(time)));
    }

    /// Pauses after a transient error, and turns any other into a failure. The cursor file overrides `--from`, so the
    /// advice differs from that of `changes`.
    async fn wait_if_retryable(
        &self,
        context: &Context,
        waits: &mut WaitReporter,
        error: ChangesError,
    ) -> Result<(), Failure> {
        let path = self.args.cursor_file.display();
        let failure = match &error {
            ChangesError::Cursor(_) if self.file.cursor().is_some() => Failure::usage(format!("{path}: {error}")),
            ChangesError::Unreadable { .. } => Failure::failed(error),
            _ => {
                waits.check_retryable(context, error)?;
                // A lookup may fail at once, again and again.
                tokio::time::sleep(MIN_BACKOFF).await;
                return Ok(());
            }
        };
        let hint = format!("write another cursor into {path}, or delete that file and say with --from where to begin");
        Err(failure.hint(hint))
    }

    /// Returns when the receiver has taken the event.
    async fn deliver(&self, event: Event) -> Result<(), Failure> {
        let id = event.id;
        let kind = event.kind().name();
        if self.args.skip.contains(&id) {
            output::remark(format!("Skipped {id} ({kind})"));
            return Ok(());
        }
        self.record_delivered_until(SystemTime::UNIX_EPOCH + Duration::from_micros(event.at.0));
        let body = serde_json::to_vec(&drachma_http::Event::from(event)).map_err(Failure::failed)?;
        let mut attempts = 1;
        while let Err(DeliveryError { cause, retry_after }) = self.receiver.send(&id.to_string(), &body).await {
            self.activity.send_modify(|activity| activity.failures += 1);
            let pause = backoff(attempts, retry_after);
            output::remark(format!(
                "Attempt {attempts} to deliver {id} ({kind}) failed: {cause}. Trying again in {}; to pass this event, restart with \
                 --skip {id}",
                units::show(pause)
            ));
            tokio::time::sleep(pause).await;
            attempts += 1;
        }
        self.activity.send_modify(|activity| activity.deliveries += 1);
        if attempts > 1 {
            output::remark(format!("Delivered {id} at attempt {attempts}"));
        }
        Ok(())
    }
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
            Ok(grant) if grant.has_in_ledger(UserRole::Reader, ledger) => return Ok(()),
            Ok(_) => return Err(rights::denied(format!("read ledger {ledger}"))),
            Err(_) => context.require_accepted()?,
        }
        tokio::time::sleep(MIN_BACKOFF).await;
    }
}

/// How long to wait after this many failed attempts.
fn backoff(attempts: u32, retry_after: Option<Duration>) -> Duration {
    let own = MIN_BACKOFF.saturating_mul(2u32.saturating_pow(attempts - 1)).min(MAX_BACKOFF);
    own.max(retry_after.unwrap_or_default().min(MAX_RETRY_AFTER))
}

/// The page for Prometheus.
fn metrics(activity: &Activity, began: SystemTime) -> String {
    let lag = activity.delivered_until.unwrap_or(began).elapsed().unwrap_or_default().as_secs_f64();
    metrics_page(
        "webhook",
        &[
            ("lag_seconds", "gauge", "The receiver has every event that happened this long ago", lag),
            ("deliveries_total", "counter", "Events that this process has delivered", activity.deliveries as f64),
            ("failures_total", "counter", "Attempts of this process that have failed", activity.failures as f64),
        ],
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_a_minute_and_a_receiver_can_ask_for_ten() {
        assert_eq!(
            [1, 2, 8, 9, u32::MAX].map(|attempts| backoff(attempts, None).as_millis()),
            [250, 500, 32_000, 60_000, 60_000]
        );
        assert_eq!(
            [0, 5, u64::MAX].map(|seconds| backoff(3, Some(Duration::from_secs(seconds))).as_secs()),
            [1, 5, 600]
        );
    }
}
