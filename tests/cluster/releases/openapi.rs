//! A program written for the OpenAPI document of a release still works with today's.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{OPENAPI, Release};

/// Keywords of a schema that are only for readers.
const ANNOTATIONS: [&str; 5] = ["title", "description", "example", "examples", "deprecated"];

#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
enum Direction {
    Request,
    Response,
}

/// Something in the old document, and its counterpart in the new one. `null` stands for a missing one.
type Pair<'a> = [&'a Value; 2];

fn member<'a>(pair: Pair<'a>, name: &str) -> Pair<'a> {
    pair.map(|value| &value[name])
}

fn names(object: &Value) -> impl Iterator<Item = &str> {
    object.as_object().into_iter().flat_map(|members| members.keys().map(String::as_str))
}

/// The items of a list, a single value as a list, or none for `null`.
fn items(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(items) => items,
        single => std::slice::from_ref(single),
    }
}

fn is_subset(part: &Value, whole: &Value) -> bool {
    items(part).iter().all(|item| items(whole).contains(item))
}

fn resolve<'a>(document: &'a Value, value: &'a Value) -> &'a Value {
    value["$ref"].as_str().map_or(value, |target| document.pointer(&target[1..]).unwrap())
}

struct Comparison<'a> {
    documents: Pair<'a>,
    /// The pairs of named schemas that were compared. A schema may contain itself.
    seen: BTreeSet<(Direction, &'a str, &'a str)>,
    breaks: Vec<String>,
}

impl<'a> Comparison<'a> {
    fn require(&mut self, holds: bool, place: &str, otherwise: &str) {
        if !holds {
            self.breaks.push(format!("{place}: {otherwise}"));
        }
    }

    /// Follows references. Returns nothing if there is nothing to compare, and notes a missing counterpart.
    fn resolve_pair(&mut self, [old, new]: Pair<'a>, place: &str) -> Option<Pair<'a>> {
        self.require(old.is_null() || !new.is_null(), place, "is gone");
        (!old.is_null() && !new.is_null()).then(|| [resolve(self.documents[0], old), resolve(self.documents[1], new)])
    }

    fn operation(&mut self, pair: Pair<'a>, place: &str) {
        let Some(pair @ [old, new]) = self.resolve_pair(pair, place) else { return };
        self.require(old["operationId"] == new["operationId"], place, "has another operationId");
        let [was, is] = [0, 1].map(|side| pair[side].get("security").unwrap_or(&self.documents[side]["security"]));
        self.require(was == is || items(is).is_empty(), place, "needs other credentials");

        let [olds, news] = [0, 1].map(|side| {
            items(&pair[side]["parameters"])
                .iter()
                .map(|parameter| resolve(self.documents[side], parameter))
                .collect::<Vec<_>>()
        });
        for parameter in olds.iter().chain(news.iter().filter(|new| find(&olds, new).is_null())) {
            let place = format!("{place} parameter {}", parameter["name"].as_str().unwrap());
            self.input([find(&olds, parameter), find(&news, parameter)], &place);
        }
        self.input(member(pair, "requestBody"), &format!("{place} body"));

        let responses = member(pair, "responses");
        // Clients must expect any error, but tell success by its status.
        for status in names(responses[1]).filter(|status| status.starts_with('2')) {
            self.require(!responses[0][status].is_null(), &format!("{place} {status}"), "is a new success");
        }
        for status in names(responses[0]) {
            self.response(member(responses, status), &format!("{place} {status}"));
        }
    }

    /// A parameter or a body.
    fn input(&mut self, pair: Pair<'a>, place: &str) {
        let [was, is] = [0, 1].map(|side| resolve(self.documents[side], pair[side])["required"] == true);
        self.require(was || !is, place, "is required now");
        if let Some(pair) = self.resolve_pair(pair, place) {
            self.content(pair, Direction::Request, place);
        }
    }

    /// A response, or one of its headers.
    fn response(&mut self, pair: Pair<'a>, place: &str) {
        let Some(pair @ [old, new]) = self.resolve_pair(pair, place) else { return };
        self.require(old["required"] != true || new["required"] == true, place, "is optional now");
        for name in names(&old["headers"]) {
            self.response(member(member(pair, "headers"), name), &format!("{place} header {name}"));
        }
        self.content(pair, Direction::Response, place);
    }

    fn content(&mut self, pair: Pair<'a>, direction: Direction, place: &str) {
        self.schema(member(pair, "schema"), direction, place);
        for media in names(&pair[0]["content"]) {
            let schemas = member(member(member(pair, "content"), media), "schema");
            self.schema(schemas, direction, &format!("{place} {media}"));
        }
    }

    fn schema(&mut self, pair: Pair<'a>, direction: Direction, place: &str) {
        if let [Some(old), Some(new)] = member(pair, "$ref").map(Value::as_str)
            && !self.seen.insert((direction, old, new))
        {
            return;
        }
        let Some(pair @ [old, new]) = self.resolve_pair(pair, place) else { return };
        // A request may now have an array in place of a string, which is then still checked by `else`.
        if direction == Direction::Request && old["type"] == "string" && new["if"] == json!({"type": "array"}) {
            return self.schema([old, &new["else"]], direction, place);
        }
        for name in names(&old["properties"]) {
            self.schema(member(member(pair, "properties"), name), direction, &format!("{place}.{name}"));
        }
        // The receiver's schema must allow everything that the sender's does.
        let (sender, receiver) = if direction == Direction::Request { (old, new) } else { (new, old) };
        for keyword in names(receiver).filter(|name| *name != "properties" && !ANNOTATIONS.contains(name)) {
            let sent = &sender[keyword];
            let allowed = &receiver[keyword];
            let bounds = sent.as_f64().zip(allowed.as_f64());
            let holds = match keyword {
                "items" | "additionalProperties" | "propertyNames" if sent.is_object() && allowed.is_object() => {
                    self.schema(member(pair, keyword), direction, &format!("{place}[]"));
                    true
                }
                "required" => is_subset(allowed, sent),
                "type" => !sent.is_null() && is_subset(sent, allowed),
                // Clients decide by the outcome whether they have paid. Other enumerations may grow.
                "enum" if place.ends_with(".outcome") => is_subset(sent, allowed) && is_subset(allowed, sent),
                "enum" => !sent.is_null() && is_subset(&old["enum"], &new["enum"]),
                "maximum" | "maxLength" | "maxItems" => bounds.is_some_and(|(sent, allowed)| sent <= allowed),
                "minimum" | "minLength" | "minItems" => bounds.is_some_and(|(sent, allowed)| sent >= allowed),
                // Such as formats: any change counts, because its effect cannot be judged here.
                _ => sent == allowed,
            };
            self.require(holds, place, &format!("`{keyword}` was {}, and is {}", old[keyword], new[keyword]));
        }
    }
}

/// The parameter with the same name and location, or `null`.
fn find<'a>(parameters: &[&'a Value], like: &Value) -> &'a Value {
    let same =
        parameters.iter().copied().find(|parameter| parameter["name"] == like["name"] && parameter["in"] == like["in"]);
    same.unwrap_or(&NULL)
}

static NULL: Value = Value::Null;

/// Everything in `new` that could break a client of `old`.
fn breaks(old: &Value, new: &Value) -> Vec<String> {
    let mut comparison = Comparison { documents: [old, new], seen: BTreeSet::new(), breaks: Vec::new() };
    let paths = member([old, new], "paths");
    for path in names(paths[0]) {
        for method in names(&paths[0][path]) {
            comparison.operation(member(member(paths, path), method), &format!("{method} {path}"));
        }
    }
    let schemes = member(member([old, new], "components"), "securitySchemes");
    for name in names(schemes[0]) {
        let scheme = member(schemes, name);
        let is_same = ["type", "scheme"].into_iter().all(|field| scheme[0][field] == scheme[1][field]);
        comparison.require(is_same, name, "is another security scheme");
    }
    comparison.breaks
}

#[test]
fn the_api_of_every_release_is_still_served() {
    Release::each(|release| {
        let [old, new] = release.then_and_now(OPENAPI);
        let breaks = breaks(&old, &new);
        assert!(breaks.is_empty(), "incompatible changes in {OPENAPI}:\n{}", breaks.join("\n"));
    });
}

/// The breaks of a small document if the member at `pointer` is set. `null` removes it.
fn breaks_after(pointer: &str, value: Value) -> Vec<String> {
    let content =
        |name: &str| json!({"application/json": {"schema": {"$ref": format!("#/components/schemas/{name}")}}});
    let old = json!({
        "security": [{"token": []}],
        "paths": {"/pay": {"post": {
            "operationId": "pay",
            "parameters": [{"$ref": "#/components/parameters/Limit"}],
            "requestBody": {"content": content("In")},
            "responses": {"201": {"content": content("Out"), "headers": {"Location": {"required": true}}}},
        }}},
        "components": {
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
            "parameters": {"Limit": {"in": "query", "name": "limit", "schema": {"minimum": 1, "maximum": 9}}},
            "schemas": {
                "In": {"required": ["to"], "properties": {
                    "to": {"type": "string", "pattern": "^a"},
                    "rules": {"items": {"enum": ["none", "zero"]}},
                }},
                "Out": {"required": ["id"], "properties": {
                    "id": {"type": "string", "maxLength": 9},
                    "outcome": {"enum": ["committed"]},
                    "state": {"enum": ["open"]},
                    "earlier": {"$ref": "#/components/schemas/Out"},
                }},
            },
        },
    });
    let pointer = pointer.replace("PAY", "/paths/~1pay/post").replace("LIMIT", "/components/parameters/Limit");
    let pointer = pointer.replace("IN", "/components/schemas/In").replace("OUT", "/components/schemas/Out");
    let mut new = old.clone();
    let (parent, name) = pointer.rsplit_once('/').unwrap();
    let members = new.pointer_mut(parent).unwrap().as_object_mut().unwrap();
    if value.is_null() {
        members.remove(name).unwrap();
    } else {
        members.insert(name.to_owned(), value);
    }
    breaks(&old, &new)
}

/// The operation's parameters with one more.
fn with_parameter(required: bool) -> Value {
    json!([{"$ref": "#/components/parameters/Limit"}, {"in": "header", "name": "Key", "required": required}])
}

#[test]
fn each_kind_of_break_is_found() {
    for (pointer, value, expected) in [
        ("/paths/~1pay/post", json!(null), "post /pay: is gone"),
        ("PAY/operationId", json!("send"), "another operationId"),
        ("PAY/security", json!([{"key": []}]), "other credentials"),
        ("/components/securitySchemes/token/scheme", json!("basic"), "another security scheme"),
        ("PAY/parameters", json!([]), "parameter limit: is gone"),
        ("PAY/parameters", with_parameter(true), "parameter Key: is required now"),
        ("LIMIT/in", json!("header"), "parameter limit: is gone"),
        ("LIMIT/required", json!(true), "parameter limit: is required now"),
        ("LIMIT/schema/maximum", json!(8), "`maximum` was 9, and is 8"),
        ("LIMIT/schema/minimum", json!(2), "`minimum` was 1, and is 2"),
        ("PAY/requestBody", json!(null), "body: is gone"),
        ("PAY/requestBody/required", json!(true), "body: is required now"),
        ("PAY/requestBody/content", json!({}), "body application/json: is gone"),
        ("IN/properties/rules", json!(null), ".rules: is gone"),
        ("IN/required", json!(["to", "rules"]), "`required`"),
        ("IN/additionalProperties", json!(false), "`additionalProperties`"),
        ("IN/properties/to/type", json!("integer"), ".to: `type`"),
        ("IN/properties/to/pattern", json!("^b"), ".to: `pattern`"),
        ("IN/properties/to", json!({"if": {"type": "array"}, "else": {"pattern": "^b"}}), ".to: `pattern`"),
        ("IN/properties/to/maxLength", json!(5), ".to: `maxLength`"),
        ("IN/properties/to/enum", json!(["a"]), ".to: `enum`"),
        ("IN/properties/rules/items/enum", json!(["none"]), ".rules[]: `enum`"),
        ("PAY/responses/201", json!(null), "201: is gone"),
        ("PAY/responses/202", json!({}), "202: is a new success"),
        ("PAY/responses/201/headers/Location", json!(null), "header Location: is gone"),
        ("PAY/responses/201/headers/Location/required", json!(false), "header Location: is optional now"),
        ("OUT/properties/state", json!(null), ".state: is gone"),
        ("OUT/required", json!(null), "`required`"),
        ("OUT/properties/id/type", json!(["string", "null"]), ".id: `type`"),
        ("OUT/properties/id/maxLength", json!(10), ".id: `maxLength`"),
        ("OUT/properties/state/enum", json!(["held"]), ".state: `enum`"),
        ("OUT/properties/outcome/enum", json!(["committed", "queued"]), ".outcome: `enum`"),
    ] {
        let breaks = breaks_after(pointer, value);
        assert!(breaks.len() == 1 && breaks[0].contains(expected), "{pointer}: expected {expected}, got {breaks:?}");
    }
}

#[test]
fn additions_are_no_breaks() {
    for (pointer, value) in [
        ("/paths/~1pay/get", json!({"operationId": "list"})),
        ("PAY/security", json!([])),
        ("PAY/parameters", with_parameter(false)),
        ("LIMIT/schema/maximum", json!(10)),
        ("IN/description", json!("Other words.")),
        ("IN/required", json!(null)),
        ("IN/properties/note", json!({"type": "string"})),
        ("IN/properties/to/pattern", json!(null)),
        ("IN/properties/to", json!({"if": {"type": "array"}, "else": {"type": "string", "pattern": "^a"}})),
        ("IN/properties/rules/items/enum", json!(["none", "zero", "limit"])),
        ("PAY/responses/409", json!({})),
        ("OUT/required", json!(["id", "state"])),
        ("OUT/properties/note", json!({"type": "string"})),
        ("OUT/properties/state/enum", json!(["open", "frozen"])),
    ] {
        assert_eq!(breaks_after(pointer, value), [""; 0], "{pointer}");
    }
}
