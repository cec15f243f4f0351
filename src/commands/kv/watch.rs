//! `drachma kv watch`: prints the keys with a prefix, and then their changes.

use clap::Args;
use drachma_client::ChangesError;
use drachma_client::keys::{KeyError, KeyEvent};
use drachma_formats::json::Freshness;

use super::print::{Printer, Row, pattern_hint};
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::{Context, output, rights};

/// `drachma kv watch`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "It runs until it is interrupted. While any group is down, it waits.")]
pub(crate) struct WatchArgs {
    /// The text that the keys begin with [default: all keys]
    prefix: Option<String>,
    /// Show values as hexadecimal digits
    #[arg(long)]
    hex: bool,
}

/// Exit status 1 if it has missed changes, or the user may not read the keys.
pub(super) async fn watch(context: &Context, args: &WatchArgs) -> Outcome {
    let prefix = args.prefix.as_deref().unwrap_or_default();
    let keys = context.client.keys();
    let mut watch = until_available(context, async || keys.watch(prefix).await).await?;
    let mut printer = Printer::new(context.format, false, args.hex);
    let mut is_empty = true;
    while !output::is_closed() {
        let event = until_available(context, async || watch.next().await).await?;
        let row = match &event {
            KeyEvent::Put { key, entry } => Row::new(key, Some(entry)),
            KeyEvent::Deleted { key, revision, has_expired } => Row::deleted(key, *revision, *has_expired),
            KeyEvent::Listed => {
                if let Some(hint) = pattern_hint(prefix.as_bytes(), "watch").filter(|_| is_empty) {
                    output::remark(format!("warning: {hint}"));
                }
                output::remark(if is_empty { "No keys yet; watching for changes" } else { "Watching for changes" });
                continue;
            }
        };
        is_empty = false;
        printer.print(&[row], &Freshness::default())?;
    }
    Ok(Exit::Done)
}

/// Repeats a call while a group is down, and says so once.
async fn until_available<T>(
    context: &Context,
    mut call: impl AsyncFnMut() -> Result<T, KeyError>,
) -> Result<T, Failure> {
    let mut has_reported = false;
    loop {
        match call().await {
            Ok(result) => return Ok(result),
            Err(KeyError::Unknown(_) | KeyError::Watch(ChangesError::Waiting(_))) => context.require_accepted()?,
            Err(KeyError::Invalid(message)) => return Err(Failure::usage(message)),
            Err(KeyError::Denied | KeyError::Watch(ChangesError::Denied)) => {
                return Err(rights::denied("read these keys"));
            }
            Err(KeyError::Watch(ChangesError::KeysTrimmed(_) | ChangesError::Cursor(_))) => {
                return Err(Failure::failed("the watch has missed changes, which the cluster no longer has")
                    .hint("repeat the command: it lists the present keys first"));
            }
            Err(error) => return Err(Failure::failed(error)),
        }
        if !std::mem::replace(&mut has_reported, true) {
            output::remark("Waiting for a group that does not respond; `drachma status` shows why");
        }
    }
}
