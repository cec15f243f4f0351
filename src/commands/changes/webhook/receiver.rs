//! Signs and sends one request, as [Standard Webhooks](https://www.standardwebhooks.com) specifies.

use std::error::Error;
use std::fs::File;
use std::io::Read;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::{Duration, SystemTime};

use aws_lc_rs::hmac;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use drachma_payments::DeliveryFailure;
use reqwest::header::{CONTENT_TYPE, RETRY_AFTER};
use reqwest::redirect::Policy;
use reqwest::{Certificate, Client, StatusCode, Url};

use crate::cli::exit::Failure;

/// The size of a secret, in bytes.
const SECRET_BYTES: RangeInclusive<usize> = 24..=64;
/// Maximum number of secrets. Two are enough to replace one.
const MAX_SECRETS: usize = 8;
/// Maximum size of a file with secrets or certificates.
const FILE_BYTES: u64 = 1 << 20;
/// Maximum size of a response body that is drained, so that its connection can be reused.
const RESPONSE_BYTES: usize = 64 << 10;
/// How long that may take.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(100);

pub(super) fn parse_url(text: &str) -> Result<Url, String> {
    let url = Url::parse(text).map_err(|error| format!("{error}; write it like https://shop.example/hook"))?;
    if ["http", "https"].contains(&url.scheme()) { Ok(url) } else { Err("expected http:// or https://".to_owned()) }
}

pub(super) struct Receiver {
    client: Client,
    url: Url,
    keys: Vec<hmac::Key>,
}

pub(super) struct DeliveryError {
    pub(super) cause: String,
    pub(super) failure: DeliveryFailure,
}

impl Receiver {
    /// Reads the secrets, and the certificates to trust. `timeout` bounds each attempt.
    pub(super) fn new(url: &Url, secrets: &Path, ca: Option<&Path>, timeout: Duration) -> Result<Receiver, Failure> {
        let keys = parse_keys(&read(secrets)?).ok_or_else(|| {
            let (least, most) = SECRET_BYTES.into_inner();
            let form = format!("1 to {MAX_SECRETS} lines, each with `whsec_` and {least} to {most} bytes in base64");
            Failure::usage(format!("{} must have {form}", secrets.display()))
                .hint("make a secret with: echo \"whsec_$(head -c 32 /dev/urandom | base64)\"")
        })?;
        // A redirect would send the event to an address that the operator has not chosen, or turn it into a GET that
        // succeeds.
        let builder = Client::builder().redirect(Policy::none()).timeout(timeout);
        let builder = builder.user_agent(concat!("drachma/", env!("CARGO_PKG_VERSION")));
        let builder = match ca {
            Some(path) => {
                let found = Certificate::from_pem_bundle(read(path)?.as_bytes()).ok().filter(|all| !all.is_empty());
                let missing = || Failure::usage(format!("{} must have certificates in PEM format", path.display()));
                builder.tls_certs_only(found.ok_or_else(missing)?)
            }
            // A small container may have no certificates.
            None if url.scheme() == "http" => builder.tls_certs_only([]),
            None => builder,
        };
        let client = builder.build().map_err(|error| {
            Failure::usage(format!("cannot set up TLS: {}", cause(&error)))
                .hint("install the system's CA certificates, or name a file with --receiver-ca")
        })?;
        Ok(Receiver { client, url: url.clone(), keys })
    }

    /// Makes one attempt. Only a status of 2xx is a success.
    pub(super) async fn send(&self, id: &str, body: &[u8]) -> Result<(), DeliveryError> {
        // Receivers refuse old timestamps, so each attempt has its own.
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let request = (self.client.post(self.url.clone()))
            .header(CONTENT_TYPE, "application/json")
            .header("webhook-id", id)
            .header("webhook-timestamp", now)
            .header("webhook-signature", signatures(&self.keys, id, now, body))
            .body(body.to_vec());
        let mut response = request.send().await.map_err(|error| DeliveryError {
            // An event can make the receiver hang or crash, but only once it is connected.
            failure: DeliveryFailure { is_refusal: !error.is_connect(), retry_after: None },
            // The URL may contain a password.
            cause: if error.is_timeout() {
                "no response within --request-timeout".to_owned()
            } else {
                cause(&error.without_url())
            },
        })?;
        let status = response.status();
        let seconds = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
        let drain = async {
            let mut bytes = 0;
            while bytes < RESPONSE_BYTES
                && let Ok(Some(chunk)) = response.chunk().await
            {
                bytes += chunk.len();
            }
        };
        // Only the status matters, so a slow body is no failure.
        let _ = tokio::time::timeout(RESPONSE_TIMEOUT, drain).await;
        if status.is_success() {
            return Ok(());
        }
        let advice = if status.is_redirection() { ", and redirects are not followed: correct --url" } else { "" };
        let is_busy = matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE);
        Err(DeliveryError {
            cause: format!("the receiver answered {status}{advice}"),
            failure: DeliveryFailure { is_refusal: !is_busy, retry_after: seconds.map(Duration::from_secs) },
        })
    }
}

fn read(path: &Path) -> Result<String, Failure> {
    let mut text = String::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES).read_to_string(&mut text));
    read.map(|_| text).map_err(|error| Failure::usage(format!("cannot read {}: {error}", path.display())))
}

/// The innermost cause, such as `Connection refused`. The outer ones only say that a request has failed.
fn cause(error: &(dyn Error + 'static)) -> String {
    let innermost = std::iter::successors(Some(error), |error| (*error).source()).last().unwrap_or(error);
    crate::cli::output::printable(&innermost.to_string()).into_owned()
}

/// The keys in a file of secrets; `None` if it has none, or anything else.
fn parse_keys(text: &str) -> Option<Vec<hmac::Key>> {
    let key = |secret: &str| {
        let bytes = BASE64_STANDARD.decode(secret.strip_prefix("whsec_")?).ok()?;
        SECRET_BYTES.contains(&bytes.len()).then(|| hmac::Key::new(hmac::HMAC_SHA256, &bytes))
    };
    let keys: Vec<hmac::Key> = text.split_whitespace().map(key).collect::<Option<_>>()?;
    (1..=MAX_SECRETS).contains(&keys.len()).then_some(keys)
}

/// The value of the header `webhook-signature`.
fn signatures(keys: &[hmac::Key], id: &str, timestamp: u64, body: &[u8]) -> String {
    let signed = [format!("{id}.{timestamp}.").as_bytes(), body].concat();
    let signature = |key: &hmac::Key| format!("v1,{}", BASE64_STANDARD.encode(hmac::sign(key, &signed)));
    keys.iter().map(signature).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret(bytes: usize) -> String {
        format!("whsec_{}\n", BASE64_STANDARD.encode(vec![7; bytes]))
    }

    /// The signature is from the standard's library for Python.
    #[test]
    fn each_secret_signs_the_id_the_timestamp_and_the_body() {
        let keys = parse_keys(&secret(24).repeat(2)).unwrap();
        assert_eq!(
            signatures(&keys, "evt_1", 1_800_000_000, b"{}"),
            ["v1,Z1cqy8dbmaEmEVGkoVLx0EhXsnSuXaYQ+CVmhdY8mgo="; 2].join(" ")
        );
    }

    #[test]
    fn a_weak_or_malformed_secret_is_refused() {
        assert!(parse_keys(&secret(64).repeat(MAX_SECRETS)).is_some());
        let unprefixed = secret(32).replace("whsec_", "");
        for text in
            [String::new(), secret(23), secret(65), secret(32).repeat(MAX_SECRETS + 1), secret(32) + "x", unprefixed]
        {
            assert!(parse_keys(&text).is_none(), "{text}");
        }
    }
}
