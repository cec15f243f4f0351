//! Events as rows of the trace viewer.

use drachma_actors::role::{Message, RoleSummary};
use drachma_trace::{Description, Page, PageVerdict, Row, RowKind};

use crate::checkers::Violation;
use crate::plan::Plan;
use crate::trace_event::{Party, TraceEvent, TracedContent, TracedMessage};
use crate::world::RunOutcome;

/// The viewer's column for actions of the world.
const WORLD: &str = "faults";

impl TraceEvent<'_> {
    /// Its row. Arrivals are shown with the row of their sending.
    pub fn row(&self, at: u64) -> Row {
        let row = |kind, column: &dyn ToString, name: &str| Row::new(at, kind, column.to_string(), name);
        match self {
            TraceEvent::Sent(passing, _) => passing.row(at, RowKind::Sent),
            TraceEvent::Lost(passing) => passing.row(at, RowKind::Lost),
            TraceEvent::Local(passing) => passing.row(at, RowKind::LocalMessage),
            TraceEvent::Arrived(TracedMessage { to, number, content, .. }) => {
                Row { number: (*number).into(), ..row(RowKind::Arrived, to, content.kind()) }
            }
            TraceEvent::Persists(who, _, records) => {
                let detail = format!("{records:?}");
                Row {
                    words: Description::of_records(records),
                    detail,
                    ..row(RowKind::Event, &Party::from(*who), "persists")
                }
            }
            TraceEvent::Role(who, event) => {
                Row { words: Description::new(event.detail()), ..row(RowKind::Event, &Party::from(*who), event.name()) }
            }
            TraceEvent::Timer(who) => row(RowKind::Event, &Party::from(*who), "timer"),
            TraceEvent::Broken(number, _, to, label) => {
                let row = row(RowKind::Lost, &Party::from(*to), "lost");
                Row { number: (*number).into(), words: Description::new(label), ..row }
            }
            TraceEvent::Node(node, label, detail) => {
                let kind = match *label {
                    "is down" => RowKind::Down,
                    "starts" => RowKind::Up,
                    "synced" | "writes a snapshot" | "reaches" | "has lost" | "stalls" => RowKind::Event,
                    _ => RowKind::Fault,
                };
                Row { words: Description::new(detail), ..row(kind, node, label) }
            }
            TraceEvent::World(label, detail) => {
                Row { words: Description::new(detail), ..row(RowKind::Fault, &WORLD, label) }
            }
        }
    }
}

impl TracedMessage<'_> {
    fn row(&self, at: u64, kind: RowKind) -> Row {
        let TracedMessage { from, to, number, content } = self;
        let (description, detail) = match content {
            TracedContent::Message(message) => (Description::of_message(message), inner(message)),
            TracedContent::Request(_, request) => (Description::of_request(request), format!("{:?}", request.call)),
            TracedContent::Response(_, response) => (Description::of_response(response), format!("{response:?}")),
        };
        let request = match content {
            TracedContent::Message(_) => String::new(),
            TracedContent::Request(correlation, _) => format!("{from} {correlation:x}"),
            TracedContent::Response(correlation, _) => format!("{to} {correlation:x}"),
        };
        let row = Row::new(at, kind, from, content.kind());
        Row { to: to.to_string(), number: (*number).into(), words: description, detail, request, ..row }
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

pub(crate) fn state(at: u64, who: Party, shown: &RoleSummary) -> Row {
    let fields: Vec<String> = shown.iter().map(|(name, value)| format!("{name}\t{value}")).collect();
    Row { detail: fields.join("\n\n"), ..Row::new(at, RowKind::State, who, "") }
}

pub(crate) fn violation(at: u64, Violation { checker, class, text }: &Violation) -> Row {
    Row { words: Description::new(text), ..Row::new(at, RowKind::Violated, "", format!("{checker} ({class})")) }
}

impl RunOutcome {
    /// The viewer page of a run that has kept its rows ([`Keep::rows`](crate::trace::TraceRetention::rows)). The rows
    /// move into the page.
    pub fn page(&mut self, plan: &Plan) -> Page {
        let verdict = match self.verdict.violation() {
            Some(Violation { checker, class, text }) => {
                PageVerdict { name: format!("{checker} ({class})"), text: text.clone(), is_bad: true }
            }
            None => PageVerdict { name: self.verdict.to_string(), text: String::new(), is_bad: false },
        };
        let note = format!(
            "The trace is larger than --trace-limit allows: the first {} rows are left out, the last {} are here.",
            self.dropped_lines,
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
            note: (self.dropped_lines > 0).then_some(note),
            rows: std::mem::take(&mut self.lines),
        }
    }
}
