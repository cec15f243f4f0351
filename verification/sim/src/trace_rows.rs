//! Events as rows of the trace viewer.

use drachma_actors::role::{Event, Message, RoleSummary, Trace};
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_trace::{Category, Description, Link, Page, PageVerdict, Row, RowKind, Tone};

use crate::checkers::Violation;
use crate::ending::RunVerdict;
use crate::plan::Plan;
use crate::trace_event::{FaultStage, Party, TraceEvent, TracedContent, TracedMessage};
use crate::world::RunOutcome;

impl TraceEvent<'_> {
    /// Its row. An arrival only refers to the row of its sending.
    pub fn row(&self, at: u64) -> Row {
        let described = |text: &str, row: Row| Row { description: Description::new(text), ..row };
        match self {
            TraceEvent::Sent(message, _) => message.row(at, RowKind::Sent),
            TraceEvent::Lost(message) => message.row(at, RowKind::Lost),
            TraceEvent::Local(message) => message.row(at, RowKind::Local),
            TraceEvent::Arrived(TracedMessage { to, number, content, .. }) => Row {
                number: (*number).into(),
                ..Row::new(at, RowKind::Arrived, content.category(), to, content.kind())
            },
            TraceEvent::Persists(role, _, records) => Row {
                description: Description::of_records(records),
                detail: format!("{records:?}"),
                ..Row::new(at, RowKind::Event, Category::Internal, Party::from(*role), "writes to its log")
            },
            TraceEvent::Role(role, report) => {
                let category = Category::of_report(report);
                described(
                    &explanation(report),
                    Row::new(at, RowKind::Event, category, Party::from(*role), title(report)),
                )
            }
            TraceEvent::Timer(role) => Row::new(at, RowKind::Event, Category::Idle, Party::from(*role), "timer"),
            TraceEvent::Broken(number, _, to, why) => {
                let row = Row::new(at, RowKind::Lost, Category::Internal, Party::from(*to), "connection");
                described(why, Row { number: (*number).into(), ..row })
            }
            TraceEvent::Node(node, label, detail) => {
                let (kind, category) = match *label {
                    "is down" => (RowKind::Down, Category::Fault),
                    "starts" => (RowKind::Up, Category::Fault),
                    "gets a disk fault"
                    | "is corrupted as a self-test"
                    | "has its disk damaged"
                    | "stops"
                    | "does not start" => (RowKind::Event, Category::Fault),
                    "synced" | "scrubs" => (RowKind::Event, Category::Idle),
                    _ => (RowKind::Event, Category::Internal),
                };
                described(detail, Row::new(at, kind, category, node, label))
            }
            TraceEvent::Fault(stage, text) => {
                let (kind, name) = match stage {
                    FaultStage::Injected => (RowKind::Fault, "Fault"),
                    FaultStage::Armed => (RowKind::Armed, "Fault armed"),
                    FaultStage::Triggered => (RowKind::Triggered, "Fault"),
                    FaultStage::Ended => (RowKind::Event, "Fault ended"),
                };
                described(text, Row::new(at, kind, Category::Fault, "", name))
            }
            TraceEvent::World(label, detail) => {
                described(detail, Row::new(at, RowKind::Event, Category::Fault, "", label))
            }
        }
    }
}

/// The label of a role's report in the diagram.
fn title(report: &Trace) -> String {
    match report {
        Trace::Event { event: Event::Campaign, .. } => "campaigns".to_owned(),
        Trace::Event { event: Event::Lead, .. } => "elected".to_owned(),
        Trace::Event { event: Event::Recovery, .. } => "takes over".to_owned(),
        Trace::Event { event: Event::Inquiry, .. } => "handles an inquiry".to_owned(),
        Trace::Event { event: Event::SentAgain, .. } => "resends".to_owned(),
        other => other.name().replace('_', " "),
    }
}

/// Spells out the terse details of a role's report.
fn explanation(report: &Trace) -> String {
    match report {
        Trace::Event { event: Event::Campaign | Event::Lead, detail, .. } => {
            detail.replacen("with ", "with ballot ", 1).replacen(" from ", "; takes over the log from slot ", 1)
        }
        Trace::Event { event: Event::Recovery, detail, .. } => takeover(detail),
        other => other.detail().to_owned(),
    }
}

/// Replaces the row of the coordinator's takeover table by its meaning.
fn takeover(detail: &str) -> String {
    match detail.split_once(' ') {
        Some(("T2", attempt)) => format!("{attempt} is undecided: collects the votes again"),
        Some(("T3", attempt)) => format!("{attempt} is past its deadline: aborts it"),
        Some(("T4", attempt)) => format!("{attempt} is decided: sends the decision again"),
        Some(("T5", attempt)) => format!("{attempt} is finished: forgets it"),
        _ => detail.to_owned(),
    }
}

impl TracedContent<'_> {
    /// Its label in the diagram.
    fn title(&self) -> &'static str {
        match self {
            TracedContent::Request(_, Request { call: Call::Command(_) | Call::Write(_), .. }) => "Request",
            TracedContent::Response(_, response) if !matches!(response, Response::Refused(_)) => "Response",
            other => other.kind(),
        }
    }

    fn category(&self) -> Category {
        match self {
            TracedContent::Message(message) => Category::of_message(message),
            TracedContent::Request(_, request) => Category::of_request(request),
            TracedContent::Response(..) => Category::Client,
        }
    }
}

impl TracedMessage<'_> {
    fn row(&self, at: u64, kind: RowKind) -> Row {
        let TracedMessage { from, to, number, content } = self;
        let row = Row::new(at, kind, content.category(), from, content.title());
        let row = Row { to: to.to_string(), number: (*number).into(), ..row };
        match content {
            TracedContent::Message(message) => Row {
                category: if kind == RowKind::Local { Category::of_local_message(message) } else { row.category },
                description: Description::of_message(message),
                detail: inner(message),
                link: Link::of_message(message),
                ..row
            },
            TracedContent::Request(correlation, request) => Row {
                description: Description::of_request(request),
                detail: format!("{:?}", request.call),
                link: Some(Link::Request(correlation.to_string())),
                ..row
            },
            TracedContent::Response(correlation, response) => Row {
                description: Description::of_response(response),
                detail: format!("{response:?}"),
                link: Some(Link::Response(correlation.to_string())),
                ..row
            },
        }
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

pub(crate) fn state(at: u64, role: Party, summary: &RoleSummary) -> Row {
    let field = |(name, value): &(&str, String)| match (*name, value.as_str()) {
        ("phase", "serves") => "phase\tactive, because its node leads".to_owned(),
        _ => format!("{name}\t{value}"),
    };
    let fields: Vec<String> = summary.iter().map(field).collect();
    Row { detail: fields.join("\n\n"), ..Row::new(at, RowKind::State, Category::Internal, role, "") }
}

pub(crate) fn violation(at: u64, Violation { checker, text, .. }: &Violation) -> Row {
    let row = Row::new(at, RowKind::Violated, Category::Fault, "", format!("Check failed: {checker}"));
    Row { description: Description::new(text), ..row }
}

impl RunOutcome {
    /// The viewer page of a run that has kept its [rows](crate::trace::TraceRetention::rows). The rows move into the
    /// page.
    pub fn page(&mut self, plan: &Plan) -> Page {
        let verdict = match &self.verdict {
            RunVerdict::Passed(_) => PageVerdict {
                tone: Tone::Passed,
                headline: "Passed".to_owned(),
                detail: "The cluster recovered from all faults, and every check passed.".to_owned(),
            },
            RunVerdict::NotJudged(reason) => PageVerdict {
                tone: Tone::Undecided,
                headline: "Undecided".to_owned(),
                detail: format!("The final checks could not run, because {reason}."),
            },
            RunVerdict::Failed(Violation { checker, class, text }) => PageVerdict {
                tone: Tone::Failed,
                headline: format!("Failed: {checker} ({class})"),
                detail: text.clone(),
            },
        };
        Page {
            subject: format!("seed {}", plan.seed),
            command: plan.to_string(),
            length: self.length,
            verdict,
            rows: std::mem::take(&mut self.lines),
        }
    }
}
