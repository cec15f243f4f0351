//! Command results and exit statuses.

use std::fmt;
use std::process::ExitCode;

use drachma_client::ClientError;
use drachma_config::SettingsError;
use drachma_formats::text_file::TextError;
use serde::Serialize;

use super::output::{self, Format};
use crate::local::LocalError;

/// The exit statuses of every command.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Exit {
    /// 0: done.
    Done,
    /// 1: rejected, or a check failed.
    Failed,
    /// 2: wrong usage or configuration.
    Usage,
    /// 3: the cluster is unavailable, the outcome is unknown, or the consistency level was not met.
    Unavailable,
    /// 4: a simulated cluster did not recover.
    Stuck,
    /// 5: a role of a simulated cluster panicked.
    Crashed,
    /// 6: the id belongs to another transfer.
    IdConflict,
    /// 130: interrupted.
    Interrupted,
}

impl Exit {
    pub const fn status(self) -> u8 {
        match self {
            Exit::Done => 0,
            Exit::Failed => 1,
            Exit::Usage => 2,
            Exit::Unavailable => 3,
            Exit::Stuck => 4,
            Exit::Crashed => 5,
            Exit::IdConflict => 6,
            Exit::Interrupted => 130,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit.status())
    }
}

/// The failure of a command: its exit status, and the message for standard error.
#[derive(Debug)]
pub struct Failure {
    pub exit: Exit,
    /// The error message. It is empty if the error was reported already.
    pub message: String,
    /// The location in the input: a file, perhaps with line and column.
    pub location: Option<String>,
    pub hint: Option<String>,
}

/// A failure in the format of `--output json`, on standard error.
#[derive(Serialize)]
struct JsonFailure<'a> {
    error: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    at: Option<&'a str>,
    /// The line number in a shell's input.
    #[serde(skip_serializing_if = "Option::is_none")]
    line: Option<u64>,
    exit_status: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    hint: Option<&'a str>,
}

impl Failure {
    fn new(exit: Exit, message: impl fmt::Display) -> Failure {
        Failure { exit, message: message.to_string(), location: None, hint: None }
    }

    /// Wrong usage or configuration: exit status 2.
    pub fn usage(message: impl fmt::Display) -> Failure {
        Failure::new(Exit::Usage, message)
    }

    /// Rejected, or a check failed: exit status 1.
    pub fn failed(message: impl fmt::Display) -> Failure {
        Failure::new(Exit::Failed, message)
    }

    /// Unavailable or unknown: exit status 3.
    pub fn unavailable(message: impl fmt::Display) -> Failure {
        Failure::new(Exit::Unavailable, message)
    }

    /// A failure that was reported already, or needs no message.
    pub fn silent(exit: Exit) -> Failure {
        Failure::new(exit, "")
    }

    pub fn hint(self, hint: impl fmt::Display) -> Failure {
        Failure { hint: Some(hint.to_string()), ..self }
    }

    /// Reports it on standard error and returns the exit status.
    pub fn report(&self, format: Format) -> Exit {
        self.report_line(format, None)
    }

    /// Like `report`, with the line number in a shell's input.
    pub fn report_line(&self, format: Format, line: Option<u64>) -> Exit {
        if self.message.is_empty() {
            return self.exit;
        }
        match format {
            Format::Json => {
                let at = self.location.as_deref();
                let hint = self.hint.as_deref();
                let object = JsonFailure { error: &self.message, at, line, exit_status: self.exit.status(), hint };
                output::remark(output::json(&object).unwrap_or_default());
            }
            Format::Table => {
                let place = line.map_or_else(String::new, |line| format!("line {line}: "));
                let at = self.location.as_ref().map_or_else(String::new, |at| format!("{at}: "));
                let hint = self.hint.as_ref().map_or_else(String::new, |hint| format!("\nhint: {hint}"));
                output::remark(format!("{place}error: {at}{}{hint}", self.message));
            }
        }
        self.exit
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(at) = &self.location {
            write!(f, "{at}: ")?;
        }
        f.write_str(&self.message)?;
        self.hint.as_ref().map_or(Ok(()), |hint| write!(f, "; {hint}"))
    }
}

/// Wrong usage, with the message of the parser: exit status 2. What it adds (usage, similar words) is the hint.
impl From<clap::Error> for Failure {
    fn from(error: clap::Error) -> Failure {
        let text = error.render().to_string();
        let mut parts = text.trim_end().split("\n\n").map(str::trim_end);
        let message = parts.next().unwrap_or_default();
        let hints: Vec<&str> = parts.filter(|part| !part.starts_with("For more information")).map(str::trim).collect();
        let failure = Failure::usage(message.strip_prefix("error: ").unwrap_or(message));
        if hints.is_empty() { failure } else { failure.hint(hints.join("\n")) }
    }
}

impl std::error::Error for Failure {}

/// Standard output, or a file, failed: exit status 2.
impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Failure {
        Failure::usage(error)
    }
}

/// Exit status 2.
impl From<SettingsError> for Failure {
    fn from(error: SettingsError) -> Failure {
        Failure { location: Some(error.location()), ..Failure::usage(error.message) }
    }
}

/// Exit status 2.
impl From<TextError> for Failure {
    fn from(TextError { file, at, message }: TextError) -> Failure {
        let at = at.map_or_else(String::new, |(line, column)| format!(":{line}:{column}"));
        Failure { location: Some(file + &at), ..Failure::usage(message) }
    }
}

/// Exit status 2.
impl From<drachma_tls::FileError> for Failure {
    fn from(error: drachma_tls::FileError) -> Failure {
        Failure { location: Some(error.place), ..Failure::usage(error.message) }
    }
}

/// There is no cluster, or nodes do not start: exit status 2 if the user can fix it, 3 if waiting helps.
impl From<LocalError> for Failure {
    fn from(error: LocalError) -> Failure {
        match error {
            LocalError::State(_) => Failure::unavailable(error),
            _ => Failure::usage(error),
        }
    }
}

/// No node answered: exit status 3. A refused identity: exit status 2.
impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        match error {
            ClientError::Identity(_) => Failure::usage(error),
            _ => Failure::unavailable(error),
        }
    }
}

pub type Outcome = Result<Exit, Failure>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_usage_error_has_the_usage_line_as_its_hint() {
        let command = clap::Command::new("x").arg(clap::Arg::new("id").required(true));
        let failure = Failure::from(command.try_get_matches_from(["x"]).unwrap_err());
        assert!(failure.message.starts_with("the following required arguments"), "{failure:?}");
        assert_eq!((failure.exit, failure.hint.as_deref()), (Exit::Usage, Some("Usage: x <id>")));
    }
}
