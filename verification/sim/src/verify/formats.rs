//! Reads the events of a history in any of the usual formats.
//!
//! | format | one event |
//! |---|---|
//! | EDN, as stored by Jepsen and Knossos | a map; one after the other, or all in a vector |
//! | JSON | an object with the same names; one after the other, or all in an array |
//! | a table | lines of process, type, operation and value, split by tabs, commas or blanks; optional header |
//! | the log of Jepsen | such a line after `jepsen.util` |
//!
//! Nothing is skipped silently: events that do not belong to a client are counted in [`Events::left_out`], and anything
//! not understood is an error.

use std::collections::BTreeMap;

use serde_json::Value as Json;

use super::edn::{self, Edn, EdnError};

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum HistoryEventKind {
    Invoke,
    Ok,
    Fail,
    Info,
}

#[derive(Clone, Debug)]
pub(super) struct Event {
    pub(super) line: usize,
    pub(super) process: String,
    pub(super) kind: HistoryEventKind,
    pub(super) function: String,
    pub(super) key: Option<Edn>,
    /// Nothing if the event does not mention it.
    pub(super) value: Option<Edn>,
}

/// All events of clients, in order.
#[derive(Debug, Default)]
pub(super) struct Events {
    pub(super) events: Vec<Event>,
    /// The kinds of operation that are not checked, each with its count.
    pub(super) left_out: BTreeMap<&'static str, usize>,
}

/// Fields beyond process, type, operation, key and value that do not change the meaning of an event.
const IGNORED_FIELDS: [&str; 16] = [
    "time",
    "index",
    "error",
    "exception",
    "node",
    "latency",
    "clock-offsets",
    "debug",
    "final?",
    "completion",
    "msg",
    "message",
    "start",
    "end",
    "link",
    "op-index",
];
/// The names of columns and fields, with the field that each stands for.
const NAMES: [(&str, &str); 14] = [
    ("process", "process"),
    ("client", "process"),
    ("thread", "process"),
    ("type", "type"),
    ("kind", "type"),
    ("event", "type"),
    ("f", "f"),
    ("op", "f"),
    ("operation", "f"),
    ("function", "f"),
    ("key", "key"),
    ("value", "value"),
    ("values", "value"),
    ("output", "value"),
];

/// Reads the events of a text.
///
/// # Errors
/// At the first event that is not understood.
pub(super) fn read(text: &str) -> Result<Events, EdnError> {
    let mut events = Events::default();
    let start = text.trim_start();
    let inner = start.strip_prefix('[').unwrap_or(start).trim_start();
    let is_json = inner.strip_prefix('{').is_some_and(|rest| rest.trim_start().starts_with(['"', '}']));
    if start.is_empty() {
        return Err(EdnError { line: 1, message: "the history is empty".to_owned() });
    }
    if is_json {
        let first = 1 + text[..text.len() - start.len()].matches('\n').count();
        for (line, value) in json(start, first)? {
            events.add(line, &edn_of(&value))?;
        }
    } else if start.starts_with(['{', '[', '(', ';', '#']) {
        for (line, value) in edn::read(text)? {
            events.add(line, &value)?;
        }
    } else {
        table(text, &mut events)?;
    }
    Ok(events)
}

impl Events {
    fn add(&mut self, line: usize, value: &Edn) -> Result<(), EdnError> {
        let Edn::Map(pairs) = value else {
            return Err(EdnError { line, message: format!("`{value}` is no event: a map is, like {EXAMPLE}") });
        };
        let mut fields: BTreeMap<&'static str, &Edn> = BTreeMap::new();
        for (name, value) in pairs {
            let field = match name {
                Edn::Keyword(name) | Edn::Text(name) => field_of(name),
                _ => None,
            };
            let twice = match field {
                Some("") => false,
                Some(field) => fields.insert(field, value).is_some(),
                None => {
                    let message = format!(
                        "`{name}` is not understood: an event has :process, :type, :f, :value, and :key if it has keys; \
                         remove the field if it does not matter"
                    );
                    return Err(EdnError { line, message });
                }
            };
            if twice {
                return Err(EdnError { line, message: format!("the event has two values for `{name}`") });
            }
        }
        self.take(line, &fields)
    }

    fn take(&mut self, line: usize, fields: &BTreeMap<&'static str, &Edn>) -> Result<(), EdnError> {
        let bad = |message: String| EdnError { line, message };
        let field = |name: &str| {
            fields.get(name).copied().ok_or_else(|| bad(format!("the event has no :{name}; one looks like {EXAMPLE}")))
        };
        let process = field("process")?.plain();
        if process == "nemesis" {
            *self.left_out.entry("events of the nemesis").or_default() += 1;
            return Ok(());
        }
        let word = |name: &str| match field(name)? {
            Edn::Keyword(word) | Edn::Text(word) | Edn::Word(word) => Ok(word.as_str()),
            other => Err(bad(format!(":{name} is `{other}`: a keyword is expected"))),
        };
        let kind = match word("type")? {
            "invoke" => HistoryEventKind::Invoke,
            "ok" => HistoryEventKind::Ok,
            "fail" => HistoryEventKind::Fail,
            "info" => HistoryEventKind::Info,
            other => return Err(bad(format!(":type is :{other}: expected :invoke, :ok, :fail or :info"))),
        };
        let function = word("f")?.to_owned();
        let key = fields.get("key").copied().filter(|key| **key != Edn::Nil).cloned();
        let value = fields.get("value").copied().cloned();
        self.events.push(Event { line, process, kind, function, key, value });
        Ok(())
    }
}

const EXAMPLE: &str = "{:process 0, :type :invoke, :f :write, :value 3}";

/// The field that a name stands for: "" for one that is ignored, nothing if the name is unknown.
fn field_of(name: &str) -> Option<&'static str> {
    let known = NAMES.iter().find(|(known, _)| *known == name).map(|(_, field)| *field);
    known.or_else(|| IGNORED_FIELDS.contains(&name).then_some(""))
}

/// The objects of a text with their lines: one after the other, or in one array.
fn json(text: &str, first: usize) -> Result<Vec<(usize, Json)>, EdnError> {
    let mut cursor = Cursor { rest: text, line: first };
    let mut values = Vec::new();
    let is_array = cursor.consume('[');
    loop {
        if is_array && cursor.consume(']') {
            cursor.blanks();
            return if cursor.rest.is_empty() { Ok(values) } else { cursor.error("something follows the array") };
        }
        cursor.blanks();
        if cursor.rest.is_empty() {
            return if is_array { cursor.error("the array is not closed") } else { Ok(values) };
        }
        let mut stream = serde_json::Deserializer::from_str(cursor.rest).into_iter::<Json>();
        match stream.next() {
            Some(Ok(value)) => values.push((cursor.line, value)),
            Some(Err(error)) => {
                cursor.line += error.line().saturating_sub(1);
                return cursor.error(&format!("no JSON: {error}"));
            }
            None => return Ok(values),
        }
        let end = stream.byte_offset();
        cursor.skip(end);
        if is_array && !cursor.consume(',') && !cursor.rest.starts_with(']') {
            return cursor.error("expected `,` or `]` behind an event");
        }
    }
}

struct Cursor<'a> {
    rest: &'a str,
    line: usize,
}

impl Cursor<'_> {
    fn skip(&mut self, count: usize) {
        self.line += self.rest[..count].matches('\n').count();
        self.rest = &self.rest[count..];
    }

    fn blanks(&mut self) {
        self.skip(self.rest.len() - self.rest.trim_start().len());
    }

    /// Skips blanks and this character; false if another character comes next.
    fn consume(&mut self, c: char) -> bool {
        self.blanks();
        let is_next = self.rest.starts_with(c);
        if is_next {
            self.skip(c.len_utf8());
        }
        is_next
    }

    fn error<T>(&self, message: &str) -> Result<T, EdnError> {
        Err(EdnError { line: self.line, message: message.to_owned() })
    }
}

fn edn_of(value: &Json) -> Edn {
    match value {
        Json::Null => Edn::Nil,
        Json::Bool(value) => Edn::Bool(*value),
        Json::Number(number) => number.as_i64().map_or_else(|| Edn::Word(number.to_string()), Edn::Int),
        Json::String(text) => Edn::Text(text.clone()),
        Json::Array(values) => Edn::List(values.iter().map(edn_of).collect()),
        Json::Object(pairs) => {
            Edn::Map(pairs.iter().map(|(key, value)| (Edn::Text(key.clone()), edn_of(value))).collect())
        }
    }
}

/// Reads lines with columns.
fn table(text: &str, events: &mut Events) -> Result<(), EdnError> {
    let mut names: Option<Vec<&'static str>> = None;
    let is_log = text.contains("jepsen.util");
    for (line, whole) in (1..).zip(text.lines()) {
        let mut row = whole.trim();
        if row.is_empty() {
            continue;
        }
        if is_log {
            let event = row.split_once("jepsen.util").and_then(|(_, rest)| rest.trim_start().strip_prefix(['-', ':']));
            let Some(event) = event else {
                *events.left_out.entry("lines of other parts of the log").or_default() += 1;
                continue;
            };
            row = event.trim();
        }
        let columns = columns(row).map_err(|message| EdnError { line, message })?;
        if names.is_none() {
            let header = header(&columns).map_err(|message| EdnError { line, message })?;
            let is_header = header.is_some();
            names = Some(header.unwrap_or_else(|| vec!["process", "type", "f", "value", ""]));
            if is_header {
                continue;
            }
        }
        let names = names.as_deref().unwrap_or_default();
        if columns.len() > names.len() || columns.len() < 3 {
            let message = format!(
                "{} columns: expected process, type, operation and value, between tabs or commas, or a first line that names \
                 the columns",
                columns.len()
            );
            return Err(EdnError { line, message });
        }
        let fields = names.iter().copied().zip(&columns).filter(|(name, _)| !name.is_empty()).collect();
        events.take(line, &fields)?;
    }
    Ok(())
}

/// The columns that a first line names; nothing if the line is an event.
fn header(columns: &[Edn]) -> Result<Option<Vec<&'static str>>, String> {
    let name = |column: &Edn| field_of(&column.plain().to_lowercase());
    if !matches!(columns.first(), Some(Edn::Word(_) | Edn::Text(_) | Edn::Keyword(_))) {
        return Ok(None);
    }
    if !columns.iter().any(|column| name(column) == Some("process")) {
        return Ok(None);
    }
    let unknown = columns.iter().find(|column| name(column).is_none());
    if let Some(unknown) = unknown {
        return Err(format!("the column `{unknown}` is not understood: expected process, type, f, key and value"));
    }
    let names: Vec<&'static str> = columns.iter().filter_map(name).collect();
    match ["process", "type", "f", "value"].iter().find(|name| names.iter().filter(|other| other == name).count() != 1)
    {
        Some(name) => Err(format!("expected one column `{name}`")),
        None => Ok(Some(names)),
    }
}

/// The values separated by tabs, or else by commas, or else by blanks.
fn columns(row: &str) -> Result<Vec<Edn>, String> {
    let one = |column: &str| {
        let column = column.trim();
        let read = edn::read_row(column).map_err(|bad| format!("`{column}`: {}", bad.message))?;
        Ok::<Edn, String>(match <[Edn; 1]>::try_from(read) {
            Ok([value]) => value,
            Err(none) if none.is_empty() => Edn::Nil,
            // Several words with blanks between them are a string.
            Err(_) => Edn::Text(column.to_owned()),
        })
    };
    for separator in ['\t', ','] {
        let parts = split(row, separator);
        if parts.len() > 1 {
            return parts.into_iter().map(one).collect();
        }
    }
    edn::read_row(row).map_err(|bad| bad.message)
}

/// Splits at separators outside strings and brackets.
fn split(row: &str, separator: char) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut from = 0;
    let mut depth = 0u32;
    let mut in_text = false;
    for (at, c) in row.char_indices() {
        match c {
            '"' => in_text = !in_text,
            _ if in_text => {}
            '[' | '(' | '{' => depth += 1,
            ']' | ')' | '}' => depth = depth.saturating_sub(1),
            _ if c == separator && depth == 0 => {
                parts.push(&row[from..at]);
                from = at + c.len_utf8();
            }
            _ => {}
        }
    }
    parts.push(&row[from..]);
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The events in short form, or the error.
    fn short(text: &str) -> String {
        let one = |event: &Event| {
            let value = event.value.as_ref().map_or("-".to_owned(), ToString::to_string);
            let key = event.key.as_ref().map_or(String::new(), |key| format!("{key}="));
            format!("{}: {} {:?} {} {key}{value}", event.line, event.process, event.kind, event.function)
        };
        match read(text) {
            Ok(events) => events.events.iter().map(one).collect::<Vec<_>>().join(" | "),
            Err(bad) => format!("line {}: {}", bad.line, bad.message),
        }
    }

    #[test]
    fn one_history_reads_the_same_in_every_form() {
        let same = "1: 0 Invoke cas [0 2] | 2: 0 Fail cas :timed-out";
        for text in [
            "{:process 0, :type :invoke, :f :cas, :value [0 2], :time 17}\n{:process 0 :type :fail :f :cas :value :timed-out}",
            "[{:process 0, :type :invoke, :f :cas, :value [0 2]}\n{:process 0 :type :fail :f :cas :value :timed-out}]\n",
            "0\t:invoke\t:cas\t[0 2]\n0\t:fail\t:cas\t:timed-out\n",
            "0, :invoke, :cas, [0, 2]\r\n0, :fail, :cas, :timed-out\r\n",
            "0 :invoke :cas [0 2]\n0 :fail :cas :timed-out",
            "INFO  jepsen.util - 0\t:invoke\t:cas\t[0 2]\nINFO  jepsen.util - 0\t:fail\t:cas\t:timed-out",
            "0,invoke,cas,\"[0 2]\"\n0,fail,cas,:timed-out",
        ] {
            assert_eq!(short(text).replace("\"[0 2]\"", "[0 2]"), same, "{text}");
        }
        let json = r#"{"process": 0, "type": "invoke", "f": "cas", "value": [0, 2]}"#;
        let ends = r#"{"process": 0, "type": "fail", "f": "cas", "value": null, "error": "timed-out"}"#;
        let same = "1: 0 Invoke cas [0 2] | 2: 0 Fail cas nil";
        assert_eq!(short(&format!("{json}\n{ends}\n")), same);
        assert_eq!(short(&format!("[{json},\n{ends}]")), same);
        assert_eq!(short(&format!("[\n  {json}\n  ,{ends}\n]")), same.replace("2: 0", "3: 0").replace("1: 0", "2: 0"));
    }

    #[test]
    fn a_header_names_the_columns_in_any_order() {
        let text = "type,client,value,f,key,time\ninvoke,0,,read,x,1\nok,0,3,read,x,2";
        assert_eq!(short(text), "2: 0 Invoke read x=nil | 3: 0 Ok read x=3");
        let bad = "line 1: the column `amount` is not understood: expected process, type, f, key and value";
        assert_eq!(short("process,type,f,amount\n"), bad);
        assert_eq!(short("process,type,f\n"), "line 1: expected one column `value`");
    }

    #[test]
    fn what_is_no_event_of_a_client_is_counted() {
        let text =
            "{:process :nemesis, :type :info, :f :kill, :value nil}\n{:process 1, :type :invoke, :f :read, :value nil}";
        let events = read(text).expect("a history");
        assert_eq!((events.events.len(), events.left_out["events of the nemesis"]), (1, 1));
        let log = "INFO  jepsen.core - Running\nINFO  jepsen.util - 0 :invoke :read nil";
        assert_eq!(read(log).expect("a history").left_out["lines of other parts of the log"], 1);
    }

    #[test]
    fn what_is_not_understood_is_refused_with_its_line() {
        for (text, expected) in [
            ("", "line 1: the history is empty"),
            ("7", "line 1: 1 columns: expected process, type, operation and value"),
            ("[7]", "line 1: `7` is no event: a map is, like {:process 0"),
            ("{:process 0, :f :read}", "line 1: the event has no :type"),
            ("{:process 0, :type :done, :f :read}", "line 1: :type is :done: expected :invoke, :ok, :fail or :info"),
            ("{:process 0, :type :ok, :f :read, :register 7}", "line 1: `:register` is not understood"),
            ("{:process 0, :type :ok, :f :read, :f :write}", "line 1: the event has two values for `:f`"),
            ("{\"process\": 0,\n \"type\": }", "line 2: no JSON"),
            ("[{\"process\": 0, \"type\": \"invoke\", \"f\": \"read\"}\n", "line 2: expected `,` or `]`"),
            ("[{\"process\": 0, \"type\": \"invoke\", \"f\": \"read\"}] x", "line 1: something follows the array"),
            ("0\t:invoke\t:write\t[1", "line 1: `[1`: what begins here is not closed by `]`"),
            ("0 :invoke", "line 1: 2 columns"),
        ] {
            assert!(short(text).starts_with(expected), "{text}: {}", short(text));
        }
    }
}
