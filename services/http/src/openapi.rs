//! Generates `openapi.json` from the handlers and their types. Nodes serve the file, so they need none of this code.

use drachma_client::books::LEGS_LIMIT;
use serde_json::{Map, Value, json};
use utoipa::OpenApi;

use crate::api::{KEY, accounts, changes, events, keys, ledgers, reports, search, service, transactions};
use crate::json::text;
use crate::problem;

#[derive(OpenApi)]
#[openapi(
    paths(
        transactions::pay, transactions::capture, transactions::release, transactions::reverse, transactions::batch,
        transactions::cancel, transactions::get_transaction, search::search_transactions,
        ledgers::define_ledger, ledgers::get_ledger, ledgers::list_ledgers, ledgers::get_trial_balance,
        reports::set_chart, reports::get_chart, reports::get_report, reports::close_period, reports::get_closing,
        accounts::create_account, accounts::update_account, accounts::get_account, accounts::list_accounts,
        accounts::list_holds, accounts::list_entries, accounts::list_updates, accounts::read,
        ledgers::list_ledger_updates,
        keys::get_key, keys::put_key, keys::delete_key, keys::transact_keys, keys::list::list_keys,
        changes::list_changes, events::list_events,
        service::get_cluster, service::whoami, service::create_session, service::health, service::get_openapi,
    ),
    components(schemas(
        reports::ReportBy, accounts::AccountOrder, text::Depth, text::Flag,
        problem::Members, text::Cursor, text::Limit, text::CodeFilter, text::Seconds, accounts::Dates, accounts::Order,
        accounts::Format, accounts::Include, text::ChangeLimit, search::OutcomeFilter,
        text::EventLimit, text::EventTypes,
    )),
    tags(
        (name = "payments", description = "Requests that move or reserve money, exactly once under their name."),
        (name = "transactions", description = "Batches, and the records of transactions."),
        (name = "ledgers", description = "Currencies and other units."),
        (name = "accounts", description = "Accounts, balances, statements and snapshots."),
        (name = "keys", description = "The key-value store, with revisions, expiry, transactions and watches."),
        (name = "reports", description = "Charts of accounts, balance sheets, income statements and closed periods."),
        (name = "changes", description = "The stream of all changes in one order, and its events."),
        (name = "service", description = "The caller, the server and the cluster."),
    ),
)]
struct Api;

const DESCRIPTION: &str = "A sharded, replicated ledger and key-value store. Every movement of money is a transaction with a name, its \
    `Idempotency-Key`, which never expires and never pays twice.\n\n**Only 201, 402 and the 200 of a cancel end a payment.** \
    After a 429, a 5xx or no response, repeat the request with the same name, or cancel it.\n\nRequests must not have unknown \
    members, duplicate members or nulls. Responses may get further members and codes.";

fn document() -> Value {
    let mut document = serde_json::to_value(Api::openapi()).unwrap();
    let license = json!({"name": "MIT OR Apache-2.0", "identifier": "MIT OR Apache-2.0"});
    document["openapi"] = json!("3.1.0");
    document["info"] = json!({"title": "Drachma", "version": "1", "description": DESCRIPTION, "license": license});
    document["security"] = json!([{"token": []}]);
    let token = json!({"type": "http", "scheme": "bearer", "description": "From `drachma access token create`."});
    document["components"]["securitySchemes"] = json!({"token": token});
    document["components"]["parameters"] = shared_parameters();
    document["components"]["headers"] = shared_headers();
    for (path, operations) in object(&mut document["paths"]) {
        for (method, operation) in object(operations) {
            complete(path, operation);
            if operation["tags"][0] == "keys" {
                complete_for_keys(path, method, operation);
            }
        }
    }
    document["components"]["responses"] =
        PROBLEMS.iter().map(|&(status, name, description)| (name, problem_response(status, description))).collect();

    // An event's data also has those members of a transaction that never change.
    let schemas = object(&mut document["components"]["schemas"]);
    let is_fixed = |member: &Value| !member.to_string().contains("*Current");
    let mut members = object(&mut schemas["Transaction"]["properties"]).clone();
    members.retain(|_, member| is_fixed(member));
    members.append(object(&mut schemas["EventData"]["properties"]));
    schemas["EventData"]["properties"] = members.into();

    // Generators make a class of every named schema, so strings and numbers are written in place.
    let is_scalar = |schema: &Value| schema["type"] != "object" && schema.get("enum").is_none();
    let scalars: Map<_, _> = schemas.clone().into_iter().filter(|(_, schema)| is_scalar(schema)).collect();
    schemas.retain(|_, schema| !is_scalar(schema));
    simplify(&mut document, &scalars, false);

    // One account, or several. OpenAPI Generator turns `oneOf` into Java that does not compile, and drops the array
    // from a list of types. It ignores `if`, and so accepts any value.
    let from = &mut document["components"]["schemas"]["NewTransfer"]["properties"]["from"];
    let account = json!({"type": "string", "pattern": from["pattern"], "maxLength": from["maxLength"]});
    let several = json!({"type": "array", "items": account, "minItems": 1, "maxItems": LEGS_LIMIT});
    *from = json!({
        "description": from["description"], "example": from["example"],
        "if": {"type": "array"}, "then": several, "else": account,
    });
    document
}

fn object(value: &mut Value) -> &mut Map<String, Value> {
    value.as_object_mut().unwrap()
}

fn shared_parameters() -> Value {
    let schema = json!(<text::TransactionId as utoipa::PartialSchema>::schema());
    let name = schema["pattern"].as_str().expect("names have a pattern").trim_matches(['^', '$']);
    json!({
        "IdempotencyKey": {
            "name": "Idempotency-Key", "in": "header", "required": true,
            "description": "The transaction's name, of at most 255 characters. Store it before you send the request, and send it with \
                every retry. Take it from your own data, or use a UUID, a ULID, or random bytes in hex or base64.",
            "schema": {"type": "string", "pattern": format!("^({name}|\"{name}\")$")}, "example": "order-4711",
        },
        "KeyIdempotencyKey": {
            "name": "Idempotency-Key", "in": "header", "required": false,
            "description": "Makes a retry safe: it gets the first outcome, and writes nothing. It is unique for the user and the \
                request's first key. Use a new one, such as a UUID, for each write.",
            "schema": {"type": "string", "pattern": format!("^({name}|\"{name}\")$")},
        },
        "Key": {
            "name": "key", "in": "path", "required": true, "schema": {"type": "string", "minLength": 1}, "example": "greeting",
            "description": "1 to 1,024 bytes, percent-encoded. It may contain `/`.",
        },
        "IfMatch": {
            "name": "If-Match", "in": "header", "required": false, "schema": {"type": "string"},
            "description": "The key's revision in quotes, as in `ETag`; or `*` for any. Only a read takes a list.",
        },
        "IfNoneMatch": {
            "name": "If-None-Match", "in": "header", "required": false, "schema": {"type": "string"},
            "description": "For a put: `*`, if the key must not exist. A read also takes revisions in quotes.",
        },
        "Prefer": {
            "name": "Prefer", "in": "header", "required": false, "schema": {"type": "string"}, "example": "wait=5",
            "description": "`wait=SECONDS` bounds the wait for the cluster, not the transaction: 5 by default, at most 30, or 900 for a report or a closing. `fail-fast` asks for a 503 at once if the request needs a group that is down.",
        },
        "Cluster": {
            "name": "Drachma-Cluster", "in": "header", "required": false, "schema": {"type": "string"},
            "description": "The header of an earlier response. Another cluster answers 421, so a retry cannot pay in both.",
        },
    })
}

fn shared_headers() -> Value {
    let header =
        |description, required| json!({"description": description, "required": required, "schema": {"type": "string"}});
    json!({
        "Drachma-Cluster": header("The cluster's id.", true),
        "Drachma-Expires": header("When the key expires, if it does, by RFC 3339.", false),
        "ETag": header("The key's revision, in quotes.", false),
        "Idempotent-Replayed": header("`true` if the outcome existed before. Even your first response may be a replay.", false),
        "Location": header("The path of the transaction.", true),
        "Retry-After": header("The seconds to wait before a retry.", true),
    })
}

/// The errors that many operations share.
const PROBLEMS: [(u16, &str, &str); 13] = [
    (400, "Invalid", "Refused: the request is malformed."),
    (401, "Unauthenticated", "Refused: the token is missing, unknown or revoked."),
    (402, "Rejected", "Rejected: no money moved, and that is recorded under the name."),
    (403, "Denied", "Refused: the user lacks a right."),
    (404, "NotFound", "Refused: a ledger, account or transaction was not found."),
    (408, "Timeout", "Refused: the body did not arrive in time."),
    (410, "CursorExpired", "A move has voided the cursor: begin the list again."),
    (413, "TooLarge", "Refused: the body is too large."),
    (415, "UnsupportedMediaType", "Refused: the body is not declared as JSON."),
    (421, "Misdirected", "Refused: the request is meant for another host or cluster."),
    (422, "Conflict", "The name belongs to another request, which may have moved money."),
    (429, "Overloaded", "Unknown: repeat the request after `Retry-After`."),
    (503, "Unavailable", "Unknown: repeat the request, with the same name."),
];

fn headers(names: &[&str]) -> Value {
    let names = ["Drachma-Cluster"].iter().chain(names);
    names.map(|name| (*name, json!({"$ref": format!("#/components/headers/{name}")}))).collect()
}

fn problem_response(status: u16, description: &str) -> Value {
    let headers = headers(match status {
        402 | 412 => &["Idempotent-Replayed"],
        429 | 503 => &["Retry-After"],
        _ => &[],
    });
    let content = json!({"application/problem+json": {"schema": {"$ref": "#/components/schemas/Problem"}}});
    json!({"description": description, "headers": headers, "content": content})
}

/// Adds what the guard and the extractor do for every handler.
fn complete(path: &str, operation: &mut Value) {
    let is_payment = operation["tags"][0] == "payments";
    let has_token = operation.get("security").is_none();
    let has_body = operation.get("requestBody").is_some() || path.ends_with("/cancel");
    let camel =
        |(index, word): (usize, &str)| if index == 0 { word.to_owned() } else { word[..1].to_uppercase() + &word[1..] };
    operation["operationId"] =
        operation["operationId"].as_str().unwrap().split('_').enumerate().map(camel).collect::<String>().into();

    let mut parameters = operation["parameters"].as_array().cloned().unwrap_or_default();
    for parameter in &mut parameters {
        let is_in_path = path.contains(&format!("{{{}}}", parameter["name"].as_str().unwrap()));
        parameter["in"] = json!(if is_in_path { "path" } else { "query" });
        parameter["required"] = json!(is_in_path);
    }
    let is_list = parameters.iter().any(|parameter| parameter["name"] == "cursor");
    let shared = [("IdempotencyKey", is_payment), ("Prefer", has_token), ("Cluster", true)]
        .into_iter()
        .filter(|(_, applies)| *applies);
    parameters.extend(shared.map(|(name, _)| json!({"$ref": format!("#/components/parameters/{name}")})));
    operation["parameters"] = parameters.into();

    let responses = object(&mut operation["responses"]);
    for (status, response) in responses.iter_mut() {
        if status.starts_with(['4', '5']) {
            *response = problem_response(status.parse().unwrap(), response["description"].as_str().unwrap());
            continue;
        }
        let mut all = headers(if is_payment { &["Location", "Idempotent-Replayed"] } else { &[] });
        object(&mut all).extend(response["headers"].as_object().cloned().unwrap_or_default());
        response["headers"] = all;
    }
    for (status, name, _) in PROBLEMS {
        let applies = match status {
            402 | 422 => is_payment,
            410 => is_list,
            408 | 413 | 415 => has_body,
            400 | 404 => has_token || has_body,
            421 => true,
            _ => has_token,
        };
        if applies {
            responses.entry(status.to_string()).or_insert(json!({"$ref": format!("#/components/responses/{name}")}));
        }
    }
}

/// Adds what `utoipa` cannot derive from the handlers of keys: bodies of bytes, and headers.
fn complete_for_keys(path: &str, method: &str, operation: &mut Value) {
    let is_single = path.ends_with("{key}");
    let writes = method != "get";
    let shared = [
        ("Key", is_single),
        ("IfMatch", is_single),
        ("IfNoneMatch", is_single && method != "delete"),
        ("KeyIdempotencyKey", writes),
    ];
    for (name, _) in shared.into_iter().filter(|(_, applies)| *applies) {
        operation["parameters"]
            .as_array_mut()
            .unwrap()
            .push(json!({"$ref": format!("#/components/parameters/{name}")}));
    }
    let bytes = json!({"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}});
    if method == "put" {
        operation["requestBody"] = json!({"description": "The value, of at most 256 KiB.", "content": bytes});
    }

    let responses = &mut operation["responses"];
    if writes {
        responses["200"]["headers"] = headers(&["Idempotent-Replayed"]);
        responses["422"] = problem_response(422, "The `Idempotency-Key` belongs to another write.");
    }
    if method == "put" {
        responses["200"]["headers"] = headers(&["ETag", "Idempotent-Replayed"]);
        responses["408"] = json!({"$ref": "#/components/responses/Timeout"});
        responses["413"] = json!({"$ref": "#/components/responses/TooLarge"});
    }
    if is_single && !writes {
        responses["200"]["content"] = bytes;
        for status in ["200", "304"] {
            responses[status]["headers"] = headers(&["ETag", "Drachma-Expires"]);
        }
    }
}

/// Inlines scalars, and removes the `null` that `utoipa` allows for every `Option`: only a required member can be null.
fn simplify(value: &mut Value, scalars: &Map<String, Value>, may_be_null: bool) {
    let members = match value {
        Value::Array(items) => {
            for item in items {
                simplify(item, scalars, false);
            }
            return;
        }
        Value::Object(members) => members,
        _ => return,
    };
    if let Some(Value::Array(cases)) = members.remove("oneOf") {
        let [case] = &cases.iter().filter(|case| case["type"] != "null").collect::<Vec<_>>()[..] else {
            panic!("generators cannot handle {cases:?}")
        };
        members.extend(case.as_object().unwrap().clone());
    }
    let name = members.get("$ref").and_then(|target| target.as_str()?.strip_prefix("#/components/schemas/"));
    if let Some(scalar) = name.and_then(|name| scalars.get(name)) {
        members.remove("$ref");
        for (name, value) in scalar.as_object().unwrap() {
            members.entry(name).or_insert_with(|| value.clone());
        }
    }
    if !may_be_null && let Some(Value::Array(types)) = members.get("type") {
        members.insert("type".to_owned(), types.iter().find(|kind| *kind != "null").unwrap().clone());
    }
    let required = members.get("required").and_then(Value::as_array).cloned().unwrap_or_default();
    for (name, member) in members {
        match member {
            Value::Object(properties) if name == "properties" => {
                for (name, property) in properties.iter_mut() {
                    simplify(property, scalars, required.contains(&json!(name)));
                }
            }
            _ => simplify(member, scalars, false),
        }
    }
}

#[test]
fn the_openapi_document_is_current() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/openapi.json");
    let text = serde_json::to_string_pretty(&document()).unwrap() + "\n";
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(path, &text).unwrap();
    }
    let is_current = std::fs::read_to_string(path).unwrap() == text;
    assert!(is_current, "run `UPDATE_GOLDEN=1 cargo test --workspace --lib openapi`, and review the diff");
}

#[test]
fn the_openapi_document_has_every_route_and_every_schema_that_it_names() {
    let document = document();
    let text = document.to_string();
    assert!(!["oneOf", "allOf", "anyOf"].iter().any(|word| text.contains(word)));
    for rest in text.split("\"$ref\":\"#").skip(1) {
        let target = rest.split('"').next().unwrap();
        assert!(document.pointer(target).is_some(), "there is no {target}");
    }
    let routes = include_str!("api/mod.rs").split('"').filter(|text| text.starts_with("/v1/"));
    let mut routes: Vec<&str> = routes.map(|route| if route == KEY { "/v1/keys/{key}" } else { route }).collect();
    routes.sort_unstable();
    assert_eq!(document["paths"].as_object().unwrap().keys().collect::<Vec<_>>(), routes);
}
