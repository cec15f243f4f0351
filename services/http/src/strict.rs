//! Parses bodies and parameters more strictly than `serde` does, and says where they are wrong.
//!
//! Derived code takes `null` for a missing member, an array for an object, and an object for a word. With money that is
//! dangerous: `"hold": null` would pay at once, and `"amounts": null` would refund everything.

use std::fmt;
use std::marker::PhantomData;

use drachma_client::books::TxnName;
use serde::de::value::{Error as ValueError, MapDeserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Error, IgnoredAny, IntoDeserializer, MapAccess, SeqAccess, Visitor,
};
use serde::{Deserialize, Deserializer, forward_to_deserialize_any};
use serde_path_to_error::{Path, Segment};

use crate::problem::{Problem, kinds};

/// Parses a JSON body.
///
/// # Errors
/// Where it is wrong, and how.
pub fn body<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Problem> {
    let bytes = strip_bom(bytes);
    let mut json = serde_json::Deserializer::from_slice(bytes);
    let error = match T::deserialize(Strict(&mut json)).and_then(|value| json.end().map(|()| value)) {
        Ok(value) => return Ok(value),
        Err(error) => error,
    };
    // Tracking the path allocates for every member, so only a bad body pays for it.
    let mut json = serde_json::Deserializer::from_slice(bytes);
    let again = serde_path_to_error::deserialize::<_, T>(Strict(&mut json)).err();
    let pointer = again.map(|error| pointer(error.path())).unwrap_or_default();
    if !error.is_data() {
        let problem = kinds::MALFORMED_JSON.because(error.to_string());
        return Err(if pointer.is_empty() { problem } else { problem.at(&pointer) });
    }
    let has_amount_name =
        ["/amount", "/up_to", "/at_least", "/at_most", "/overdraft_limit"].iter().any(|end| pointer.ends_with(end));
    let is_amount = (has_amount_name && !pointer.contains("/metadata/")) || pointer.starts_with("/amounts/");
    let text = error.to_string();
    // An unknown member is not an invalid amount, even if it has the name of one.
    let is_unknown = text.starts_with("unknown field");
    let kind = if is_amount && !is_unknown { &kinds::INVALID_AMOUNT } else { &kinds::INVALID_REQUEST };
    Err(kind.because(text.rsplit_once(" at line ").map_or(&*text, |(text, _)| text)).at(&pointer))
}

/// A body without the byte order mark that .NET and PowerShell put before it.
pub(crate) fn strip_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
}

/// The `id` of a transaction in a batch that was refused. Other members are skipped unchecked, so it may follow a bad
/// text.
pub(crate) fn name_in_batch(bytes: &[u8], index: usize) -> Option<TxnName> {
    let mut name = None;
    // The body may be broken after the name.
    let _ =
        NameFinder { index, name: &mut name }.deserialize(&mut serde_json::Deserializer::from_slice(strip_bom(bytes)));
    name
}

/// Descends through `transactions` and one of its items to `id`.
struct NameFinder<'a> {
    index: usize,
    name: &'a mut Option<TxnName>,
}

impl<'de> DeserializeSeed<'de> for NameFinder<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for NameFinder<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a batch")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        while let Some(member) = members.next_key::<String>()? {
            if member == "transactions" || member == "id" {
                return members.next_value_seed(self);
            }
            members.next_value::<IgnoredAny>()?;
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        for _ in 0..self.index {
            items.next_element::<IgnoredAny>()?;
        }
        items.next_element_seed(self).map(drop)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        *self.name = text.parse().ok();
        Ok(())
    }
}

/// Parses the parameters of a path and a query.
pub(crate) fn parameters<T: DeserializeOwned>(pairs: Vec<(String, String)>) -> Result<T, Problem> {
    serde_path_to_error::deserialize(Strict(MapDeserializer::<_, ValueError>::new(pairs.into_iter()))).map_err(
        |error| {
            let problem = kinds::INVALID_REQUEST.because(error.inner().to_string().replace(" field", " parameter"));
            match error.path().iter().next() {
                Some(Segment::Map { key }) => problem.in_parameter(key),
                _ => problem,
            }
        },
    )
}

/// A path as a JSON pointer (RFC 6901).
fn pointer(path: &Path) -> String {
    let step = |segment: &Segment| match segment {
        Segment::Seq { index } => format!("/{index}"),
        Segment::Map { key } => format!("/{}", key.replace('~', "~0").replace('/', "~1")),
        Segment::Enum { .. } | Segment::Unknown => String::new(),
    };
    path.iter().map(step).collect()
}

/// Parses an array of at most `LIMIT` items. It stops there, since an item takes far more memory than its text.
pub(crate) fn at_most<'de, D, T, const LIMIT: usize>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    struct Items<T>(usize, PhantomData<T>);

    impl<'de, T: Deserialize<'de>> Visitor<'de> for Items<T> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an array")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Vec<T>, A::Error> {
            let mut all = Vec::new();
            while let Some(item) = items.next_element()? {
                if all.len() == self.0 {
                    return Err(Error::custom(format_args!("expected at most {} items", self.0)));
                }
                all.push(item);
            }
            Ok(all)
        }
    }

    deserializer.deserialize_seq(Items(LIMIT, PhantomData))
}

/// Wraps a deserializer, and everything that passes between it and a visitor.
struct Strict<T>(T);

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Strict<D> {
    type Error = D::Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.0.deserialize_any(Strict(visitor))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        visitor.visit_some(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value, D::Error> {
        self.0.deserialize_map(StructVisitor(visitor))
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value, D::Error> {
        self.0.deserialize_str(EnumVisitor(visitor))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct
        newtype_struct seq tuple tuple_struct map identifier ignored_any
    }
}

macro_rules! forward {
    ($($visit:ident($value:ty)),+) => {$(
        fn $visit<E: Error>(self, value: $value) -> Result<V::Value, E> {
            self.0.$visit(value)
        }
    )+};
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Strict<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.expecting(f)
    }

    forward!(visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64), visit_str(&str));

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<V::Value, A::Error> {
        self.0.visit_seq(Strict(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, members: A) -> Result<V::Value, A::Error> {
        self.0.visit_map(Strict(members))
    }
}

/// Visits a struct, without naming its Rust type in errors.
struct StructVisitor<V>(V);

impl<'de, V: Visitor<'de>> Visitor<'de> for StructVisitor<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, members: A) -> Result<V::Value, A::Error> {
        self.0.visit_map(Strict(members))
    }
}

/// Visits an enum, which is always a string.
struct EnumVisitor<V>(V);

impl<'de, V: Visitor<'de>> Visitor<'de> for EnumVisitor<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: Error>(self, word: &str) -> Result<V::Value, E> {
        self.0.visit_enum(word.into_deserializer())
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Strict<A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.0.next_element_seed(Strict(seed))
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Strict<A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.0.next_key_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.0.next_value_seed(Strict(seed))
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Strict<S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<S::Value, D::Error> {
        self.0.deserialize(Strict(deserializer))
    }
}
