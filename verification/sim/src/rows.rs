//! Events as rows of the trace viewer.

use drachma_protocol::message::Message;
use drachma_protocol::role::Summary;
use drachma_trace::{Page, Row, Sort, Words};

use crate::checkers::Violation;
use crate::plan::Plan;
use crate::trace_event::{Content, Party, Passing, TraceEvent};
use crate::world::Outcome;

/// The viewer's column for actions of the world.
const WORLD: &str = "faults";

impl TraceEvent<'_> {
    /// Its row. Arrivals are shown with the row of their sending.
    pub fn row(&self, at: u64) -> Row {
        let row = |sort, column: &dyn ToString, name: &str| Row::new(at, sort, column.to_string(), name);
        match self {
            TraceEvent::Sent(passing, _) => passing.row(at, Sort::Sent),
            TraceEvent::Lost(passing) => passing.row(at, Sort::Lost),
            TraceEvent::Handed(passing) => passing.row(at, Sort::Handed),
            TraceEvent::Arrived(Passing { to, number, content, .. }) => {
                Row { number: (*number).into(), ..row(Sort::Arrived, to, content.kind()) }
            }
            TraceEvent::Persists(who, _, records) => {
                let detail = format!("{records:?}");
                Row { words: Words::of_records(records), detail, ..row(Sort::Happened, &Party::from(*who), "persists") }
            }
            TraceEvent::Role(who, event) => {
                Row { words: Words::new(event.detail()), ..row(Sort::Happened, &Party::from(*who), event.name()) }
            }
            TraceEvent::Timer(who) => row(Sort::Happened, &Party::from(*who), "timer"),
            TraceEvent::Broken(number, _, to, label) => {
                let row = row(Sort::Lost, &Party::from(*to), "lost");
                Row { number: (*number).into(), words: Words::new(label), ..row }
            }
            TraceEvent::Node(node, label, detail) => {
                let sort = match *label {
                    "is down" => Sort::Down,
                    "starts" => Sort::Up,
                    "synced" | "writes a snapshot" | "reaches" | "has lost" => Sort::Happened,
                    _ => Sort::Fault,
                };
                Row { words: Words::new(detail), ..row(sort, node, label) }
            }
            TraceEvent::World(label, detail) => Row { words: Words::new(detail), ..row(Sort::Fault, &WORLD, label) },
        }
    }
}

impl Passing<'_> {
    fn row(&self, at: u64, sort: Sort) -> Row {
        let Passing { from, to, number, content } = self;
        let (words, detail) = match content {
            Content::Message(message) => (Words::of_message(message), inner(message)),
            Content::Request(_, request) => (Words::of_request(request), format!("{:?}", request.call)),
            Content::Response(_, response) => (Words::of_response(response), format!("{response:?}")),
        };
        let request = match content {
            Content::Message(_) => String::new(),
            Content::Request(correlation, _) => format!("{from} {correlation:x}"),
            Content::Response(correlation, _) => format!("{to} {correlation:x}"),
        };
        let row = Row::new(at, sort, from, content.kind());
        Row { to: to.to_string(), number: (*number).into(), words, detail, request, ..row }
    }
}

/// The text of a message without its outer protocol variant.
fn inner(message: &Message) -> String {
    match message {
        Message::Paxos(message) => format!("{message:?}"),
        Message::Txn(message) => format!("{message:?}"),
        Message::Local(message) => format!("{message:?}"),
    }
}

/// The state of a role from now on.
pub(crate) fn state(at: u64, who: Party, shown: &Summary) -> Row {
    let fields: Vec<String> = shown.iter().map(|(name, value)| format!("{name}\t{value}")).collect();
    Row { detail: fields.join("\n\n"), ..Row::new(at, Sort::State, who, "") }
}

/// A failed check.
pub(crate) fn violation(at: u64, Violation { checker, class, text }: &Violation) -> Row {
    Row { words: Words::new(text), ..Row::new(at, Sort::Violated, "", format!("{checker} ({class})")) }
}

impl Outcome {
    /// The viewer page of a run that has kept its rows ([`Keep::rows`](crate::trace::Keep::rows)). The rows move into
    /// the page.
    pub fn page(&mut self, plan: &Plan) -> Page {
        let verdict = match self.ending.violation() {
            Some(Violation { checker, class, text }) => (format!("{checker} ({class})"), text.clone(), true),
            None => (self.ending.to_string(), String::new(), false),
        };
        let note = format!(
            "The trace is larger than --trace-limit allows: the first {} rows are left out, the last {} are here.",
            self.left_out,
            self.lines.len()
        );
        Page {
            title: format!("seed {}", plan.seed),
            facts: vec![
                ("again", plan.to_string()),
                ("events", self.events.to_string()),
                ("simulated", format!("{:.3} s", self.length as f64 / 1e6)),
            ],
            verdict,
            note: (self.left_out > 0).then_some(note),
            rows: std::mem::take(&mut self.lines),
        }
    }
}
