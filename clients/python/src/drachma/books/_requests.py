"""Turns arguments into the JSON of the HTTP API. Nodes check it; this checks only what would lose its meaning."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from typing import Any
from urllib.parse import quote

from .. import api
from .._errors import DrachmaError, Refused
from .._transport import encode
from ._types import (
    Add,
    Amount,
    Append,
    Bound,
    ChartLine,
    Data,
    DateOrTime,
    Delete,
    Duration,
    Extras,
    Filter,
    HasCommitted,
    HasRevision,
    Hold,
    Is,
    IsNot,
    Leg,
    Payment,
    Put,
    Scan,
    Update,
)

_BRACKETED_UUID = r"\{[\dA-Fa-f-]{36}\}|\([\dA-Fa-f-]{36}\)"
_OPTIONAL_HOME = r"(@((0|[1-9]\d*):[\w-][\w.:=@-]*|~[1-9]\d*))?"
_NAME = re.compile(rf"(?![.:=])([\w.:=+/~-]|{_BRACKETED_UUID})+{_OPTIONAL_HOME}", re.ASCII)
_SEGMENT = re.compile(r"[\w~-][\w.:=@-]{0,254}", re.ASCII)


def invalid(rule: str, value: object, field: str) -> Refused:
    return Refused("invalid_request", f"{rule}; got {value!r:.80}", field)


def _plain(text: str) -> str:
    """An f-string would show a member of a `(str, Enum)` as `Class.MEMBER`, which is another valid name."""
    return str.__str__(text)


def checked_name(name: str, field: str = "name") -> str:
    """A payment's name. A header would lose the spaces or quotes around one, and so name another payment."""
    if isinstance(name, str) and len(name) <= 255 and _NAME.fullmatch(name) and "/." not in name:
        return _plain(name)
    raise invalid(
        'a name has 1 to 255 letters, digits and -_.:=+/~, and must not contain "/.", or start with ".", ":" or "="',
        name,
        field,
    )


def with_home(name: str, ledger: int, account: str) -> str:
    """A name that says its home, such as `order-4711@978:customer:alice`. Raises `Refused` if it is not valid.

    Its outcome is recorded in the group of that account, wherever the account moves. Most applications do not need
    this. `account` is a name, or a raw account such as `~42`. `ledger` is the ledger's number.

    The result is another name than `name`, and than `name` with another home. Use the same text to retry, look up and
    cancel.
    """
    if "@" in (name := checked_name(name)):
        raise invalid("a name has only one home", name, "name")
    if type(ledger) is not int or not 0 <= ledger < 1 << 32:
        raise invalid("a home needs the ledger's number, such as 978", ledger, "ledger")
    if not (account := _segment(account, "account")).startswith("~"):
        return checked_name(f"{name}@{ledger}:{account}")
    result = checked_name(f"{name}@{account}")
    if int(account[1:]) >> 96:
        raise invalid("a raw account as a home is below 2^96", account, "account")
    return result


def _segment(text: object, field: str) -> str:
    """A part of a path. With a slash, or as `..`, it would lead to another resource."""
    if isinstance(text, str) and _SEGMENT.fullmatch(text):
        return _plain(text)
    raise invalid(
        'a name has 1 to 255 letters, digits and -_.:=@, and must not start with ".", ":", "=" or "@"', text, field
    )


def transaction_path(name: str, field: str = "name") -> str:
    return f"/transactions/{quote(checked_name(name, field), safe=':@=')}"


def ledger_path(ledger: str | int) -> str:
    return f"/ledgers/{_segment(str(ledger) if type(ledger) is int else ledger, 'ledger')}"


def account_path(ledger: str | int, name: str) -> str:
    return f"{ledger_path(ledger)}/accounts/{_segment(name, 'name')}"


def date(moment: DateOrTime | None, field: str) -> str | None:
    return None if moment is None else _date(moment, field)


def _date(moment: DateOrTime, field: str) -> str:
    if isinstance(moment, DateOrTime) and not isinstance(moment, datetime):
        return moment.isoformat()
    if not isinstance(moment, datetime) or moment.utcoffset() is None:
        raise invalid("expected a date, or a datetime with a time zone", moment, field)
    return moment.astimezone(timezone.utc).isoformat()


def period(since: DateOrTime | None, until: DateOrTime | None, effective: bool) -> dict[str, object]:
    """The query for a period."""
    return {"since": date(since, "since"), "until": date(until, "until"), "dates": "effective" if effective else None}


def _check_keywords(given: Mapping[str, object], kind: type) -> None:
    if unknown := given.keys() - kind.__annotations__.keys():
        raise TypeError(f"unknown argument {min(unknown)}; expected any of {', '.join(kind.__annotations__)}")


class _Whole(str):
    """A whole `Decimal` with a point, as `40.0`. Only a node knows whether its ledger takes the point."""


def _amount(amount: Amount | None, field: str) -> str:
    """Nothing is ever rounded. The bounds keep the text short; nodes have tighter ones."""
    if isinstance(amount, str) and amount != "all":
        return amount
    if type(amount) is int and amount.bit_length() <= 256:
        return str(amount)
    if isinstance(amount, Decimal) and amount.is_finite() and abs(amount.adjusted()) <= 80:
        # Arithmetic can give -0, which nodes refuse as negative.
        amount = amount or amount.copy_abs()
        # Arithmetic leaves zeros at the end, which may exceed the scale. A point is never added: 5000 may mean cents.
        whole, point, fraction = format(amount, "f").partition(".")
        if fraction := fraction.rstrip("0"):
            return f"{whole}.{fraction}"
        return _Whole(f"{whole}.0") if point else whole
    shown = "a huge int" if type(amount) is int else f"{amount!r:.80}"
    raise Refused("invalid_amount", f'an amount is a str or Decimal such as "12.50"; got {shown}', field)


def drop_points(body: Any, error: DrachmaError) -> bool:
    """After a node has refused a whole `Decimal`, writes those of its ledger without a point. False if there is none.

    That cannot pay another amount, because a ledger with a scale refuses every amount without a point.
    """
    if error.code != "invalid_amount" or error.problem is None:
        return False
    pointer = re.search(r"/(amounts|transfers|update|conditions)/(\d+)", error.problem.get("pointer", ""))
    kind, index = (pointer[1], int(pointer[2])) if pointer else ("filter", 0)
    if kind == "filter":
        suspects, places = list(body.values()), [(body, name) for name in body]
    elif kind == "amounts":
        suspects, places = [body[kind][index]], [(body[kind], index)]
    else:
        suspects, ledger = list(body[kind][index].values()), body[kind][index].get("ledger")
        parts = [part for name in ("transfers", "update", "conditions") for part in body.get(name, [])]
        places = [(part, name) for part in parts if part.get("ledger") == ledger for name in part]
    # A filter can have two bounds, and only the detail says which one was refused.
    culprits = [it for it in suspects if error.problem.get("detail", "").startswith(f"{it} ")] or suspects
    # If the point is not at fault, a retry would blame a valid amount. Only a condition takes a negative one.
    if not any(isinstance(it, _Whole) and (kind == "conditions" or not it.startswith("-")) for it in culprits):
        return False
    places = [(part, name) for part, name in places if isinstance(part[name], _Whole)]
    for part, name in places:
        part[name] = part[name].removesuffix(".0")
    return True


def as_bytes(data: Data, field: str) -> bytes:
    if not isinstance(data, str | bytes | bytearray):
        raise invalid("keys and values are bytes or str", data, field)
    try:
        return data.encode() if isinstance(data, str) else bytes(data)
    except UnicodeEncodeError:
        raise invalid("a text must not have half of a surrogate pair", data, field) from None


def as_hex(data: Data, field: str) -> str:
    return as_bytes(data, field).hex()


def revision(number: int, field: str) -> str:
    if type(number) is not int or not 0 < number < 1 << 64:
        raise invalid("a revision is the int of an entry or a write", number, field)
    return str(number)


def seconds(ttl: Duration, field: str) -> float:
    """A lifetime. Nodes check its range."""
    number = ttl.total_seconds() if isinstance(ttl, timedelta) else ttl
    if type(number) not in (int, float) or not 0 < number < 1 << 53:
        raise invalid("a ttl is a positive number of seconds, or a timedelta", ttl, field)
    return number


def key_reads(keys: Sequence[Data], field: str) -> list[api.KeyRead]:
    if isinstance(keys, str):
        raise invalid("expected a list of keys", keys, field)
    return [{"key": as_hex(key, field), "hex": True} for key in keys]


def condition(it: Bound | Is | IsNot | HasRevision | HasCommitted, field: str) -> api.Condition:
    match it:
        case Bound():
            bound: api.Condition = {"ledger": it.ledger, "account": it.account, "of": it.of}
            if it.at_least is not None:
                bound["at_least"] = _amount(it.at_least, f"{field}/at_least")
            if it.at_most is not None:
                bound["at_most"] = _amount(it.at_most, f"{field}/at_most")
            return bound
        case Is() | IsNot():
            key: api.Condition = {"key": as_hex(it.key, field), "hex": True}
            if it.value is None:
                key["exists"] = isinstance(it, IsNot)
            elif isinstance(it, Is):
                key["equals"] = as_hex(it.value, field)
            else:
                key["not_equals"] = as_hex(it.value, field)
            return key
        case HasRevision():
            return {"key": as_hex(it.key, field), "hex": True, "revision": revision(it.revision, field)}
        case HasCommitted():
            return {"committed": it.name}
    raise invalid("a condition is a Bound, Is, IsNot, HasRevision or HasCommitted", it, field)


def write(it: Put | Append | Add | Delete, field: str) -> api.Write:
    match it:
        case Put() if it.ttl is not None:
            raise invalid("a payment cannot set a ttl; use client.keys", it, field)
        case Put():
            return {"key": as_hex(it.key, field), "hex": True, "put": as_hex(it.value, field)}
        case Append():
            return {"key": as_hex(it.key, field), "hex": True, "append": as_hex(it.value, field)}
        case Add():
            return {"key": as_hex(it.key, field), "hex": True, "add": it.delta}
        case Delete():
            return {"key": as_hex(it.key, field), "hex": True, "delete": True}
    raise invalid("a write is a Put, Append, Add or Delete", it, field)


def _transfer(it: Leg, field: str) -> api.NewTransfer:
    if not isinstance(it, Leg):
        raise invalid("a transfer is a Leg", it, field)
    if not isinstance(it.from_, str | list | tuple):
        raise invalid("from_ is an account's name, or a list of names in their order", it.from_, f"{field}/from")
    sources = it.from_ if isinstance(it.from_, str) else list(it.from_)
    transfer: api.NewTransfer = {"ledger": it.ledger, "from": sources, "to": it.to, "code": it.code}
    if it.sweep is False and it.up_to is None:
        transfer["amount"] = _amount(it.amount, f"{field}/amount")
    elif it.sweep is False and it.amount is None:
        transfer["up_to"] = _amount(it.up_to, f"{field}/up_to")
    elif it.sweep is True and it.amount is None and it.up_to is None:
        transfer["sweep"] = True
    else:
        raise invalid("a Leg has one of an amount, up_to and sweep=True", it, field)
    # The node refuses a value such as "false", which is true in Python.
    if it.force is not False:
        transfer["force"] = it.force
    return transfer


def _pairs(metadata: Mapping[str, str], field: str) -> dict[str, str]:
    for key, value in metadata.items():
        if not isinstance(key, str) or not isinstance(value, str):
            raise invalid("the keys and values of metadata are str", (key, value), field)
    return {_plain(key): value for key, value in metadata.items()}


def _update(it: Update, field: str) -> api.AccountUpdate:
    if not isinstance(it, Update):
        raise invalid("a change to an account is an Update", it, field)
    update: api.AccountUpdate = {"ledger": it.ledger, "name": it.name}
    if it.frozen is not None:
        update["frozen"] = it.frozen
    if it.overdraft_limit is not None:
        update["overdraft_limit"] = _amount(it.overdraft_limit, f"{field}/overdraft_limit")
    if it.metadata is not None:
        update["metadata"] = _pairs(it.metadata, f"{field}/metadata")
    return update


def _hold(it: Hold) -> api.NewHold:
    match it:
        case Hold(seconds=None, expires=False):
            return {"expires": False}
        case Hold(seconds=int(seconds), expires=True):
            return {"seconds": seconds}
    raise invalid("a Hold has either seconds, or expires=False", it, "/hold")


def with_amounts(
    body: api.AmountsRequest, amounts: Sequence[Amount] | None, full: bool, force: bool
) -> api.AmountsRequest:
    """The body of a capture or reversal."""
    if force is not False:
        body["force"] = force
    if full is True and amounts is None:
        body["full"] = True
    elif full is False and amounts is not None and not isinstance(amounts, str | bytes | bytearray):
        body["amounts"] = [_amount(it, f"/amounts/{index}") for index, it in enumerate(amounts)]
    else:
        raise invalid("expected either a list with one amount for each transfer, or full=True", amounts, "/amounts")
    return body


def payment(transfers: Sequence[Leg], extras: Extras) -> api.AmountsRequest:
    """The body of a payment or release."""
    # A misspelt `hold` or `conditions` must not pay without them.
    _check_keywords(extras, Extras)
    body: api.AmountsRequest = {}
    if transfers:
        body["transfers"] = [_transfer(it, f"/transfers/{index}") for index, it in enumerate(transfers)]
    if create := extras.get("create"):
        body["create"] = [
            {"ledger": it.ledger, "name": it.name, "rule": it.rule, "code": it.code, "history": it.history}
            for it in create
        ]
    if update := extras.get("update"):
        body["update"] = [_update(it, f"/update/{index}") for index, it in enumerate(update)]
    if (hold := extras.get("hold")) is not None:
        body["hold"] = _hold(hold)
    if conditions := extras.get("conditions"):
        body["conditions"] = [condition(it, f"/conditions/{index}") for index, it in enumerate(conditions)]
    if writes := extras.get("writes"):
        body["writes"] = [write(it, f"/writes/{index}") for index, it in enumerate(writes)]
    if (reference := extras.get("reference")) is not None:
        body["reference"] = reference
    if metadata := extras.get("metadata"):
        body["metadata"] = dict(metadata)
    if effective_at := date(extras.get("effective_at"), "/effective_at"):
        body["effective_at"] = effective_at
    return body


def batch_item(index: int, it: Payment) -> dict[str, object]:
    """A payment of a batch. A refusal names it, as that of a node does."""
    try:
        item = {"id": checked_name(it.name, "/id"), **payment(it.transfers, it.extras)}
        encode(item)
    except Refused as error:
        detail = f"The batch was refused because of {it.name!s:.255}: {error}"
        raise Refused(error.code, detail, f"/transactions/{index}{error.field or ''}") from None
    return item


def transactions(it: Filter) -> dict[str, object]:
    """The query of a list of transactions."""
    # A misspelt `account` must not list the payments of all accounts.
    _check_keywords(it, Filter)
    query = {name: it.get(name) for name in ("ledger", "account", "text", "reference")}
    # Without an outcome, a reference alone would be a search.
    query["outcome"] = it.get("outcome") or "committed"
    query |= period(it.get("since"), it.get("until"), it.get("effective", False))
    amounts = {"amount": it.get("amount"), "min_amount": it.get("min_amount"), "max_amount": it.get("max_amount")}
    query |= {name: _amount(amount, name) for name, amount in amounts.items() if amount is not None}
    return query | {f"metadata[{key}]": value for key, value in _pairs(it.get("metadata") or {}, "metadata").items()}


def chart(lines: Sequence[ChartLine]) -> api.Chart:
    """The body of a chart."""

    def line(index: int, it: ChartLine) -> api.ChartLine:
        if not isinstance(it, ChartLine):
            raise invalid("a line is a ChartLine", it, f"/lines/{index}")
        body: api.ChartLine = {"label": it.label, "type": it.type}
        if it.match is not None:
            body["match"] = it.match
        if it.code is not None:
            body["code"] = it.code
        return body

    return {"lines": [line(index, it) for index, it in enumerate(lines)]}


def closing(before: DateOrTime, dry_run: bool) -> api.ClosePeriodRequest:
    """The body of a closing."""
    return {"before": _date(before, "/before"), "dry_run": dry_run}


def reads(accounts: Sequence[tuple[str, str]], keys: Sequence[Data], scans: Sequence[Scan]) -> api.ReadsRequest:
    """The body of a snapshot."""

    def scan(it: Scan) -> api.ScanRead:
        read: api.ScanRead = {"from": as_hex(it.from_, "/scans"), "hex": True, "limit": it.limit}
        if it.to is not None:
            read["to"] = as_hex(it.to, "/scans")
        return read

    return {
        "accounts": [{"ledger": ledger, "name": name} for ledger, name in accounts],
        "keys": key_reads(keys, "/keys"),
        "scans": [scan(it) for it in scans],
    }
