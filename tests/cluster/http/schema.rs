//! Validates responses against the OpenAPI document. A keyword that it does not know is an error, so that none goes
//! unchecked.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use regex_syntax::hir::{Class, Hir, HirKind, Look};
use serde_json::Value;

use super::api::Reply;

static DOCUMENT: LazyLock<Value> =
    LazyLock::new(|| serde_json::from_str(include_str!("../../../services/http/openapi.json")).unwrap());

fn resolve(value: &Value) -> &Value {
    value["$ref"].as_str().map_or(value, |target| DOCUMENT.pointer(&target[1..]).unwrap())
}

/// Where a match of a pattern can end, if it begins at one of `starts`.
fn ends(pattern: &Hir, text: &str, mut starts: BTreeSet<usize>) -> BTreeSet<usize> {
    let step =
        |next: &dyn Fn(&str) -> Option<usize>| starts.iter().filter_map(|at| Some(at + next(&text[*at..])?)).collect();
    match pattern.kind() {
        HirKind::Empty => starts,
        HirKind::Look(Look::Start) => starts.into_iter().filter(|at| *at == 0).collect(),
        HirKind::Look(Look::End) => starts.into_iter().filter(|at| *at == text.len()).collect(),
        HirKind::Literal(literal) => step(&|rest| rest.as_bytes().starts_with(&literal.0).then_some(literal.0.len())),
        HirKind::Class(Class::Unicode(class)) => step(&|rest| {
            let is_in = |letter: &char| class.iter().any(|range| (range.start()..=range.end()).contains(letter));
            rest.chars().next().filter(is_in).map(char::len_utf8)
        }),
        HirKind::Capture(capture) => ends(&capture.sub, text, starts),
        HirKind::Concat(all) => all.iter().fold(starts, |starts, part| ends(part, text, starts)),
        HirKind::Alternation(all) => all.iter().flat_map(|branch| ends(branch, text, starts.clone())).collect(),
        HirKind::Repetition(repetition) => {
            let mut all = BTreeSet::new();
            for count in 0..=repetition.max.unwrap_or(text.len() as u32) {
                if count >= repetition.min {
                    all.extend(starts.iter());
                }
                starts = ends(&repetition.sub, text, starts);
            }
            all
        }
        other => panic!("a pattern has {other:?}"),
    }
}

/// Whether a text is a date and time of RFC 3339, in UTC.
pub(crate) fn is_date(text: &str) -> bool {
    matches("^[0-9]{4}-[01][0-9]-[0-3][0-9]T[0-2][0-9]:[0-5][0-9]:[0-6][0-9](\\.[0-9]+)?Z$", text)
}

fn matches(pattern: &str, text: &str) -> bool {
    !ends(&regex_syntax::parse(pattern).unwrap(), text, BTreeSet::from([0])).is_empty()
}

fn has_type(value: &Value, name: &Value) -> bool {
    match name.as_str() {
        None => name.as_array().unwrap().iter().any(|name| has_type(value, name)),
        Some("null") => value.is_null(),
        Some("boolean") => value.is_boolean(),
        Some("integer") => value.is_i64() || value.is_u64(),
        Some("number") => value.is_number(),
        Some("string") => value.is_string(),
        Some("array") => value.is_array(),
        Some(_) => value.is_object(),
    }
}

/// Adds the places at which a value breaks its schema.
fn validate(schema: &Value, value: &Value, place: &str, breaks: &mut Vec<String>) {
    let schema = resolve(schema);
    let members = || value.as_object().into_iter().flatten();
    let text = value.as_str();
    let items = value.as_array();
    let size =
        text.map(|text| text.chars().count()).or(items.map(Vec::len)).map(|count| count as f64).or(value.as_f64());
    for (keyword, rule) in schema.as_object().unwrap() {
        let holds = match (keyword.as_str(), rule.as_str()) {
            ("description" | "example" | "deprecated" | "properties" | "additionalProperties" | "items", _) => true,
            ("type", _) => has_type(value, rule),
            ("enum", _) => rule.as_array().unwrap().contains(value),
            ("pattern", Some(pattern)) => text.is_none_or(|text| matches(pattern, text)),
            ("format", Some("date-time")) => text.is_none_or(is_date),
            ("format", Some("int32")) => value.as_u64().is_none_or(|number| i32::try_from(number).is_ok()),
            ("format", Some("int64")) => !value.is_number() || value.is_i64(),
            ("minimum" | "minLength" | "minItems", _) => size.is_none() || size >= rule.as_f64(),
            ("maximum" | "maxLength" | "maxItems", _) => size <= rule.as_f64(),
            ("required", _) => rule.as_array().unwrap().iter().all(|name| value.get(name.as_str().unwrap()).is_some()),
            ("propertyNames", _) => {
                for (name, _) in members() {
                    validate(rule, &name.as_str().into(), place, breaks);
                }
                true
            }
            _ => panic!("{place}: the schema has `{keyword}`: {rule}"),
        };
        if !holds {
            breaks.push(format!("{place}: {value} breaks `{keyword}`: {rule}"));
        }
    }
    for (index, item) in items.into_iter().flatten().enumerate() {
        validate(&schema["items"], item, &format!("{place}/{index}"), breaks);
    }
    // Clients must ignore unknown members, but this build knows all of its own.
    for (name, member) in members() {
        match schema["properties"].get(name).or(schema.get("additionalProperties")).filter(|schema| schema.is_object())
        {
            Some(schema) => validate(schema, member, &format!("{place}/{name}"), breaks),
            None => breaks.push(format!("{place}: `{name}` is not documented")),
        }
    }
}

/// Asserts that the response to a `GET` is documented, and obeys its schema.
#[track_caller]
pub(crate) fn assert_obeys(target: &str, reply: &Reply) {
    let path: Vec<_> = target.split('?').next().unwrap().split('/').collect();
    let fits = |route: &str| {
        route.split('/').count() == path.len()
            && route.split('/').zip(&path).all(|(a, b)| a == *b || a.starts_with('{'))
    };
    let (_, route) = DOCUMENT["paths"].as_object().unwrap().iter().find(|(route, _)| fits(route)).unwrap();
    let schema =
        &resolve(&route["get"]["responses"][reply.status.to_string()])["content"][reply.header("content-type")];
    let mut breaks = Vec::new();
    validate(schema.get("schema").unwrap_or_else(|| panic!("{target}: {reply:?}")), &reply.json, "", &mut breaks);
    assert!(breaks.is_empty(), "{target}: {breaks:#?}");
}

#[test]
fn a_wrong_date_amount_or_name_breaks_the_schema() {
    let breaks = |name: &str, member: Value| {
        let mut hold =
            serde_json::json!({"from": "a", "to": "~2", "amount": "-1.5", "code": 1, "at": "9999-12-31T23:59:59Z"});
        let mut breaks = Vec::new();
        hold[name] = member;
        validate(&DOCUMENT["components"]["schemas"]["Hold"], &hold, "", &mut breaks);
        breaks.len()
    };
    assert_eq!(breaks("code", 65_535.into()), 0);
    for (name, text) in [("at", "261000000000000000"), ("amount", "1."), ("to", "~"), ("code", "1"), ("more", "")] {
        assert_eq!(breaks(name, text.into()), 1, "{name}");
    }
    assert_eq!(breaks("from", "a".repeat(256).into()), 1);
}
