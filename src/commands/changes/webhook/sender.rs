//! Does the I/O of a [`DeliverySchedule`]: the requests, the files, the log and the metrics.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use drachma_client::books::{Event, EventPage};
use drachma_formats::units;
use drachma_payments::{Delivery, DeliveryAttempt, DeliverySchedule, DeliveryVerdict};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::WebhookArgs;
use super::cursor_file::CursorFile;
use super::order::order_of;
use super::receiver::{DeliveryError, Receiver};
use super::set_aside::{MAX_SET_ASIDE, SetAside};
use crate::cli::exit::Failure;
use crate::cli::metrics::metrics_page;
use crate::cli::output;

/// How often it looks whether events that were set aside are gone.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// A page, and the time before which it and the earlier pages have every event.
pub(super) type DatedPage = (EventPage, SystemTime);

#[derive(Default)]
pub(super) struct Activity {
    /// Every event before this time is delivered or set aside; `None` until the stream has answered.
    delivered_until: Option<SystemTime>,
    deliveries: u64,
    failures: u64,
    set_aside: usize,
}

impl Activity {
    pub(super) fn new(set_aside: &SetAside) -> Activity {
        Activity { set_aside: set_aside.ids.len(), ..Activity::default() }
    }

    /// The page for Prometheus.
    pub(super) fn metrics(&self, began: SystemTime) -> String {
        let lag = self.delivered_until.unwrap_or(began).elapsed().unwrap_or_default().as_secs_f64();
        metrics_page(
            "webhook",
            &[
                ("lag_seconds", "gauge", "Every event that happened this long ago is delivered or set aside", lag),
                ("deliveries_total", "counter", "Events that this process has delivered", self.deliveries as f64),
                ("failures_total", "counter", "Attempts of this process that have failed", self.failures as f64),
                ("set_aside_events", "gauge", "Refused events that wait for --resend", self.set_aside as f64),
            ],
        )
    }
}

pub(super) struct Sender<'a> {
    pub(super) args: &'a WebhookArgs,
    pub(super) receiver: Arc<Receiver>,
    pub(super) file: CursorFile,
    pub(super) set_aside: SetAside,
    pub(super) activity: watch::Sender<Activity>,
}

impl Sender<'_> {
    /// Returns when the channel is closed, and all its events are delivered or set aside.
    pub(super) async fn deliver(
        &mut self,
        mut schedule: DeliverySchedule,
        mut pages: mpsc::Receiver<DatedPage>,
    ) -> Result<(), Failure> {
        let began = Instant::now();
        let mut requests = JoinSet::new();
        let mut refresh = tokio::time::interval(REFRESH_INTERVAL);
        let mut read_until = None;
        let mut is_reading = true;
        let mut has_advised = false;
        self.report_set_aside();
        while is_reading || schedule.oldest().is_some() {
            while let Some(attempt) = schedule.start(began.elapsed()) {
                let receiver = Arc::clone(&self.receiver);
                requests.spawn(async move {
                    let result = receiver.send(&attempt.delivery.id.to_string(), &attempt.delivery.body).await;
                    (attempt, result)
                });
            }
            if !has_advised && schedule.is_serialised() {
                output::remark(
                    "Many events wait for each other. If an account such as fees is in most payments, and its order \
                     does not matter, list it in --unordered",
                );
                has_advised = true;
            }
            let deadline = schedule.deadline();
            tokio::select! {
                Some(ended) = requests.join_next() => {
                    let (attempt, result) = ended.map_err(Failure::failed)?;
                    self.finish(&mut schedule, began.elapsed(), attempt, result.err())?;
                }
                received = pages.recv(), if is_reading && !schedule.is_full() => match received {
                    Some((page, until)) => {
                        for event in page.events {
                            self.enqueue(&mut schedule, event)?;
                        }
                        schedule.advance(page.cursor);
                        read_until = Some(until);
                    }
                    None => is_reading = false,
                },
                () = tokio::time::sleep_until(began + deadline.unwrap_or_default()), if deadline.is_some() => {}
                _ = refresh.tick() => self.set_aside.refresh()?,
            }
            self.file.store(schedule.cursor())?;
            // Everything before the oldest open event is delivered; without one, everything that has been read.
            let oldest = schedule.oldest().map(|event| SystemTime::UNIX_EPOCH + Duration::from_micros(event.at.0));
            self.activity.send_modify(|activity| {
                activity.delivered_until = activity.delivered_until.max(oldest.or(read_until));
                activity.set_aside = self.set_aside.ids.len();
            });
        }
        Ok(())
    }

    fn enqueue(&mut self, schedule: &mut DeliverySchedule, event: Event) -> Result<(), Failure> {
        let Event { id, cursor, at, .. } = event;
        if !self.set_aside.ids.contains(&id) {
            let order = order_of(&event, &self.args.unordered);
            let body = serde_json::to_vec(&drachma_http::Event::from(event)).map_err(Failure::failed)?;
            if self.args.skip.contains(&id) {
                self.set_aside.add(id, &body)?;
                output::remark(format!("Skipped {id}"));
                self.report_set_aside();
            } else {
                schedule.push(Delivery { id, at, body: body.into() }, order);
            }
        }
        schedule.advance(cursor);
        Ok(())
    }

    fn finish(
        &mut self,
        schedule: &mut DeliverySchedule,
        now: Duration,
        attempt: DeliveryAttempt,
        error: Option<DeliveryError>,
    ) -> Result<(), Failure> {
        let id = attempt.delivery.id;
        let result = error.as_ref().map_or(Ok(()), |error| Err(error.failure));
        let cause = error.map(|error| error.cause).unwrap_or_default();
        self.activity.send_modify(|activity| activity.failures += u64::from(result.is_err()));
        match schedule.finish(now, attempt, result, self.set_aside.has_room()) {
            DeliveryVerdict::Delivered { failures } => {
                self.activity.send_modify(|activity| activity.deliveries += 1);
                if failures > 0 {
                    output::remark(format!("Delivered {id} at attempt {}", failures + 1));
                }
            }
            DeliveryVerdict::Retry { failures, pause } => output::remark(format!(
                "Attempt {failures} to deliver {id} failed: {cause}. Trying again in {} or later; to set it aside, \
                 restart with --skip {id}",
                units::show(pause)
            )),
            DeliveryVerdict::SetAside(delivery) => {
                self.set_aside.add(id, &delivery.body)?;
                output::remark(format!("Set aside {id}, which keeps failing while other events pass: {cause}"));
                self.report_set_aside();
            }
            DeliveryVerdict::Probed => {}
        }
        Ok(())
    }

    fn report_set_aside(&self) {
        if !self.set_aside.ids.is_empty() {
            output::remark(format!(
                "Events set aside in {}: {} of at most {MAX_SET_ASIDE}. To send them again, run this command with \
                 --resend",
                self.set_aside.directory.display(),
                self.set_aside.ids.len()
            ));
        }
    }
}
