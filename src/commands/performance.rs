//! `drachma performance`: shows request rates and latencies.

use drachma_config::NodeSettings;
use drachma_protocol::ids::GroupId;
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};

use crate::cli::Context;
use crate::cli::exit::{Exit, Outcome};
use crate::cli::output::{self, Cell};

const HEADERS: [&str; 8] = ["node", "kind", "count", "per_s", "refused", "p50_us", "p99_us", "max_us"];

/// Shows each node's request rates and latencies since the last such call. Nodes that do not respond are omitted, with
/// a remark. Further remarks name the moves and learners that compete with the requests.
///
/// # Errors
/// If standard output fails. The exit status is 3 if a node does not respond.
pub(crate) async fn performance(context: &Context) -> Outcome {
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
        let window = u128::from(performance.window.max(1));
        rows.extend(performance.kinds.into_iter().map(|kind| {
            vec![
                Cell::text(node.id),
                Cell::Text(kind.kind),
                Cell::number(kind.count),
                Cell::number((u128::from(kind.count) * 1_000_000 / window) as u64),
                Cell::number(kind.refused),
                Cell::number(kind.p50),
                Cell::number(kind.p99),
                Cell::number(kind.max),
            ]
        }));
    }
    output::print(context.format, &HEADERS, &rows)?;
    for line in work {
        output::remark(line);
    }
    Ok(exit)
}
