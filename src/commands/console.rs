//! `drachma console`: serves the console on this machine, read-only and with the caller's identity. So a remote cluster
//! needs no HTTP port.

use std::net::Ipv4Addr;
use std::process::{Command, Stdio};

use clap::Args;
use drachma_client::{Identity, Options};
use drachma_http::{Access, ServiceConfig};
use drachma_node::signals::StopSignals;
use tokio::net::TcpListener;

use tempfile::TempDir;

use crate::cli::Context;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::output::{self, Cell, Format};
use crate::local::temporary_directory;

/// `drachma console`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ConsoleArgs {
    /// The port on 127.0.0.1 [default: any free one]
    #[arg(long)]
    port: Option<u16>,
    /// Only print the address; do not open a browser
    #[arg(long)]
    no_open: bool,
}

/// Serves the console until it is interrupted.
///
/// # Errors
/// Exit status 2 if the port is taken.
pub(crate) async fn console(args: &ConsoleArgs, context: &Context, globals: &Globals) -> Outcome {
    let mut stop = StopSignals::new()?;
    let port = args.port.unwrap_or(0);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(|error| {
        Failure::usage(format!("cannot listen on port {port}: {error}")).hint("choose another with --port")
    })?;
    // Other users of this machine can reach the port, too, so access needs a secret code. It is in the fragment, which
    // a browser does not send.
    let code = format!("{:032x}", crate::id::random()?);
    let url = format!("http://{}/#code={code}", listener.local_addr()?);
    let client = &context.client;
    let known = client.map().nodes.into_iter().map(|node| node.address);
    let options = Options {
        cluster: Some(client.cluster()),
        identity: client.identity().map_or(Identity::None, |file| Identity::File(file.to_owned())),
        ..Options::from(globals.endpoints.iter().cloned().chain(known).collect::<Vec<_>>())
    };
    let service = drachma_http::service(ServiceConfig {
        options,
        access: Access::Console { code },
        is_loopback: true,
        is_cut_off: Default::default(),
        is_isolated: Default::default(),
        stopping: Default::default(),
        memory: usize::MAX,
    });
    match context.format {
        Format::Json => output::print(context.format, &["url"], &[vec![Cell::text(&url)]])?,
        Format::Table => {
            output::line(&url)?;
            output::remark("This address works once, within five minutes. Ctrl-C stops the console");
        }
    }
    let _page = if args.no_open { None } else { open(&url) };
    tokio::select! {
        () = drachma_node::web::serve_locally(listener, service) => Ok(Exit::Done),
        () = stop.wait() => Ok(Exit::Interrupted),
    }
}

/// Opens a page in the user's browser, if there is one. The address was printed, so a failure needs no message. Other
/// users can read command lines, so the browser gets a file that redirects. It exists until the result is dropped.
fn open(url: &str) -> Option<TempDir> {
    let directory = temporary_directory().ok()?;
    let page = directory.path().join("console.html");
    std::fs::write(&page, format!(r#"<!doctype html><meta http-equiv="refresh" content="0;url={url}">"#)).ok()?;
    let mut command = Command::new(if cfg!(target_os = "macos") { "open" } else { "xdg-open" });
    command.arg(page).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    std::thread::spawn(move || command.status());
    Some(directory)
}
