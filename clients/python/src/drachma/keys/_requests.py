"""The requests about keys, and how to read their responses."""

from __future__ import annotations

import re
import uuid
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from enum import Enum
from functools import partial
from urllib.parse import quote

from .. import api
from .._errors import DrachmaError, Reason, Refused, Rejected, describe, refusal
from .._transport import Raw, Request, Timeout, Transport
from ..books import _requests as parts
from ..books._responses import date
from ..books._types import Add, Append, Data, Delete, Duration, HasRevision, Is, IsNot, Put, Swap
from ._types import Change, Commit, ConditionFailed, Entry, ResultLost

# Libraries and proxies leave such a path alone. They may remove an empty segment, `.` or `..`, even if it is escaped.
_PLAIN_KEY = re.compile(rb"[\w:-][\w.:-]*(/[\w:-][\w.:-]*)*")


class Unset(Enum):
    """The default of `if_revision`. With `None` for that, `entry and entry.revision` would drop the condition."""

    UNSET = "unset"


@dataclass(frozen=True)
class Row:
    """A row of a list or a watch. A deletion has a revision, too."""

    change: Change
    revision: int


@dataclass(frozen=True)
class Page:
    rows: list[Row]
    next: str | None
    watch: str | None


def _address(key: Data) -> tuple[str, dict[str, object]]:
    """The path and query that name a key."""
    if not (key := parts.as_bytes(key, "key")):
        raise parts.invalid("a key has 1 to 1,024 bytes", key, "key")
    if _PLAIN_KEY.fullmatch(key):
        return f"/keys/{quote(key, safe='')}", {}
    return f"/keys/{key.hex()}", {"hex": "true"}


def once(idempotency_key: str | None) -> dict[str, str]:
    """The header that makes all attempts of a write take effect at most once."""
    name = str(uuid.uuid4()) if idempotency_key is None else idempotency_key
    return {"Idempotency-Key": parts.checked_name(name, "idempotency_key")}


def precondition(if_revision: int | Unset = Unset.UNSET, if_absent: bool = False) -> dict[str, str]:
    if if_revision is Unset.UNSET:
        return {"If-None-Match": "*"} if if_absent else {}
    if if_absent:
        raise parts.invalid("a key cannot both have a revision and be absent", if_revision, "if_revision")
    return {"If-Match": f'"{parts.revision(if_revision, "if_revision")}"'}


def _get(key: Data) -> Request[Entry]:
    def parse(it: Raw, _: bool) -> Entry:
        expires = it.headers.get("Drachma-Expires")
        # A proxy that compresses responses makes their ETags weak.
        revision = int(it.headers["ETag"].removeprefix("W/").strip('"'))
        return Entry(parts.as_bytes(key, "key"), it.content, revision, date(expires) if expires else None)

    path, query = _address(key)
    return Request("GET", path, parse, query, is_raw=True)


async def put(
    transport: Transport,
    key: Data,
    value: Data,
    ttl: Duration | None,
    headers: dict[str, str],
    timeout: Timeout,
    *,
    advice: str | None = None,
) -> int:
    """Sets a key, and returns its revision."""
    path, query = _address(key)
    if ttl is not None:
        query["ttl"] = f"{parts.seconds(ttl, 'ttl'):f}"
    body = parts.as_bytes(value, "value")
    request = Request("PUT", path, _commit, query, body, error=_error, headers=headers, advice=advice)
    done = await transport.send(request, timeout)
    if done.revision is None:
        raise ResultLost("The put took effect before the cluster was restored, so its revision is lost", "result_lost")
    return done.revision


def delete(key: Data, headers: dict[str, str]) -> Request[bool]:
    path, query = _address(key)
    return Request("DELETE", path, lambda it, _: it["deleted"], query, error=_error, headers=headers)


def transaction(
    conditions: Sequence[Is | IsNot | HasRevision],
    writes: Sequence[Put | Append | Add | Delete | Swap],
    reads: Sequence[Data],
    idempotency_key: str | None,
) -> Request[Commit]:
    body = {
        "conditions": [parts.condition(it, f"/conditions/{index}") for index, it in enumerate(conditions)],
        "writes": [_write(it, f"/writes/{index}") for index, it in enumerate(writes)],
        "reads": parts.key_reads(reads, "/reads"),
    }
    # A replay may lack the reads, so a transaction that only reads is better made again.
    headers = once(idempotency_key) if body["writes"] else {}
    return Request("POST", "/keys", _commit, body=body, error=_error, headers=headers)


def _write(it: Put | Append | Add | Delete | Swap, field: str) -> object:
    match it:
        case Swap():
            return {"key": parts.as_hex(it.key, field), "hex": True, "swap": parts.as_hex(it.other, field)}
        case Put(ttl=ttl) if ttl is not None:
            return {**parts.write(Put(it.key, it.value), field), "ttl": parts.seconds(ttl, f"{field}/ttl")}
    return parts.write(it, field)


async def read(transport: Transport, key: Data, timeout: Timeout) -> Entry | None:
    """A key's entry, if it has one."""
    try:
        return await transport.send(_get(key), timeout)
    except Refused as error:
        if error.code != "no_such_key":
            raise
        return None


async def pages(transport: Transport, prefix: Data, timeout: Timeout, needs_watch: bool = False) -> AsyncIterator[Page]:
    """The pages of a list. With `needs_watch`, the first one has the cursor of a watch."""
    query: dict[str, object] = {"prefix": parts.as_hex(prefix, "prefix"), "hex": "true", "limit": 1000}
    if needs_watch:
        query["watchable"] = "true"
    while True:
        parse = partial(_page, needs_watch and "cursor" not in query)
        page = await transport.send(Request("GET", "/keys", parse, query), timeout)
        yield page
        if page.next is None:
            return
        query["cursor"] = page.next


def changes(prefix: Data, cursor: str, waits: bool = True) -> Request[Page]:
    query = {"prefix": parts.as_hex(prefix, "prefix"), "hex": "true", "watch": cursor}
    headers = {} if waits else {"Prefer": "wait=0"}
    return Request("GET", "/keys", partial(_page, True), query, headers=headers)


def _page(needs_watch: bool, body: api.KeyPage, _: bool) -> Page:
    if needs_watch and "watch" not in body:
        raise ValueError("a page without the cursor `watch`")
    rows = [Row(Change(_decoded(it, it["key"]), _entry(it)), int(it["revision"])) for it in body["data"]]
    return Page(rows, body["next"], body.get("watch"))


def _decoded(row: api.KeyValue, text: str) -> bytes:
    return bytes.fromhex(text) if row.get("hex") else text.encode()


def _entry(it: api.KeyValue) -> Entry | None:
    if "value" not in it:
        return None
    expires_at = date(it["expires_at"]) if "expires_at" in it else None
    return Entry(_decoded(it, it["key"]), _decoded(it, it["value"]), int(it["revision"]), expires_at)


def _commit(body: api.KeyTransactionResult, _: bool) -> Commit:
    revision = int(body["revision"]) if "revision" in body else None
    if "results" not in body:
        return Commit(revision, None, None)
    results = tuple(int(it["number"]) if "number" in it else it.get("length") for it in body["results"])
    return Commit(revision, results, tuple(map(_entry, body["reads"])))


def _error(problem: api.Problem, replayed: bool) -> DrachmaError:
    has_failed_condition = problem["code"] == "precondition_failed"
    if not has_failed_condition and problem["outcome"] != "rejected":
        return refusal(problem)
    error = (ConditionFailed if has_failed_condition else Rejected)(describe(problem), problem["code"], problem)
    error.reason = Reason.CONDITION if has_failed_condition else Reason(problem["code"])
    error.replayed = replayed
    return error
