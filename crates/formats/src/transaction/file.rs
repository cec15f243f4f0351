//! Transaction files: one transaction in TOML, or any number in JSON.

use std::collections::BTreeMap;
use std::path::Path;

use drachma_types::ids::TransferId;
use drachma_types::model::TxnName;
use drachma_types::time::Date;
use serde::Deserialize;
use serde::de::{Deserializer, Error};

use super::fields::{WrittenCondition, WrittenOperation};
use super::{Draft, NameFields, Step};
use crate::documents::documents;
use crate::literals::{LedgerWord, Written};
use crate::text_file::{self, position};

/// Reads the transactions of a file. Raw ones are checked; named ones only for their syntax.
///
/// # Errors
/// With file, line and column, the problem, and the allowed values.
pub fn read(path: &Path) -> Result<Vec<Draft>, String> {
    let origin = path.display();
    let read: fn(&str) -> Result<Vec<Draft>, String> = match path.extension().and_then(|extension| extension.to_str()) {
        Some("txn" | "toml") => |text| toml(text).map(|transaction| vec![transaction]),
        Some("jsonl" | "json") => json,
        _ => return Err(format!("{origin}: expected a file named .txn or .toml (TOML), or .jsonl or .json (JSON)")),
    };
    let text = text_file::read_large(path).map_err(|error| error.to_string())?;
    let transactions = read(&text).map_err(|error| format!("{origin}{error}"))?;
    if transactions.is_empty() {
        return Err(format!("{origin}: expected a transaction, found none"));
    }
    Ok(transactions)
}

/// Reads a transaction in TOML. An error begins with its position.
///
/// # Errors
/// See [`read`].
pub fn toml(text: &str) -> Result<Draft, String> {
    placed(text).map_err(|(at, message)| match at {
        Some((line, column)) => format!(":{line}:{column}: {message}"),
        None => format!(": {message}"),
    })
}

/// Reads a transaction in TOML.
///
/// # Errors
/// The problem, with line and column unless it concerns the whole text.
pub fn placed(text: &str) -> Result<Draft, (Option<(usize, usize)>, String)> {
    let raw: Raw = toml::from_str(text)
        .map_err(|error| (error.span().map(|span| position(text, span.start)), error.message().to_owned()))?;
    raw.draft().map_err(|fault| (None, fault))
}

/// Reads transactions in JSON. An error begins with its position.
///
/// # Errors
/// See [`read`].
pub fn json(text: &str) -> Result<Vec<Draft>, String> {
    /// Checked while it is read, so that errors have a position.
    struct Checked(Draft);
    impl<'de> Deserialize<'de> for Checked {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Checked, D::Error> {
            Raw::deserialize(deserializer)?.draft().map(Checked).map_err(D::Error::custom)
        }
    }
    let found = documents::<Checked>(text).map_err(|error| format!(":{error}"))?;
    Ok(found.into_iter().map(|Checked(transaction)| transaction).collect())
}

/// A transaction as written in the file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Raw {
    id: Option<Written<TransferId>>,
    name: Option<Written<TxnName>>,
    ledger: Option<Written<LedgerWord>>,
    reference: Option<String>,
    #[serde(default)]
    metadata: BTreeMap<String, String>,
    effective_at: Option<Written<Date>>,
    #[serde(default)]
    conditions: Vec<WrittenCondition>,
    #[serde(default)]
    operations: Vec<WrittenOperation>,
}

impl Raw {
    fn draft(self) -> Result<Draft, String> {
        let conditions = self.conditions.into_iter().map(Step::try_from);
        let steps = conditions.chain(self.operations.into_iter().map(WrittenOperation::step));
        let draft = Draft {
            id: self.id.map(|id| id.0),
            naming: NameFields {
                name: self.name.map(|name| name.0),
                reference: self.reference,
                metadata: self.metadata.into_iter().collect(),
                effective_at: self.effective_at.map(|date| date.0),
            },
            ledger: self.ledger.unwrap_or_default().0,
            steps: steps.collect::<Result<_, _>>()?,
        };
        if !draft.is_named() {
            draft.transaction()?;
        }
        Ok(draft)
    }
}

#[cfg(test)]
mod tests {
    use drachma_types::model::OPERATIONS_LIMIT;

    use super::*;

    #[test]
    fn toml_and_json_say_the_same() {
        let first = toml(
            "id = \"a1\"\n[[conditions]]\nis = { key = \"a\", value = \"1\" }\n[[conditions]]\nabsent = \"b\"\n\
             [[operations]]\nput = { key = \"a\", value = { hex = \"00ff\" } }\n\
             [[operations]]\ntransfer = { debit = 1, credit = \"340282366920938463463374607431768211455\", amount = 3 }\n",
        );
        let second = json(
            "\n{\"id\":\"a1\",\"conditions\":[{\"is\":{\"key\":\"a\",\"value\":\"1\"}},{\"absent\":\"b\"}],\
             \"operations\":[{\"put\":{\"key\":\"a\",\"value\":{\"hex\":\"00ff\"}}},{\"transfer\":{\"debit\":1,\
             \"credit\":\"340282366920938463463374607431768211455\",\"amount\":3}}]}\n",
        );
        assert_eq!(first.unwrap().transaction().unwrap(), second.unwrap()[0].transaction().unwrap());
    }

    #[test]
    fn what_is_wrong_is_said_with_its_place_and_what_is_allowed() {
        let cases = [
            ("colour = 1\n", ":1:1: unknown field `colour`, expected one of `id`, `name`, `ledger`"),
            ("[[operations]]\npaint = \"a\"\n", "unknown variant `paint`, expected one of `transfer`, `put`"),
            ("[[operations]]\nput = { key = \"a\" }\n", "missing field `value`"),
            (
                "[[operations]]\nput = { key = \"a\", value = \"b\", ttl = 1 }\n",
                ":2:33: unknown field `ttl`, expected `key` or `value`",
            ),
            ("[[operations]]\nget = \"\"\n", "a key must have 1 to 1024 bytes, got 0"),
            ("[[operations]]\nread = -1\n", "invalid value: integer `-1`, expected an account id"),
            ("[[operations]]\nget = 5\n", "expected a text, or bytes as { hex"),
            ("id = \"xyz\"\n", "hexadecimal digits"),
            ("id = \"0\"\n", "but not 0"),
            ("[[operations]]\ntransfer = { id = \"00\", debit = 1, credit = 2, amount = 3 }\n", "but not 0"),
            (
                "[[operations]]\nget = 'a'\n[[operations]]\ntransfer = { debit = 'bob', credit = 2, amount = 3 }\n",
                "operation 2: invalid value 'bob': expected an account id",
            ),
            ("name = 'a b'\n", ":1:8: invalid value: string \"a b\", expected a name of"),
            ("effective_at = '2020-01-01'\n[[operations]]\nget = 'a'\n", "an effective date needs a transfer"),
            ("", "expected at least one condition or operation"),
            ("[[operations]]\nscan = { from = \"a/1\", to = \"b/1\" }\n", "the keys that share the part before"),
            ("[[operations]]\nswap = { left = \"a\", right = \"a\" }\n", "a key that is swapped and not written"),
        ];
        for (text, part) in cases {
            let error = toml(text).unwrap_err();
            assert!(error.contains(part), "{text}: {error}");
        }
        let error = toml("[[operations]]\nget = \"a\"\n[[operations]]\nget = \"\"\n").unwrap_err();
        assert!(error.starts_with(":4:"), "{error}");
        let error = json("{\"operations\":[{\"get\":\"a\"}]}\n{\"operation\":[]}\n").unwrap_err();
        assert!(error.starts_with(":2:") && error.contains("unknown field `operation`"), "{error}");
        let error = json("{\"operations\":[]}").unwrap_err();
        assert!(error.starts_with(":1:1: expected at least one"), "{error}");
    }

    #[test]
    fn as_many_operations_as_the_limit_are_read_and_one_more_is_not() {
        let of = |count: usize| format!("{{\"operations\":[{}]}}", vec!["{\"get\":\"a\"}"; count].join(","));
        assert_eq!(json(&of(OPERATIONS_LIMIT)).unwrap()[0].steps.len(), OPERATIONS_LIMIT);
        let error = json(&of(OPERATIONS_LIMIT + 1)).unwrap_err();
        assert!(error.contains("1025 conditions and operations; a transaction can have at most 1024"), "{error}");
    }
}
