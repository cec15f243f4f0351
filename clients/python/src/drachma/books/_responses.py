"""Turns the JSON of the HTTP API into results and errors. Members of later versions are ignored."""

from __future__ import annotations

from datetime import datetime
from decimal import Decimal
from typing import cast

from .. import api
from .._errors import DrachmaError, Reason, Unavailable, Unknown, describe, field_of, refusal
from ._types import (
    Account,
    AlreadyCommitted,
    Chart,
    ChartLine,
    ClosedPeriod,
    Conflict,
    Details,
    Entry,
    Figures,
    Hold,
    HoldState,
    Ledger,
    LedgerUpdate,
    Line,
    OpenHold,
    PaymentRejected,
    PendingState,
    Range,
    Receipt,
    Report,
    ReportLine,
    Snapshot,
    Statement,
    Sums,
    Terms,
    TermsChange,
    TransactionPage,
    TrialBalance,
    Update,
    Verdict,
)

_STATES: dict[api.HoldState, PendingState] = {
    "open": PendingState.OPEN,
    "captured": PendingState.POSTED,
    "released": PendingState.VOIDED,
    "expired": PendingState.EXPIRED,
}


def date(text: str) -> datetime:
    # Python 3.10 does not know the Z.
    return datetime.fromisoformat(text.replace("Z", "+00:00"))


def _date_or_none(text: str | None) -> datetime | None:
    return None if text is None else date(text)


def _amount_or_none(text: str | None) -> Decimal | None:
    return None if text is None else Decimal(text)


def ledger(it: api.Ledger) -> Ledger:
    return Ledger(None if it["name"].isdecimal() else it["name"], it["number"], it["scale"], it["time_zone"])


def account(it: api.Account) -> Account:
    return Account(
        ledger=it["ledger"],
        name=it["name"],
        number=int(it["number"]),
        rule=it["rule"],
        code=it["code"],
        history=it["history"],
        closed=it["closed"],
        balance=Decimal(it["balance"]),
        available=_amount_or_none(it.get("available")),
        held=_amount_or_none(it.get("held")),
        incoming=_amount_or_none(it.get("incoming")),
        debits=_amount_or_none(it.get("debits")),
        credits=_amount_or_none(it.get("credits")),
        frozen=it.get("frozen"),
        overdraft_limit=_amount_or_none(it.get("overdraft_limit")),
        spendable=_amount_or_none(it.get("spendable")),
        metadata=it.get("metadata"),
        metadata_truncated=it.get("metadata_truncated", False),
        dates=it.get("dates"),
        time_zone=it.get("time_zone"),
    )


def terms_change(it: api.TermsChange) -> TermsChange:
    before, after = (Terms(one["frozen"], Decimal(one["overdraft_limit"])) for one in (it["before"], it["after"]))
    has_metadata = it.get("metadata_changed", False)
    return TermsChange(date(it["at"]), it.get("transaction"), it.get("by"), before, after, has_metadata)


def _update(it: api.UpdatedAccount) -> Update:
    limit = _amount_or_none(it.get("overdraft_limit"))
    return Update(it["ledger"], it["name"], frozen=it.get("frozen"), overdraft_limit=limit)


def line(it: api.Transfer) -> Line:
    amount = Decimal(it["amount"])
    flags = it.get("forced", False), it.get("fallback", False)
    return Line(it["ledger"], it["from"], it["to"], amount, it["code"], it["effect"], *flags)


def receipt(it: api.Transaction, replayed: bool = False) -> Receipt:
    earlier = {"capture": it.get("captures"), "release": it.get("releases"), "reversal": it.get("reverses")}
    kind = next((kind for kind, of in earlier.items() if of), "payment")
    return Receipt(
        name=it["id"],
        outcome=Verdict.COMMITTED if it["outcome"] == "committed" else Reason(it.get("code")),
        at=date(it["at"]),
        replayed=replayed,
        kind=kind,
        of=earlier.get(kind),
        transfers=tuple(map(line, it["transfers"])),
        created=tuple((new["ledger"], new["name"]) for new in it.get("created", ())),
        hold=Hold(it["hold"].get("seconds"), expires="seconds" in it["hold"]) if "hold" in it else None,
        reference=it.get("reference"),
        metadata=it.get("metadata", {}),
        effective_at=_date_or_none(it.get("effective_at")),
        field=field_of(it),
        account=it.get("account"),
        updated=tuple(map(_update, it.get("updated", ()))),
    )


def transaction_page(page: api.TransactionPage) -> TransactionPage:
    return TransactionPage(tuple(map(receipt, page["data"])), page["next"], _date_or_none(page.get("searched_to")))


def details(it: api.Transaction) -> Details:
    hold, state = it.get("hold", {}), None
    if "state" in hold:
        state = HoldState(_STATES[hold["state"]], _date_or_none(hold.get("expires_at")), hold.get("ended_by"))
    captured = tuple(_amount_or_none(leg.get("captured")) for leg in it["transfers"])
    paid_back = tuple(_amount_or_none(leg.get("reversed")) for leg in it["transfers"])
    return Details(receipt(it), state, captured, paid_back, tuple(it.get("reversals", ())), it.get("by"))


def committed(name: str, it: api.Transaction, replayed: bool) -> Receipt:
    """The receipt of a payment. Only its own record proves a commit."""
    if (it["id"], it["outcome"]) != (name, "committed"):
        raise ValueError(f"the response is not the commit of {name}")
    return receipt(it, replayed)


def failed(name: str, kind: str, of: str | None, problem: api.Problem, replayed: bool) -> DrachmaError:
    """The error of a payment."""
    match problem["outcome"]:
        case "rejected":
            head = name, Reason(problem["code"]), date(problem["at"]), replayed, kind, of
            cause = field_of(problem), problem.get("account")
            return PaymentRejected(problem, Receipt(*head, (), (), None, None, {}, None, *cause))
        case "conflict":
            return Conflict(name, problem, receipt(problem["existing"], True) if "existing" in problem else None)
        case "refused":
            return refusal(problem)
    return (Unavailable if problem["code"] == "unavailable" else Unknown)(describe(problem), problem["code"], problem)


def batch(names: list[str], body: api.BatchResponse, _: bool) -> list[Receipt | DrachmaError]:
    if [it["id"] for it in body["results"]] != names:
        raise ValueError("the response is not that of this batch")
    return [
        failed(it["id"], "payment", None, it["problem"], it["replayed"])
        if "problem" in it
        else committed(it["id"], it["transaction"], it["replayed"])
        for it in body["results"]
    ]


def cancelled(it: api.Cancellation, _: bool) -> Reason:
    return Reason(it["code"])


def not_cancelled(problem: api.Problem, _: bool) -> DrachmaError:
    is_late = problem["code"] == "already_committed"
    return AlreadyCommitted(describe(problem), problem["code"], problem) if is_late else refusal(problem)


def open_hold(ledger: str, it: api.Hold) -> OpenHold:
    held = Line(ledger, it["from"], it["to"], Decimal(it["amount"]), it["code"], "held")
    expires_at = _date_or_none(it.get("expires_at"))
    return OpenHold(it.get("transaction"), held, date(it["at"]), expires_at, it.get("reference"))


def statement(page: api.Statement, _: bool) -> Statement:
    def entry(it: api.Entry) -> Entry:
        dates = date(it["at"]), _date_or_none(it.get("effective_at"))
        amounts = Decimal(it["amount"]), Decimal(it["balance"])
        texts = it.get("reference"), it.get("metadata", {})
        return Entry(*dates, it.get("transaction"), it["other"], *amounts, it["code"], *texts, it.get("forced", False))

    balances, entries = (Decimal(page["opening"]), Decimal(page["closing"])), tuple(map(entry, page["data"]))
    updates = tuple(map(terms_change, page.get("updates", ())))
    dating = page["dates"], page["time_zone"]
    return Statement(*balances, page["complete"], entries, page["next"], updates, "updates_next" in page, *dating)


def trial_balance(body: api.TrialBalance) -> TrialBalance:
    def sums(it: api.CodeSums | api.TrialBalance) -> Sums:
        return Sums(it["accounts"], Decimal(it["debits"]), Decimal(it["credits"]), Decimal(it["balance"]))

    return TrialBalance({it["code"]: sums(it) for it in body["codes"]}, sums(body))


def chart(body: api.Chart) -> Chart:
    lines = (ChartLine(it["label"], it["type"], match=it.get("match"), code=it.get("code")) for it in body["lines"])
    return Chart(tuple(lines), body.get("closing_code"))


def report(body: api.Report, _: bool) -> Report:
    def figures(it: api.Figures | api.ReportLine) -> tuple[Decimal | None, Decimal, Decimal, Decimal, Decimal | None]:
        period = Decimal(it["debits"]), Decimal(it["credits"]), Decimal(it["change"])
        return _amount_or_none(it.get("opening")), *period, _amount_or_none(it.get("closing"))

    def entries(row: api.Figures | api.ReportLine) -> Decimal | None:
        return _amount_or_none(row.get("closing_entries"))

    def total(row: api.Figures) -> Figures:
        return Figures(*figures(row), closing_entries=entries(row))

    lines = (
        ReportLine(
            *figures(row),
            row["label"],
            row.get("type"),
            row.get("match"),
            row.get("code"),
            closing_entries=entries(row),
        )
        for row in body["lines"]
    )
    totals = cast(dict[str, api.Figures], body["totals"])
    known = (name for name in api.ReportTotals.__annotations__ if name in totals)
    sums = {name: total(totals[name]) for name in known}
    return Report(tuple(lines), sums, body["complete"], body["dates"], body["time_zone"])


def closed_period(body: api.ClosedPeriod, _: bool) -> ClosedPeriod:
    preview = report(body["preview"], False) if "preview" in body else None
    return ClosedPeriod(date(body["closed_before"]), body["time_zone"], preview)


def ledger_update(row: api.LedgerUpdate) -> LedgerUpdate:
    return LedgerUpdate(date(row["at"]), row.get("by"), row.get("setting"), _date_or_none(row.get("closed_before")))


def closing_before(body: api.Closing) -> datetime | None:
    return _date_or_none(body.get("closing_before"))


def closed_before(body: api.Closing) -> datetime | None:
    return _date_or_none(body.get("closed_before"))


def snapshot(body: api.ReadsResponse, _: bool) -> Snapshot:
    """The request has asked for hexadecimal digits."""

    def scanned(page: api.ScanPage) -> Range:
        items = {bytes.fromhex(it["key"]): bytes.fromhex(it["value"]) for it in page["data"]}
        return Range(items, None if page["next"] is None else bytes.fromhex(page["next"]))

    values = tuple(bytes.fromhex(it["value"]) if "value" in it else None for it in body["keys"])
    return Snapshot(tuple(map(account, body["accounts"])), values, tuple(map(scanned, body["scans"])))
