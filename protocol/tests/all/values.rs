//! Draws arbitrary messages from their written definitions, so that a new field or case needs no generator.
//!
//! A draw writes bytes as the definition prescribes, and the code must decode them and encode them alike. That checks
//! the types of all fields. `messages.rs` checks their names and their order.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::Range;
use std::sync::LazyLock;

use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::operator::{OperatorAnswer, OperatorCall};
use drachma_protocol::model::{Action, EncodedAction, KeyEntry, ListCursor, Naming, Revision, Transaction};
use drachma_protocol::rng::Rng;
use drachma_protocol::wire::codec::{Decode, Encode, encode_array_len, from_slice, to_vec};
use proptest::prelude::{Strategy, any};

use crate::messages::{definitions, fields, page};

/// Arbitrary values of a type whose definition has the same name.
pub(crate) fn of<T: Decode + Encode + Debug>() -> impl Strategy<Value = T> {
    // A smaller seed does not give a simpler value.
    any::<u64>().no_shrink().prop_map(draw)
}

/// One such value, which is always the same for a seed.
pub(crate) fn draw<T: Decode + Encode>(seed: u64) -> T {
    let name = std::any::type_name::<T>().rsplit("::").next().unwrap();
    Generator { rng: Some(Rng::new(seed)) }.value(name)
}

enum Definition {
    Alias(String),
    /// The types of the fields. Those after the first `required` are left out while they have their defaults.
    Record {
        fields: Vec<String>,
        required: usize,
    },
    Choice(Vec<Case>),
}

enum Case {
    /// `1 Name`: only the tag.
    Tag(u64),
    /// `1 Name: Type`: the tag and a value.
    Tagged(u64, String),
    /// `or a Type`: a value of another type, without a tag of its own.
    Untagged(String),
}

static DEFINITIONS: LazyLock<BTreeMap<String, Definition>> =
    LazyLock::new(|| definitions(&page()).into_iter().map(|(name, text)| (name, parse(&text))).collect());

fn parse(text: &str) -> Definition {
    if text.contains('|') {
        Definition::Choice(text.trim_start_matches("[tag, value] of ").split(" | ").map(parse_case).collect())
    } else if text.starts_with('[') {
        let required = text.split(';').next().unwrap().matches(':').count();
        Definition::Record { fields: fields(text).into_iter().map(|(_, kind)| kind.to_owned()).collect(), required }
    } else {
        Definition::Alias(text.to_owned())
    }
}

fn parse_case(text: &str) -> Case {
    let words: Vec<&str> = text.split(' ').collect();
    match words[..] {
        ["a", kind] | ["or", "a", kind] => Case::Untagged(kind.to_owned()),
        [tag, _] => Case::Tag(tag.parse().unwrap()),
        [tag, _, kind] => Case::Tagged(tag.parse().unwrap(), kind.to_owned()),
        _ => panic!("`{text}` is not a case"),
    }
}

fn array(items: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_array_len(&mut bytes, items.len());
    bytes.extend(items.concat());
    bytes
}

struct Generator {
    /// Without it every choice is the first, which gives the default of a type: zero, false, nil, an empty list, the
    /// first case, or a record of these.
    rng: Option<Rng>,
}

impl Generator {
    fn value<T: Decode + Encode>(&mut self, kind: &str) -> T {
        let bytes = self.encoding(kind);
        let value = from_slice::<T>(&bytes).unwrap_or_else(|error| panic!("{kind} {bytes:02x?} is refused: {error}"));
        assert_eq!(to_vec(&value), bytes, "the code encodes {kind} differently from its definition");
        value
    }

    /// Draws a type such as `[NodeId]?`.
    fn encoding(&mut self, kind: &str) -> Vec<u8> {
        if let Some(bytes) = self.basic(kind).or_else(|| self.restricted(kind)) {
            return bytes;
        }
        if let Some(inner) = kind.strip_suffix('?') {
            return if self.below(2) == 0 { to_vec(&None::<u8>) } else { self.encoding(inner) };
        }
        if let Some(item) = kind.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            let items: Vec<Vec<u8>> = (0..self.below(4)).map(|_| self.encoding(item)).collect();
            return array(&items);
        }
        self.defined(kind)
    }

    fn defined(&mut self, name: &str) -> Vec<u8> {
        match &DEFINITIONS[name] {
            Definition::Alias(kind) => self.encoding(kind),
            Definition::Record { fields, required } => {
                let count = required + self.below(fields.len() - required + 1);
                let mut items: Vec<Vec<u8>> = fields[..count].iter().map(|kind| self.encoding(kind)).collect();
                let default = |index: usize| Generator { rng: None }.encoding(&fields[index]);
                while items.len() > *required && items.last() == Some(&default(items.len() - 1)) {
                    items.pop();
                }
                array(&items)
            }
            Definition::Choice(cases) => match &cases[self.below(cases.len())] {
                Case::Tag(tag) => to_vec(tag),
                Case::Tagged(tag, kind) => array(&[to_vec(tag), self.encoding(kind)]),
                Case::Untagged(kind) => self.encoding(kind),
            },
        }
    }

    fn basic(&mut self, kind: &str) -> Option<Vec<u8>> {
        Some(match kind {
            "bool" => to_vec(&(self.below(2) == 1)),
            "u8" => to_vec(&self.number(8)),
            "u16" => to_vec(&self.number(16)),
            "u32" => to_vec(&self.number(32)),
            "u64" => to_vec(&self.number(64)),
            "u128" => to_vec(&self.number(128)),
            "i64" => {
                let number = self.number(63) as i64;
                to_vec(&if self.below(2) == 0 { number } else { !number })
            }
            "bytes" => {
                let lengths = self.lengths();
                self.bytes(lengths)
            }
            "text" => {
                let lengths = self.lengths();
                to_vec(&self.text(lengths, "abcXYZ019 /:\"\0é€𐅵"))
            }
            _ => return None,
        })
    }

    /// Draws the types whose values must meet a condition that the notation cannot express.
    fn restricted(&mut self, name: &str) -> Option<Vec<u8>> {
        Some(match name {
            "Flags" => to_vec(&self.number(4)),
            "Key" => self.bytes(1..40),
            "KeyEntry" => {
                let value = self.value("Value");
                let revision = [Revision::INITIAL, self.value("Revision")][self.below(2)];
                to_vec(&KeyEntry { value, revision, expires_at: self.value("Date?") })
            }
            "[LostPart]" => to_vec(&["a/", "b/", "c/"].map(bytes::Bytes::from)[..self.below(4)]),
            "ListCursor" => self.bytes(1..ListCursor::LIMIT + 1),
            "ContentDigest" => self.bytes(32..33),
            "UserName" | "KeyPart" | "NamePrefix" => to_vec(&self.text(1..40, "abc")),
            "TxnName" | "AccountName" | "LedgerName" => to_vec(&format!("a{}", self.text(0..40, "azAZ09_.:=-"))),
            "Pattern" => to_vec(&format!("{}:*", self.text(1..40, "abc"))),
            "GroupBy" => to_vec(&[(1, 0), (2, 0), (3u8, self.number(8).max(1))][self.below(3)]),
            "Zero" => to_vec(&0u8),
            "ListFilter" => {
                // A filter needs an account, a code or user data, so one of these is always there.
                let mut kinds = ["AccountId?", "u32?", "u16?", "u128", "u64", "u32"];
                let present = [0, 2][self.below(2)];
                kinds[present] = kinds[present].trim_end_matches('?');
                array(&kinds.map(|kind| self.encoding(kind)))
            }
            "DataCall" => loop {
                let call: Call = self.value("Call");
                if !matches!(call, Call::Operator(_)) {
                    break to_vec(&call);
                }
            },
            "EncodedAction" => to_vec(&EncodedAction::from(self.value::<Action>("Action"))),
            "Transaction" => loop {
                let unnamed = Transaction {
                    labels: self.value("[Label]"),
                    ..Transaction::new(self.value("TransferId"), self.value("[Condition]"), self.value("[Operation]"))
                };
                let transaction = self.value::<Option<Naming>>("Naming?").into_iter().fold(unnamed, Transaction::named);
                if transaction.validation_error().is_none() {
                    break to_vec(&transaction);
                }
            },
            _ => return None,
        })
    }

    fn below(&mut self, bound: usize) -> usize {
        self.rng.as_mut().map_or(0, |rng| rng.below(bound as u64) as usize)
    }

    /// A number of at most `bits` bits. It is often the first or the last with its length of encoding.
    fn number(&mut self, bits: usize) -> u128 {
        let largest = |bits: usize| u128::MAX >> (128 - bits);
        let edge = largest([7, 8, 16, 32, 64, 128][self.below(6)].min(bits));
        match self.below(8) {
            0 => 0,
            1 => edge,
            2 => edge.saturating_add(1).min(largest(bits)),
            _ => self.rng.as_mut().map_or(0, Rng::next_u128) & largest(1 + self.below(bits)),
        }
    }

    /// The lengths of a string: usually short, and sometimes where its encoding needs a second byte for the length.
    fn lengths(&mut self) -> Range<usize> {
        if self.below(8) < 7 { 0..34 } else { 250..260 }
    }

    fn bytes(&mut self, lengths: Range<usize>) -> Vec<u8> {
        let length = lengths.start + self.below(lengths.len());
        to_vec(&(0..length).map(|_| self.below(256) as u8).collect::<bytes::Bytes>())
    }

    fn text(&mut self, lengths: Range<usize>, alphabet: &str) -> String {
        let alphabet: Vec<char> = alphabet.chars().collect();
        let length = lengths.start + self.below(lengths.len());
        (0..length).map(|_| alphabet[self.below(alphabet.len())]).collect()
    }
}

/// The property tests spend their time on mutations, so they draw too few values to reach every rare field.
#[test]
fn every_call_and_every_response_is_encoded_as_it_is_defined() {
    for seed in 0..5000 {
        draw::<Request>(seed);
        draw::<Response>(seed);
        draw::<OperatorCall>(seed);
        draw::<OperatorAnswer>(seed);
    }
}
