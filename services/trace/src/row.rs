//! One event, and its format in the page.

use drachma_protocol::ids::TransferId;
use serde_json::{Value, json};

use crate::description::Description;

/// The kind of an event. The page draws each in its own way.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum RowKind {
    Sent,
    /// The message with this `number` arrives.
    Arrived,
    /// The message with this `number` is lost. Placed where it would have arrived, or where it was sent.
    Lost,
    /// A message between two roles of the same node, which cannot be lost.
    LocalMessage,
    /// An event in one place.
    Event,
    /// A fault is injected or repaired.
    Fault,
    Down,
    Up,
    /// The state of a role has changed. `detail` has the new state: fields separated by an empty line, each a name, a
    /// tab and a value.
    State,
    Violated,
}

impl RowKind {
    /// Its name in the page's data.
    fn name(self) -> &'static str {
        match self {
            RowKind::Sent => "sent",
            RowKind::Arrived => "arrived",
            RowKind::Lost => "lost",
            RowKind::LocalMessage => "handed",
            RowKind::Event => "happened",
            RowKind::Fault => "fault",
            RowKind::Down => "down",
            RowKind::Up => "up",
            RowKind::State => "state",
            RowKind::Violated => "violated",
        }
    }
}

#[derive(Clone, Debug)]
pub struct Row {
    /// The time in microseconds.
    pub at: u64,
    pub kind: RowKind,
    /// The place: `g1/n2/Replica`, a node (`n2`), any other name (`client 3`), or nothing for everywhere.
    pub place: String,
    /// Its name: the kind of a message, an event.
    pub name: String,
    pub to: String,
    /// The number of the message if one is sent, arrives or is lost; otherwise 0.
    pub number: u64,
    /// A short description.
    pub words: Description,
    /// The full debug output, which the page parses.
    pub detail: String,
    /// An id shared only by a request and its response.
    pub request: String,
}

impl Row {
    /// An event of this kind without further data.
    pub fn new(at: u64, kind: RowKind, place: impl ToString, name: impl ToString) -> Row {
        let place = place.to_string();
        let name = name.to_string();
        let to = String::new();
        let detail = String::new();
        let request = String::new();
        Row { at, kind, place, name, to, number: 0, words: Description::default(), detail, request }
    }

    /// A line of the page's data: an array without its trailing empty fields.
    pub fn to_line(&self) -> String {
        let Row { at, kind, place, name, to, number, words, detail, request } = self;
        let txns: Vec<String> = words.txns.iter().map(|TransferId(id)| format!("{id:x}")).collect();
        let mut cells: Vec<Value> =
            vec![json!(at), json!(kind.name()), json!(place), json!(name), json!(to), json!(number), json!(words.text)];
        cells.extend([json!(words.parts), json!(txns), json!(detail), json!(request)]);
        let is_empty = |cell: &Value| match cell {
            Value::String(text) => text.is_empty(),
            Value::Array(items) => items.is_empty(),
            cell => *cell == json!(0),
        };
        while cells.len() > 4 && cells.last().is_some_and(is_empty) {
            cells.pop();
        }
        Value::Array(cells).to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trailing_empty_fields_are_omitted() {
        assert_eq!(Row::new(7, RowKind::Up, "n1", "starts").to_line(), r#"[7,"up","n1","starts"]"#);
        let words = Description { text: "a \"b\"".to_owned(), parts: Vec::new(), txns: vec![TransferId(0xab)] };
        let row = Row { to: "n2".to_owned(), number: 5, words, ..Row::new(7, RowKind::Sent, "n1", "Accept") };
        assert_eq!(row.to_line(), r#"[7,"sent","n1","Accept","n2",5,"a \"b\"",[],["ab"]]"#);
    }
}
