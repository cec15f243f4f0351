//! The reports as web pages. Each is one file with its data, which a script draws with the console's styles and charts.

use drachma::cli::exit::{Exit, Failure, Outcome};
use drachma::cli::output::write_report;
use drachma_report::{Document, Module};
use serde_json::{Value, json};

use crate::options::PageOptions;
use crate::result::{ResultFile, RunResult};
use crate::summary;

/// `drachma-bench page`.
///
/// # Errors
/// If a result cannot be read, or the page cannot be written.
pub(crate) fn main(options: &PageOptions) -> Outcome {
    // Without the page's name, the first result would be taken for it.
    if options.page.extension().is_some_and(|extension| extension == "json") {
        let message = format!("the page would overwrite {}", options.page.display());
        return Err(
            Failure::usage(message).hint("name the page first, as in `drachma bench page both.html a.json b.json`")
        );
    }
    let mut runs = Vec::new();
    for path in &options.results {
        let text = drachma_formats::text_file::read_large(path).map_err(Failure::usage)?;
        let result: ResultFile = serde_json::from_str(&text).map_err(|error| {
            Failure::usage(format!(
                "{}: not a result of this version's `drachma bench run --json`: {error}",
                path.display()
            ))
        })?;
        let mut found = result.into_runs();
        if options.results.len() > 1 {
            let file = path.file_stem().unwrap_or_default().to_string_lossy();
            let is_alone = found.len() == 1;
            for run in &mut found {
                run.name = if is_alone { file.to_string() } else { format!("{file}, {}", run.name) };
            }
        }
        runs.append(&mut found);
    }
    if runs.is_empty() {
        return Err(Failure::usage("these files contain no measurement"));
    }
    write_report(&options.page, &load_report(&runs))?;
    Ok(Exit::Done)
}

/// The report of one run, or the comparison of several.
pub(crate) fn load_report(runs: &[RunResult]) -> String {
    let runs: Vec<Value> = runs.iter().map(with_words).collect();
    render("Load test", include_str!("load.js"), &json!({ "runs": runs }))
}

/// The JSON of a run, with the member `words`: the descriptions that the terminal shows, too.
pub(crate) fn with_words(run: &RunResult) -> Value {
    let mut value = json!(run);
    value["words"] = json!({
        "load": summary::describe_load(&run.load),
        "cluster": run.cluster.describe(),
        "machine": run.host.describe(),
        "audit": summary::describe_audit(&run.audit),
        // JavaScript would round a large number.
        "seed": run.seed.to_string(),
    });
    value
}

/// A page that this script draws. It may import `parts.js`.
pub(crate) fn render(title: &str, script: &'static str, data: &Value) -> String {
    let modules =
        [Module { name: "main.js", source: script }, Module { name: "parts.js", source: include_str!("parts.js") }];
    Document { title: &format!("{title} · Drachma"), style: include_str!("page.css"), modules: &modules, data }.render()
}
