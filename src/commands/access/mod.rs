//! `drachma access`: users, their rights, and their certificates and tokens.

mod cert;
mod list;
mod replace_ca;
mod token;
mod whoami;

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::cli::action::{Action, Requires};
use crate::cli::exit::Failure;

/// `drachma access`.
#[derive(Args, Clone, Debug)]
pub(crate) struct AccessArgs {
    /// Directory with access.toml and owner.pem [default: from the configuration]
    #[arg(long, global = true, value_name = "DIR", value_parser = crate::cli::files::local())]
    dir: Option<PathBuf>,
    #[command(subcommand)]
    command: AccessCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum AccessCommand {
    /// Show your user and its rights
    Whoami,
    /// Create, list or revoke bearer tokens for the HTTP API
    Token(token::TokenArgs),
    /// Create, renew, revoke or show certificates, or replace the CA
    Cert(cert::CertArgs),
    #[command(flatten)]
    List(list::ListCommand),
}

impl AccessArgs {
    pub(crate) fn action(self) -> Result<Action, Failure> {
        let AccessArgs { dir, command } = self;
        Ok(match command {
            AccessCommand::Whoami if dir.is_some() => {
                return Err(Failure::usage("`access whoami` takes no --dir").hint("choose the user with --identity"));
            }
            AccessCommand::Whoami => {
                Action::connected(Requires::Nothing, async |context, _| whoami::whoami(context).await)
            }
            AccessCommand::Token(args) => Action::standalone(move |globals| token::token(args, globals)),
            AccessCommand::Cert(args) => Action::standalone(move |globals| cert::cert(args, globals)),
            AccessCommand::List(command) => Action::standalone(move |globals| list::run(command, dir, globals)),
        })
    }
}
