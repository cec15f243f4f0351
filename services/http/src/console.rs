//! Serves the console's files, which are compiled in. They contain no data, so they need no token.

use axum::Router;
use axum::http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY};
use axum::routing::get;

/// Only the console's own files may load or run. Trusted types make the browser refuse `innerHTML` and its like, so
/// data cannot become markup even through a bug.
const POLICY: &str = "default-src 'self'; frame-ancestors 'none'; base-uri 'none'; form-action 'none'; \
                      require-trusted-types-for 'script'; trusted-types 'none'";

macro_rules! files {
    ($($name:literal),+ $(,)?) => { [$(($name, include_str!(concat!("../console/", $name)))),+] };
}

/// The name and the text of each file.
const FILES: &[(&str, &str)] = &files![
    "index.html",
    "icon.svg",
    "base.css",
    "frame.css",
    "chart.css",
    "pages.css",
    "books.css",
    "account.js",
    "api.js",
    "balance.js",
    "chart.js",
    "cluster.js",
    "dom.js",
    "filter.js",
    "format.js",
    "in-doubt.js",
    "keys.js",
    "ledger.js",
    "main.js",
    "map.js",
    "overview.js",
    "payments.js",
    "report.js",
    "resources.js",
    "search.js",
    "shards.js",
    "transaction.js",
    "ui.js",
];

/// `/`, and the files under `/console/`.
pub(crate) fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    FILES.iter().fold(Router::new(), |router, &(name, text)| {
        let kind = match name.rsplit('.').next() {
            Some("html") => "text/html; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("svg") => "image/svg+xml",
            _ => "text/javascript; charset=utf-8",
        };
        let path = if name == "index.html" { "/".to_owned() } else { format!("/console/{name}") };
        let headers = [(CONTENT_TYPE, kind), (CONTENT_SECURITY_POLICY, POLICY), (REFERRER_POLICY, "no-referrer")];
        router.route(&path, get(move || std::future::ready((headers.clone(), text))))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_file_is_served() {
        let folder = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/console")).unwrap();
        let found: BTreeSet<String> = folder.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        assert_eq!(found, FILES.iter().map(|(name, _)| (*name).to_owned()).collect());
    }
}
