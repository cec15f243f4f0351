//! `drachma performance`: shows request rates and latencies.

use std::time::Duration;

use drachma_config::NodeSettings;
use drachma_protocol::ids::GroupId;
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};

use crate::cli::exit::{Exit, Outcome};
use crate::cli::output::{self, Cell, Format};
use crate::cli::{Context, figures};

const TABLE_HEADERS: [&str; 8] = ["node", "request", "answered", "rate", "refused", "p50", "p99", "max"];
const JSON_HEADERS: [&str; 8] = ["node", "kind", "count", "per_s", "refused", "p50_us", "p99_us", "max_us"];

/// Shows each node's request rates and latencies since the last such call. Nodes that do not respond are omitted, with
/// a remark. Further remarks name the moves and learners that compete with the requests.
///
/// # Errors
/// If standard output fails. The exit status is 3 if a node does not respond.
pub(crate) async fn performance(context: &Context) -> Outcome {
    let format = context.format;
    let mut rows = Vec::new();
    let mut exit = Exit::Done;
    let nodes = &context.topology().nodes;
    let call = |node: &NodeSettings| (node.id, GroupId::NONE, OperatorCall::Performance(NoArguments {}));
    let answers = context.call_all(nodes.iter().map(call).collect());
    let (answers, work) = tokio::join!(answers, crate::cli::background::background_work(context));
    for (node, answer) in nodes.iter().zip(answers) {
        let Ok(OperatorAnswer::Performance(performance)) = answer else {
            output::remark(format!("{} does not respond", node.id));
            exit = Exit::Unavailable;
            continue;
        };
        let window = Duration::from_micros(performance.window);
        for kind in performance.kinds {
            // If all were refused, there is no latency, and 0 would look like a very good one.
            let latency = |micros| if kind.count > 0 { figures::latency(format, micros) } else { Cell::None };
            rows.push(vec![
                Cell::text(node.id),
                Cell::text(if format == Format::Table { in_words(&kind.kind) } else { &kind.kind }),
                Cell::number(kind.count),
                figures::rate(format, kind.count, window),
                Cell::number(kind.refused),
                latency(kind.p50),
                latency(kind.p99),
                latency(kind.max),
            ]);
        }
    }
    output::print(format, if format == Format::Table { &TABLE_HEADERS } else { &JSON_HEADERS }, &rows)?;
    for line in work {
        output::remark(line);
    }
    Ok(exit)
}

/// Describes a kind of request, which JSON and the metrics name by a short label.
fn in_words(kind: &str) -> &str {
    match kind {
        "transact" => "transfer across groups",
        "transact_over" => "transaction across groups",
        "create_accounts" => "create accounts",
        "replica_read" => "replica read",
        "map" => "cluster map",
        other => other,
    }
}
