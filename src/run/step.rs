//! `--step`: opens the shell after each set.

use std::cell::Cell;

use drachma_formats::run_file::Set;

use super::engine::Engine;
use crate::cli::exit::Failure;
use crate::cli::output;
use crate::shell::{LineOutcome, PausedRun, Shell};

/// What the user wants after a set.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Choice {
    Continue,
    Stop,
}

impl Engine<'_> {
    /// Executes commands until the user continues or stops the run. A failed command does neither. `shell_has_ctrl_c`
    /// is set while Ctrl-C is meant for a command, and not for the run.
    pub(super) async fn prompt(
        &mut self,
        shell: &mut Shell,
        done: &Set,
        next: Option<&Set>,
        shell_has_ctrl_c: &Cell<bool>,
    ) -> Result<Choice, Failure> {
        self.report.pause();
        if self.plan.is_rehearsal() {
            // Otherwise `db` and `log` could miss the last row on followers.
            self.wait_for_convergence().await;
        }
        self.announce(done, next);
        // Nodes have restarted since the last prompt, and with --isolate-sets the whole cluster is new.
        shell.disconnect();
        shell_has_ctrl_c.set(shell.is_interactive());
        let choice = self.commands(shell).await;
        shell_has_ctrl_c.set(false);
        choice
    }

    fn announce(&mut self, done: &Set, next: Option<&Set>) {
        let nodes = match self.cluster.stopped_nodes().as_slice() {
            [] => String::new(),
            [node] => format!("; {node} is down"),
            nodes => format!("; {} are down", output::list(nodes)),
        };
        let next = next.map_or_else(|| "the audit".to_owned(), |set| format!("set {}", set.number));
        output::remark(format!(
            "\nSet {} is done{nodes}. Enter or `next` runs {next}; `help` lists the commands.",
            done.number
        ));
    }

    async fn commands(&mut self, shell: &mut Shell) -> Result<Choice, Failure> {
        let plan = self.plan;
        loop {
            // The last command may have stopped or started nodes.
            shell.set_timeout(plan.globals.timeout.or(self.deadline()));
            let run = PausedRun {
                scenario: &plan.scenario,
                reshard_options: &plan.reshard_options,
                is_temporary: plan.is_temporary(),
                // The shell gets the nodes only if they belong to this process.
                embedded: self.cluster.local().filter(|_| plan.embedded),
            };
            match shell.step(Some(run)).await? {
                LineOutcome::Done(_) => {}
                LineOutcome::Next | LineOutcome::EndOfScript => return Ok(Choice::Continue),
                LineOutcome::Exit => return Ok(Choice::Stop),
            }
        }
    }
}
