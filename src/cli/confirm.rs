//! Asks before a command does something that cannot be undone.

use std::io::{self, IsTerminal};

use super::exit::Failure;
use super::output;

/// Asks the user to confirm something that cannot be undone.
pub(crate) fn confirm(warning: &str) -> Result<(), Failure> {
    if !io::stdin().is_terminal() {
        return Err(Failure::usage(warning).hint("add --yes to confirm"));
    }
    output::remark(format!("{warning}; type `yes` to continue"));
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    if answer.trim() == "yes" { Ok(()) } else { Err(Failure::usage("not confirmed: nothing was changed")) }
}
