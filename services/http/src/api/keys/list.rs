//! Lists of keys, and watches for their changes.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use drachma_client::books::Paging;
use drachma_client::{Change, ChangeCursor, Key, Permission, ScanRows, StreamOrigin};
use drachma_protocol::model::{KEY_LIMIT, KeyList, REPLIES_LIMIT};
use serde::Deserialize;

use super::failure;
use crate::api::stream::{self, PageCollector, StreamQuery};
use crate::call::{Call, CallWith, HandlerResult};
use crate::json::keys::{KeyPage, KeyValue, RESERVED, parse_bytes};
use crate::json::text::{Flag, Limit};
use crate::problem::{Problem, kinds};

/// An estimate of a change's memory, which sizes the stream's windows.
const BYTES_PER_CHANGE: usize = 512;

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
pub(crate) struct ListKeysParams {
    /// Only the keys that begin with this text; all by default.
    prefix: Option<String>,
    limit: Option<Limit>,
    /// `next` of the previous page. It contains the prefix, which need not be repeated, and never expires.
    cursor: Option<String>,
    /// Whether the first page has the cursor `watch`. That needs every group.
    watchable: Option<Flag>,
    /// Returns changes instead of keys: those after the `watch` of a list or of the previous response, or after `now`.
    /// It does not contain the prefix.
    watch: Option<String>,
    /// Whether `prefix`, and the keys and values of the response, are in hexadecimal digits.
    hex: Option<Flag>,
}

/// List or watch keys
///
/// Lists the keys that the user may read, sorted by their bytes. If the prefix has a `/`, each page is a snapshot.
///
/// With `watch`, the request is a long poll: it returns the next changes of these keys, or none after the time in
/// `Prefer`. It may repeat changes that the list has shown, so ignore those whose revision is not newer than yours.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/keys", tag = "keys", params(ListKeysParams),
    responses(
        (status = 200, description = "The keys, or their changes.", body = KeyPage),
        (status = 409, description = "The next transaction of a watch is unreadable."),
        (status = 410, description = "The changes after `watch` are not available: list the keys again."),
    ),
))]
pub(crate) async fn list_keys(CallWith(mut call, params): CallWith<ListKeysParams>) -> HandlerResult {
    let ListKeysParams { prefix, limit, cursor, watchable, watch, hex } = params;
    let wants_hex = hex.is_some_and(|hex| hex.0);
    let limit = limit.map_or(Paging::default().limit, |limit| limit.0);
    let prefix = prefix.map(|text| parse_bytes(text, Some(wants_hex))).transpose();
    let prefix = prefix.map_err(|cause| Problem::invalid("prefix", cause))?;
    let page = match (cursor, watch) {
        (None, None) => {
            let start = if watchable.is_some_and(|flag| flag.0) { ListStart::FirstWithWatch } else { ListStart::First };
            list(&mut call, Selection::new(prefix.unwrap_or_default(), limit, wants_hex)?, start).await
        }
        (Some(cursor), None) => {
            let malformed = || Problem::invalid("cursor", "this is not the `next` of a list of keys");
            let cursor = ListCursor::parse(&cursor).ok_or_else(malformed)?;
            if prefix.is_some_and(|prefix| prefix != cursor.prefix) {
                return Err(Problem::invalid("cursor", "the cursor belongs to a list with another prefix"));
            }
            list(&mut call, Selection::new(cursor.prefix, limit, wants_hex)?, ListStart::From(cursor.next)).await
        }
        (None, Some(from)) => {
            self::watch(&mut call, Selection::new(prefix.unwrap_or_default(), limit, wants_hex)?, from).await
        }
        (Some(_), Some(_)) => Err(Problem::invalid("watch", "a request has either `cursor` or `watch`")),
    };
    call.ok(&page.map_err(Problem::about_keys)?)
}

/// The keys of a list or a watch, and how to render them.
struct Selection {
    prefix: Vec<u8>,
    range: KeyList,
    wants_hex: bool,
}

impl Selection {
    fn new(prefix: Vec<u8>, limit: u32, wants_hex: bool) -> Result<Selection, Problem> {
        if prefix.starts_with(Key::RESERVED) {
            return Err(Problem::invalid("prefix", RESERVED));
        }
        let too_long = || Problem::invalid("prefix", format!("a prefix can have at most {KEY_LIMIT} bytes"));
        Ok(Selection { range: KeyList::with_prefix(&prefix, limit).ok_or_else(too_long)?, prefix, wants_hex })
    }
}

/// Where a list continues. Its text is base64 of the prefix's length and the key.
struct ListCursor {
    prefix: Vec<u8>,
    next: Key,
}

impl ListCursor {
    fn parse(text: &str) -> Option<ListCursor> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).ok()?;
        let (length, key) = bytes.split_first_chunk()?;
        let prefix = key.get(..usize::from(u16::from_be_bytes(*length)))?.to_vec();
        Some(ListCursor { prefix, next: Key::new(key.to_vec())? })
    }

    fn text(&self) -> String {
        let length = self.prefix.len() as u16;
        BASE64_URL_SAFE_NO_PAD.encode([&length.to_be_bytes(), self.next.as_bytes()].concat())
    }
}

/// Which page of a list a request asks for.
enum ListStart {
    First,
    FirstWithWatch,
    From(Key),
}

async fn list(call: &mut Call, selection: Selection, start: ListStart) -> Result<KeyPage, Problem> {
    let Selection { prefix, mut range, wants_hex } = selection;
    let client = call.books().await?.client().clone();
    // The cursor is taken first, so every change is in a page, or after the cursor, or both.
    let watch = match start {
        ListStart::First => None,
        ListStart::FirstWithWatch => Some(stream::now(&client, true, call.time_left()).await?),
        ListStart::From(key) => {
            range.from = Some(key);
            None
        }
    };
    // Each group's page has up to half of the limit, and the merged one is also rendered.
    let groups = if range.within_part().is_some() { 1 } else { client.map().groups.len() };
    call.reserve((groups + 2) * REPLIES_LIMIT / 2)?;
    let ScanRows { rows, next } = client.list_keys(&range, Some(call.time_left())).await.map_err(failure)?;
    Ok(KeyPage {
        data: rows.iter().map(|(key, entry)| KeyValue::new(key, Some(entry), wants_hex)).collect(),
        next: next.map(|next| ListCursor { prefix, next }.text()),
        watch: watch.map(|cursor| cursor.to_string()),
    })
}

async fn watch(call: &mut Call, selection: Selection, from: String) -> Result<KeyPage, Problem> {
    let Selection { prefix, range, wants_hex } = selection;
    if from != "now" {
        let malformed = |_| Problem::invalid("watch", "expected `now`, or the `watch` of an earlier response");
        // The stream of a restored cluster continues from an old cursor, but the watcher may have listed keys that were
        // lost.
        if from.parse::<ChangeCursor>().map_err(malformed)?.cluster != call.books().await?.client().cluster() {
            let cause = "the cursor is from before a restore, or from another cluster";
            return Err(kinds::WATCH_EXPIRED.because(cause).in_parameter("watch"));
        }
    }
    // The stream would merely leave these keys out, and the watcher would wait forever.
    if let Some(key) = range.within_part()
        && !call.grant().await?.has_for_key(Permission::Read, key)
    {
        return Err(kinds::KEY_DENIED.problem());
    }
    let limit = range.max_rows();
    let query = StreamQuery {
        from: Some(from),
        limit,
        bytes: limit * BYTES_PER_CHANGE,
        is_poll: call.preferred_wait() != Some(0),
        of_ledger: false,
        keys: Some(Bytes::from(prefix)),
        ..StreamQuery::default()
    };
    let token_client = call.token_client();
    let origin = token_client.origin(call.deadline).await?;
    let mut changes = KeyChanges { origin, wants_hex, data: Vec::new() };
    let end = stream::read(call, &query, &mut changes).await.map_err(in_watch)?;
    Ok(KeyPage { data: changes.data, next: None, watch: Some(end.cursor.to_string()) })
}

/// Puts a problem of the change stream into a watcher's terms.
fn in_watch(problem: Problem) -> Problem {
    if problem.is(&kinds::KEYS_TRIMMED) {
        kinds::WATCH_EXPIRED.because("changes after the cursor are no longer kept").in_parameter("watch")
    } else if problem.is(&kinds::CURSOR_DIVERGED) {
        kinds::WATCH_EXPIRED.because("the cluster lacks the change before the cursor").in_parameter("watch")
    } else if problem.is(&kinds::INVALID_REQUEST) {
        problem.in_parameter("watch")
    } else {
        problem
    }
}

struct KeyChanges<'a> {
    origin: &'a StreamOrigin,
    wants_hex: bool,
    data: Vec<KeyValue>,
}

impl PageCollector for KeyChanges<'_> {
    fn add(&mut self, _before: ChangeCursor, rows: &[Change]) {
        self.data.extend(rows.iter().filter_map(|row| KeyValue::of_change(row, self.origin, self.wants_hex)));
    }

    fn count(&self) -> usize {
        self.data.len()
    }
}
