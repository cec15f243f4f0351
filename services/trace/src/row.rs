//! One event, and its format in the page.

use std::num::NonZeroU64;

use drachma_protocol::ids::TransferId;
use serde::Serialize;

use crate::description::{BundleMention, Description};

/// The kind of an event. The page draws each in its own way.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RowKind {
    Sent,
    /// The message with this `number` arrives.
    Arrived,
    /// The message with this `number` is lost. Placed where it would have arrived, or where it was sent.
    Lost,
    /// A message between two roles of the same node, which cannot be lost.
    Local,
    /// Any other event.
    Event,
    /// A fault is injected.
    Fault,
    /// A fault begins to wait for a node to reach some point of its work. It replaces the one that was waiting.
    Armed,
    /// The fault that was waiting is injected.
    Triggered,
    Down,
    Up,
    /// The state of a role has changed. `detail` has the new state: fields separated by an empty line, each a name, a
    /// tab and a value.
    State,
    /// A check has failed.
    Violated,
    /// From here on, `number` rows were omitted.
    Gap,
}

/// Events that share a colour, and are shown or hidden together.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Category {
    Client,
    /// Two-phase commit, and other messages between groups.
    Commit,
    Replication,
    Election,
    /// The work within a node.
    Internal,
    /// What a cluster also does without load or faults, such as heartbeats.
    Idle,
    Fault,
}

/// Connects a response to its request, so that the page knows which transactions it concerns.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Link {
    /// A client's request, with its correlation id: a text, because JavaScript rounds large numbers.
    Request(String),
    Response(String),
    /// Entries that make the receiver's log this long.
    Entries(u64),
    /// Acknowledges all entries of a log of this length.
    Acknowledged(u64),
}

#[derive(Clone, Debug)]
pub struct Row {
    /// The time in microseconds.
    pub at: u64,
    pub kind: RowKind,
    /// The page gives the arrival or loss of a message the category of its sending.
    pub category: Category,
    /// The place: `g1/n2/Replica`, a node (`n2`), any other name (`client 3`), or nothing for everywhere.
    pub place: String,
    /// Its name: the kind of a message, an event.
    pub name: String,
    pub to: String,
    /// The number of the message if one is sent, arrives or is lost; otherwise 0.
    pub number: u64,
    pub description: Description,
    /// The full debug output, which the page parses.
    pub detail: String,
    pub link: Option<Link>,
}

impl Row {
    /// An event without further data.
    pub fn new(at: u64, kind: RowKind, category: Category, place: impl ToString, name: impl ToString) -> Row {
        Row {
            at,
            kind,
            category,
            place: place.to_string(),
            name: name.to_string(),
            to: String::new(),
            number: 0,
            description: Description::default(),
            detail: String::new(),
            link: None,
        }
    }

    /// A line of the page's data.
    pub(crate) fn to_line(&self) -> String {
        let Row { at, kind, category, place, name, to, number, description, detail, link } = self;
        let Description { text, gist, parts, txns, bundles } = description;
        let bundle = |bundle: &BundleMention| LineBundle { id: bundle.id.to_string(), txns: hex(&bundle.txns) };
        let line = Line {
            at: *at,
            kind: *kind,
            category: *category,
            place,
            name,
            to,
            number: NonZeroU64::new(*number),
            text,
            gist,
            parts,
            txns: hex(txns),
            bundles: bundles.iter().map(bundle).collect(),
            detail: without_bytes(detail),
            link: link.as_ref(),
        };
        serde_json::to_string(&line).expect("it has only texts, numbers and lists")
    }
}

/// A row as JSON, without its empty fields.
#[derive(Serialize)]
struct Line<'a> {
    at: u64,
    kind: RowKind,
    category: Category,
    #[serde(skip_serializing_if = "str::is_empty")]
    place: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    to: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    number: Option<NonZeroU64>,
    #[serde(skip_serializing_if = "str::is_empty")]
    text: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    gist: &'a str,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    parts: &'a [String],
    #[serde(skip_serializing_if = "Vec::is_empty")]
    txns: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    bundles: Vec<LineBundle>,
    #[serde(skip_serializing_if = "String::is_empty")]
    detail: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    link: Option<&'a Link>,
}

#[derive(Serialize)]
struct LineBundle {
    id: String,
    txns: Vec<String>,
}

fn hex(txns: &[TransferId]) -> Vec<String> {
    txns.iter().map(|TransferId(id)| format!("{id:x}")).collect()
}

/// Replaces each byte string in debug output by its length. They are unreadable, and would be most of a trace.
fn without_bytes(debugged: &str) -> String {
    if !debugged.contains('"') {
        return debugged.to_owned();
    }
    let mut short = String::new();
    let mut characters = debugged.chars();
    while let Some(character) = characters.next() {
        if character != '"' {
            short.push(character);
            continue;
        }
        let rest = characters.as_str();
        let mut length = 0;
        while let Some(inner) = characters.next().filter(|inner| *inner != '"') {
            if inner == '\\' && characters.next() == Some('x') {
                characters.nth(1);
            }
            length += 1;
        }
        if short.ends_with('b') {
            short.pop();
            short.push_str(&format!("{length} bytes"));
        } else {
            short.push('"');
            short.push_str(&rest[..rest.len() - characters.as_str().len()]);
        }
    }
    short
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn empty_fields_are_omitted() {
        let row = Row { number: 5, ..Row::new(0, RowKind::Up, Category::Fault, "n1", "") };
        let expected = json!({ "at": 0, "kind": "up", "category": "fault", "place": "n1", "number": 5 });
        assert_eq!(serde_json::from_str::<Value>(&row.to_line()).unwrap(), expected);
    }

    #[test]
    fn byte_strings_become_their_length_and_other_strings_stay() {
        let debugged = r#"Put { key: b"a\x00\"\\", name: "b\"ob", value: b"" }"#;
        assert_eq!(without_bytes(debugged), r#"Put { key: 4 bytes, name: "b\"ob", value: 0 bytes }"#);
    }
}
