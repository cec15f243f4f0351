//! The prompt between sets, which accepts the commands of the shell that send requests to the cluster.

use drachma_config::Settings;
use rustix::process::{Signal, getpid, kill_process};

use crate::cli::grammar;
use crate::globals::Globals;
use crate::output;
use crate::shell::{Dispatcher, LINE_LIMIT, Line, Lines, Names, Said, split, unfinished};

const PROMPT: &str = "step> ";
const HELP: &str =
    "Enter or `next` runs the next set; commands such as `db`, `status` and `balance ID` work here, see `help`";

/// Reads lines from standard input. After its end, sets are no longer separated by a prompt.
#[derive(Default)]
pub(super) struct Stepper {
    lines: Option<Lines>,
}

impl Stepper {
    /// Waits between two sets. Commands print to standard error, because standard output has the rows.
    pub(super) async fn wait(&mut self, (last, next): (u64, u64), globals: Globals, settings: &Settings) {
        output::remark(format!("set {last} is done, set {next} is next. {HELP}"));
        let (grammar, format) = (grammar(&own(), true), globals.output);
        let mut dispatcher = Dispatcher::aside(grammar.clone(), globals);
        let lines = self.lines.get_or_insert_with(|| Lines::open(grammar, Names::from(settings)));
        loop {
            let text = match lines.next(PROMPT, |_| unfinished).await {
                Ok(Line::Text(text)) => text,
                Ok(Line::End) | Err(_) => return,
                Ok(Line::Interrupted) => return interrupt().await,
                Ok(Line::TooLong | Line::NotText) => {
                    output::remark(format!("error: a line must be UTF-8 text of at most {LINE_LIMIT} bytes"));
                    continue;
                }
            };
            match split(&text) {
                Ok(words) if words.is_empty() => return,
                Ok(words) => match dispatcher.carry_out(&words).await {
                    Ok(Said::Own) => return,
                    Ok(_) => {}
                    Err(failure) => drop(failure.report(format)),
                },
                Err(message) => output::remark(format!("error: {message}")),
            }
        }
    }
}

/// The words known only here.
fn own() -> [clap::Command; 1] {
    [clap::Command::new("next").about("Run the next set; an empty line does the same")]
}

/// The line editor reads Ctrl-C as a key; this gives it the same effect as elsewhere in a run.
async fn interrupt() {
    if kill_process(getpid(), Signal::INT).is_ok() {
        std::future::pending::<()>().await;
    }
}
