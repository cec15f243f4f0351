//! A stored request to the command line or the HTTP API, with its expected answer.

use std::fs;
use std::process::{Command, Stdio};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::old_commands;
use crate::http::api::{Api, assert_has};
use crate::support::{KillOnDrop, TestCluster, text};

/// Members that say nothing about the books: texts for people, and where and how the cluster found the answer. Cursors
/// name their cluster, so they differ after a restore; that old ones stay valid is a step of its own.
const INCIDENTAL: [&str; 10] =
    ["title", "detail", "cause", "attempts", "slot", "group", "groups", "cursor", "next", "searched_to"];

/// How the requests that write keys begin. The second form is that of 0.3.0.
const KEY_WRITES: [&str; 3] = ["drachma kv put ", "drachma put ", "POST /v1/keys"];
/// Members that the retry of such a write lacks once its reply has expired, or after a restore.
const ONLY_IN_EARLY_RETRIES: [&str; 3] = ["revision", "results", "reads"];

/// One line of a release's files. Those are never rewritten, so a new field must be optional.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RecordedStep {
    /// `drachma` and its arguments, or a method and a path.
    request: String,
    /// The `Idempotency-Key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// The file with the caller's token, if that is not the usual one.
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    /// The body; for a command, the text of the file that follows its name.
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<Value>,
    /// The exit status, or that of the response.
    status: i32,
    /// What the answer must contain; for a command, the list of its JSON lines.
    #[serde(skip_serializing_if = "Option::is_none")]
    answer: Option<Value>,
}

/// A command line, without `drachma`.
pub(super) fn command(status: i32, line: impl AsRef<str>) -> RecordedStep {
    RecordedStep::new(status, format!("drachma {}", line.as_ref()))
}

impl RecordedStep {
    pub(super) fn new(status: i32, request: impl Into<String>) -> RecordedStep {
        RecordedStep { request: request.into(), key: None, token: None, body: None, status, answer: None }
    }

    pub(super) fn with(self, body: impl Into<Value>) -> RecordedStep {
        RecordedStep { body: Some(body.into()), ..self }
    }

    pub(super) fn by(self, token_file: &str) -> RecordedStep {
        RecordedStep { token: Some(token_file.to_owned()), ..self }
    }

    pub(super) fn under(self, idempotency_key: &str) -> RecordedStep {
        RecordedStep { key: Some(idempotency_key.to_owned()), ..self }
    }

    pub(super) fn gives(self, answer: Value) -> RecordedStep {
        RecordedStep { answer: Some(answer), ..self }
    }

    /// A transaction under a name. `action` is empty, or such as `/auth-9/capture`.
    pub(super) fn named(status: i32, name: &str, action: &str, body: Value) -> RecordedStep {
        RecordedStep::new(status, format!("POST /v1/transactions{action}")).with(body).under(name)
    }

    /// Sends the request, checks the status and the expected answer, and returns the whole answer.
    pub(super) fn run(&self, cluster: &TestCluster, api: &Api) -> Value {
        println!("{} {}", self.request, self.key.as_deref().unwrap_or_default());
        let answer = match self.request.split_once(' ').unwrap() {
            ("drachma", line) => self.command(cluster, line),
            (method, path) => match &self.token {
                Some(file) => {
                    self.http(&api.as_user(&fs::read_to_string(cluster.scratch.path(file)).unwrap()), method, path)
                }
                None => self.http(api, method, path),
            },
        };
        match &self.answer {
            Some(rows) if self.request.starts_with("drachma ") => {
                assert_has(&answer, &old_commands::with_new_members(rows.clone()));
            }
            Some(expected) => assert_has(&answer, &with_nothing_spendable_if_frozen(expected.clone())),
            None => {}
        }
        answer
    }

    /// Runs it, and expects this answer from now on. Commands that read a file also print timings and the replies of
    /// transactions, which expire; so only their status counts.
    pub(super) fn recorded(self, cluster: &TestCluster, api: &Api) -> RecordedStep {
        let mut answer = self.run(cluster, api);
        strip(&mut answer, &INCIDENTAL);
        if KEY_WRITES.iter().any(|start| self.request.starts_with(start)) {
            strip(&mut answer, &ONLY_IN_EARLY_RETRIES);
        }
        let reads_file = self.body.as_ref().is_some_and(Value::is_string);
        RecordedStep { answer: (!reads_file).then_some(answer), ..self }
    }

    /// Starts a command, and does not wait for its answer.
    pub(super) fn begin(&self, cluster: &TestCluster) -> KillOnDrop {
        let mut process = self.process(cluster, self.request.strip_prefix("drachma ").unwrap());
        KillOnDrop(process.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
    }

    /// The file with the caller's token, if that is not the usual one.
    pub(super) fn token_file(&self) -> Option<&str> {
        self.token.as_deref()
    }

    /// The content of the file that a command reads.
    pub(super) fn file(&self) -> Option<&str> {
        self.body.as_ref().and_then(Value::as_str)
    }

    fn process(&self, cluster: &TestCluster, line: &str) -> Command {
        let (line, file) = old_commands::renamed(line, self.file());
        let words: Vec<&str> = line.split(' ').chain(["--output", "json", "--timeout", "30s"]).collect();
        if let Some(content) = file {
            cluster.scratch.file(words.iter().find(|word| word.contains('.')).unwrap(), &content);
        }
        cluster.command(&words)
    }

    fn command(&self, cluster: &TestCluster, line: &str) -> Value {
        if let Some((status, rows)) = old_commands::send(cluster, line, self.file()) {
            assert_eq!(status, self.status, "{line}: {rows}");
            return rows;
        }
        let output = self.process(cluster, line).output().unwrap();
        assert_eq!(output.status.code(), Some(self.status), "{line}: {output:?}");
        text(&output.stdout).lines().map(|line| serde_json::from_str::<Value>(line).unwrap()).collect()
    }

    fn http(&self, api: &Api, method: &str, path: &str) -> Value {
        let api = self.key.as_ref().map_or_else(|| api.clone(), |key| api.with("Idempotency-Key", key));
        let reply = match &self.body {
            Some(body) => api.ask(method, path, written_out(path, body.clone()).to_string()),
            None => api.without("Content-Type").ask(method, path, ""),
        };
        let mut answer = reply.assert_status(u16::try_from(self.status).unwrap()).json;
        // Another version may end its pages elsewhere.
        if let Some(next) = answer["next"].as_str().map(str::to_owned) {
            let rest = api.list(path.split('?').next().unwrap(), &format!("cursor={next}"), 100);
            answer["data"].as_array_mut().unwrap().extend(rest);
        }
        answer
    }
}

/// The explicit form of a body in which an earlier release let a missing member mean everything. Only this form is
/// accepted now, and it must get the outcome that the short one has stored.
fn written_out(path: &str, mut body: Value) -> Value {
    if body["hold"].as_object().is_some_and(serde_json::Map::is_empty) {
        body["hold"]["expires"] = false.into();
    }
    if (path.ends_with("/capture") || path.ends_with("/reverse")) && body["amounts"].is_null() {
        body["full"] = true.into();
    }
    body
}

/// Corrects a list of accounts from version 0.3.0, whose `spendable` ignored a freeze.
fn with_nothing_spendable_if_frozen(mut page: Value) -> Value {
    for account in page.get_mut("data").and_then(Value::as_array_mut).into_iter().flatten() {
        if account["name"] == "card:eve" && account["frozen"] == "debits" {
            account["spendable"] = "0".into();
        }
    }
    page
}

/// Removes the members with these names, at every depth.
fn strip(value: &mut Value, names: &[&str]) {
    match value {
        Value::Array(items) => {
            for item in items {
                strip(item, names);
            }
        }
        Value::Object(members) => {
            members.retain(|name, _| !names.contains(&name.as_str()));
            for member in members.values_mut() {
                strip(member, names);
            }
        }
        _ => {}
    }
}
