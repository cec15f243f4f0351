//! Lets a command that keeps running wait for its cluster at its start, as it does during a later outage. After a power
//! failure, such a command may well start before the nodes.

use std::time::Duration;

use super::exit::{Exit, Failure};
use super::globals::Globals;
use super::{Context, output};

/// The pause before the second attempt. It doubles up to the maximum.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// Paces and reports the attempts of one step.
#[derive(Default)]
pub(crate) struct ClusterWait {
    pause: Duration,
    /// The last cause that was reported, to avoid repeating it.
    reported: String,
}

impl ClusterWait {
    /// Pauses if the cluster is unavailable, so that the caller tries again. Returns any other failure.
    pub(crate) async fn pause_after(&mut self, failure: Failure) -> Result<(), Failure> {
        if failure.exit != Exit::Unavailable {
            return Err(failure);
        }
        if self.reported != failure.message {
            output::remark(format!("Waiting for the cluster: {failure}"));
            self.reported = failure.message;
        }
        self.pause = (self.pause * 2).clamp(FIRST_PAUSE, MAX_PAUSE);
        tokio::time::sleep(self.pause).await;
        Ok(())
    }
}

/// Like [`Context::connect`], but waits until a node responds.
pub(crate) async fn connect(globals: &Globals) -> Result<Context, Failure> {
    let mut wait = ClusterWait::default();
    loop {
        match Context::connect(globals).await {
            Ok(context) => return Ok(context),
            Err(failure) => wait.pause_after(failure).await?,
        }
    }
}

/// Repeats a read until the groups that it needs respond.
pub(crate) async fn read<T, E: Into<Failure>>(
    context: &Context,
    attempt: impl AsyncFn() -> Result<T, E>,
) -> Result<T, Failure> {
    let mut wait = ClusterWait::default();
    loop {
        match attempt().await {
            Ok(result) => return Ok(result),
            Err(error) => {
                context.require_accepted()?;
                wait.pause_after(error.into()).await?;
            }
        }
    }
}
