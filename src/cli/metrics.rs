//! Serves the metrics of commands that keep running, such as `backup --follow` and `changes webhook`.

use std::net::SocketAddr;

use tokio::net::TcpListener;

use super::exit::Failure;

/// Serves `/metrics` in the background.
///
/// # Errors
/// Exit status 2 if it cannot listen on the address.
pub(crate) async fn serve_metrics(
    address: SocketAddr,
    page: impl Fn() -> String + Clone + Send + Sync + 'static,
) -> Result<(), Failure> {
    let listener = TcpListener::bind(address).await;
    let listener = listener.map_err(|error| Failure::usage(format!("cannot listen on {address}: {error}")))?;
    tokio::spawn(drachma_node::web::serve_metrics(listener, page));
    Ok(())
}

/// A command's page for Prometheus. Each row has a metric's name, type, description and value.
pub(crate) fn metrics_page(command: &str, rows: &[(&str, &str, &str, f64)]) -> String {
    let lines = rows.iter().map(|(name, kind, help, value)| {
        let name = format!("drachma_{command}_{name}");
        format!("# HELP {name} {help}.\n# TYPE {name} {kind}\n{name} {value}\n")
    });
    lines.collect()
}
