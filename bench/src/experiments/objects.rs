//! `drachma-bench objects`: verifies an old continuous backup, with its many small objects, in a distant bucket.
//!
//! The real command reads from a stand-in for S3 in this process, which delays every response.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use drachma::cli::exit::{Exit, Failure, Outcome};
use drachma::cli::output::line;
use drachma_formats::units;
use drachma_ledger::backup::chain::{BackupHeader, BackupLink, BackupPart, BackupTip, Envelope, hash_of};
use drachma_protocol::format::STREAM;
use drachma_protocol::ids::{AccountId, ClusterId, TransferId, TxnId};
use drachma_protocol::message::changes::StreamOrigin;
use drachma_protocol::model::{Change, ChangeContent, Posting, PostingKind, Sides, Transfer};
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::stream::ChangeWindow;
use drachma_protocol::time::{Date, Moment};
use drachma_protocol::wire::codec::{Encode, to_vec};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;

use crate::cluster::output;

/// The number of objects that S3 lists with one request.
const PAGE: usize = 1000;

/// The options of `drachma-bench objects`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ObjectsOptions {
    /// Number of objects; a continuous backup writes 8,640 a day
    #[arg(long, default_value_t = 100_000, value_name = "COUNT")]
    objects: u64,
    /// Transfers in each object
    #[arg(long, default_value_t = 10, value_name = "COUNT")]
    transfers: u64,
    /// The time that each request takes
    #[arg(long, default_value = "20ms", value_name = "DURATION", value_parser = units::parse)]
    latency: Duration,
}

/// Runs the experiment.
///
/// # Errors
/// If the verification fails.
pub(crate) async fn measure(options: &ObjectsOptions) -> Outcome {
    let ObjectsOptions { objects, latency, .. } = *options;
    let bucket = Arc::new(Bucket { objects: backup(options)?, latency, requests: AtomicU64::new(0) });
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let mut verify = Command::new(std::env::current_exe()?);
    verify
        .args(["backup", "verify", "s3://bucket/ledger", "--max-age", "off"])
        .stdout(Stdio::piped())
        .kill_on_drop(true);
    verify.env_clear().env("AWS_ENDPOINT_URL", format!("http://{}", listener.local_addr()?));
    verify.envs([("AWS_ALLOW_HTTP", "true"), ("AWS_ACCESS_KEY_ID", "bench"), ("AWS_SECRET_ACCESS_KEY", "bench")]);
    let server = bucket.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(server.clone().serve(stream));
        }
    });

    let began = Instant::now();
    line(output("backup verify", verify.spawn()?).await?)?;
    let seconds = began.elapsed().as_secs_f64();
    let requests = bucket.requests.load(Ordering::Relaxed);
    line(format!("verified {objects} objects in {seconds:.1} s, with {requests} requests of {latency:?} each"))?;
    Ok(Exit::Done)
}

fn seal(content: &impl Encode) -> Vec<u8> {
    Envelope { format_version: STREAM, is_encrypted: false, content: to_vec(content).into() }.seal().to_vec()
}

/// The objects by their keys. As in the backup of a quiet cluster, each transfer has its own part.
fn backup(options: &ObjectsOptions) -> Result<BTreeMap<String, Vec<u8>>, Failure> {
    let origin = StreamOrigin { layout: Layout::hash(1), accounts: 2, initial_balance: 1 << 60, ancestors: Vec::new() };
    let header = seal(&BackupHeader { id: 1, cluster: ClusterId::tagged(1), origin });
    let mut previous = hash_of(&header);
    let mut objects = BTreeMap::from([("ledger/founding".to_owned(), header)]);
    let mut tip = BackupTip::EMPTY;
    for number in 1..=options.objects {
        let mut parts = Vec::new();
        for index in 0..options.transfers {
            let part = one_transfer(number * options.transfers + index);
            tip.advance(&part, 1).map_err(Failure::failed)?;
            parts.push(part.pack().map_err(Failure::failed)?);
        }
        let tip = tip.clone();
        let link = BackupLink {
            backup: 1,
            number,
            previous,
            tip,
            parts,
            users_at: None,
            users: None,
            marks: Vec::new(),
            proofs: Vec::new(),
            current_at: None,
        };
        let object = seal(&link);
        previous = hash_of(&object);
        objects.insert(format!("ledger/changes/{number:012}"), object);
    }
    Ok(objects)
}

fn one_transfer(second: u64) -> BackupPart {
    let id = TransferId(second.into());
    let transfer =
        Transfer { id, debit: AccountId(1), credit: AccountId(2), amount: 1, ledger: 1, ..Transfer::default() };
    let at = Moment::from(Date(second * 1_000_000));
    let what = ChangeContent::Posted(Posting { transfer, sides: Sides::Both, kind: PostingKind::Alone });
    let rows = vec![Change { at, txn: TxnId::from(&transfer), by: None, what }];
    ChangeWindow { until: at.timestamp.next(), rows, ..ChangeWindow::default() }.into()
}

/// Answers the GETs, HEADs and listings of a reader.
struct Bucket {
    objects: BTreeMap<String, Vec<u8>>,
    latency: Duration,
    requests: AtomicU64,
}

impl Bucket {
    async fn serve(self: Arc<Bucket>, mut stream: TcpStream) -> std::io::Result<()> {
        stream.set_nodelay(true)?;
        let (input, mut output) = stream.split();
        let mut lines = BufReader::new(input).lines();
        while let Some(request) = lines.next_line().await? {
            while lines.next_line().await?.is_some_and(|header| !header.is_empty()) {}
            self.requests.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(self.latency).await;
            output.write_all(&self.respond(&request)).await?;
        }
        Ok(())
    }

    fn respond(&self, request: &str) -> Vec<u8> {
        let target = request.split(' ').nth(1).unwrap_or_default().replace("%2F", "/");
        let body = match target.split_once('?') {
            Some((_, query)) => Some(self.list(query).into_bytes()),
            None => self.objects.get(target.trim_start_matches("/bucket/")).cloned(),
        };
        let status = if body.is_some() { "200 OK" } else { "404 Not Found" };
        let body = body.unwrap_or_default();
        let mut response = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n", body.len()).into_bytes();
        if !request.starts_with("HEAD") {
            response.extend(body);
        }
        response
    }

    fn list(&self, query: &str) -> String {
        let parameter = |name: &str| query.split('&').find_map(|pair| pair.strip_prefix(name)).unwrap_or_default();
        let after = parameter("start-after=").max(parameter("continuation-token="));
        let prefix = parameter("prefix=");
        let later = self.objects.range::<str, _>((Excluded(after), Unbounded));
        let mut elements = Vec::new();
        for (key, object) in later.filter(|(key, _)| key.starts_with(prefix)).take(PAGE) {
            let modified = "<LastModified>2026-01-01T00:00:00Z</LastModified>";
            elements.push(format!("<Contents><Key>{key}</Key><Size>{}</Size>{modified}</Contents>", object.len()));
            if elements.len() == PAGE {
                elements.push(format!("<NextContinuationToken>{key}</NextContinuationToken>"));
            }
        }
        format!("<ListBucketResult>{}</ListBucketResult>", elements.concat())
    }
}
