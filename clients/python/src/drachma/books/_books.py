"""One method for each request about payments, ledgers, accounts and keys."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import replace
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, TypeVar

from .. import api
from .._errors import DrachmaError, NotFinal, Reason
from .._io import Blocking, blocking, iterating
from .._transport import Call, Request, Timeout, Transport
from . import _requests as requests
from . import _responses as responses
from ._requests import account_path, checked_name, ledger_path, transaction_path
from ._types import (
    Account,
    Amount,
    Chart,
    ChartLine,
    ClosedPeriod,
    Data,
    DateOrTime,
    Details,
    Extras,
    Filter,
    Ledger,
    LedgerUpdate,
    Leg,
    OpenHold,
    Payment,
    Receipt,
    Report,
    Scan,
    Snapshot,
    Statement,
    TermsChange,
    TransactionPage,
    TrialBalance,
)

if TYPE_CHECKING:
    from typing_extensions import Unpack

R = TypeVar("R")

_ACTIONS = {"capture": "capture", "release": "release", "reversal": "reverse"}


class Books:
    """The calls of `AsyncClient.books`.

    Every call may raise `Refused`, `drachma.Denied` and `drachma.NotFinal`. None of these ends a payment. `timeout`
    replaces that of the client; in a list, it applies to each page. Reads also take a ledger's number for its name.
    """

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    # Payments

    async def pay(
        self, name: str, transfers: Sequence[Leg] = (), *, timeout: Timeout = None, **extras: Unpack[Extras]
    ) -> Receipt:
        """Makes a payment, exactly once under its name. Raises `PaymentRejected` or `Conflict`, which are final.

        All of it takes effect, or nothing. It may have:
        - `create`: accounts to create first.
        - `update`: freezes, overdraft limits and metadata of accounts, each an `Update`; needs a manager. The payment
          needs no transfers. If it has some, they are subject to the earlier controls.
        - `hold`: reserves the transfers, for `capture` or `release`.
        - `conditions`: `Bound`, `HasCommitted`, `drachma.Is`, `IsNot` and `HasRevision`; a lock's `condition`.
        - `writes`: `drachma.Put`, `Delete`, `Append` and `Add`.
        - `reference`: your own text for `search`.
        - `metadata`: up to 4 KiB of text. It can never be erased, so keep personal data out of it.
        - `effective_at`: the date for which it counts; needs the permission `backdate`.
        """
        return await self._pay(name, "payment", None, requests.payment(transfers, extras), timeout)

    async def capture(
        self,
        name: str,
        of: str,
        amounts: Sequence[Amount] | None = None,
        transfers: Sequence[Leg] = (),
        *,
        full: bool = False,
        force: bool = False,
        timeout: Timeout = None,
        **extras: Unpack[Extras],
    ) -> Receipt:
        """Posts the hold `of`, in `full` or by one amount for each held transfer, and releases the rest. As `pay`."""
        body = requests.with_amounts(requests.payment(transfers, extras), amounts, full, force)
        return await self._pay(name, "capture", of, body, timeout)

    async def release(
        self, name: str, of: str, transfers: Sequence[Leg] = (), *, timeout: Timeout = None, **extras: Unpack[Extras]
    ) -> Receipt:
        """Releases the hold `of`. As `pay`."""
        return await self._pay(name, "release", of, requests.payment(transfers, extras), timeout)

    async def reverse(
        self,
        name: str,
        of: str,
        amounts: Sequence[Amount] | None = None,
        transfers: Sequence[Leg] = (),
        *,
        full: bool = False,
        force: bool = False,
        timeout: Timeout = None,
        **extras: Unpack[Extras],
    ) -> Receipt:
        """Pays back the payment or capture `of`, by one amount for each posted transfer. As `pay`.

        `full=True` pays back all that is left instead. All reversals of a transfer together never exceed it.
        `force=True` makes it a chargeback, which commits even if a payer lacks the money or is frozen.
        """
        body = requests.with_amounts(requests.payment(transfers, extras), amounts, full, force)
        return await self._pay(name, "reversal", of, body, timeout)

    async def _pay(self, name: str, kind: str, of: Any, body: api.AmountsRequest, timeout: Timeout) -> Receipt:
        path = f"{transaction_path(of, 'of')}/{_ACTIONS[kind]}" if kind in _ACTIONS else "/transactions"
        parse, error = partial(responses.committed, name), partial(responses.failed, name, kind, of)
        request = Request("POST", path, parse, body=body, name=checked_name(name), error=error)
        return await self._send_amounts(request, timeout)

    async def batch(self, payments: Sequence[Payment], timeout: Timeout = None) -> list[Receipt | DrachmaError]:
        """Makes up to 1,000 independent payments, in any order. That is much faster than a `pay` for each.

        Returns the receipt or the error of each, in order. **Check each: a failed payment does not raise.** It raises
        only if the batch is refused as a whole, so that none of it had an effect.
        """
        payments = list(payments)  # A generator would be empty the second time.
        items = [requests.batch_item(index, it) for index, it in enumerate(payments)]
        names = [checked_name(it.name) for it in payments]
        call, unsettled = Call(self._transport, timeout), list(range(len(items)))
        results: dict[int, Receipt | DrachmaError] = {}
        while unsettled:
            parse = partial(responses.batch, [names[index] for index in unsettled])
            body = {"transactions": [items[index] for index in unsettled]}
            try:
                answers = dict(
                    zip(unsettled, await call.send(Request("POST", "/batch", parse, body=body)), strict=True)
                )
            except DrachmaError as error:
                # Once some payments have an outcome, a refusal applies only to the others.
                if not results and not isinstance(error, NotFinal):
                    raise
                results |= dict.fromkeys(unsettled, error)
                break
            results |= {index: it if isinstance(it, Receipt) else call.doubted(it) for index, it in answers.items()}
            errors = {index: it for index, it in answers.items() if isinstance(it, DrachmaError)}
            unknown = [index for index, it in errors.items() if isinstance(it, NotFinal)]
            unsettled = unknown + [index for index, it in errors.items() if requests.drop_points(items[index], it)]
            if unknown:
                call.in_doubt = True
                call.waits_for_group = True
                if not await call.pause():
                    break
        return [results[index] for index in range(len(items))]

    async def cancel(self, name: str, timeout: Timeout = None) -> Reason:
        """Makes sure that nothing ever commits under a name. Returns `CANCELLED`, or the earlier rejection.

        Raises `AlreadyCommitted` if it is too late: this is no refund.
        """
        path = f"{transaction_path(name)}/cancel"
        request = Request("POST", path, responses.cancelled, error=responses.not_cancelled)
        return await self._transport.send(request, timeout)

    async def get(self, name: str, timeout: Timeout = None) -> Details:
        """The record of a name, also of a rejected one, with the state of its hold and its reversals.

        `Refused` with `no_such_transaction` is not final: only `cancel` makes sure that a name never commits.
        """
        return await self._send("GET", transaction_path(name), responses.details, timeout)

    def transactions(self, *, timeout: Timeout = None, **selection: Unpack[Filter]) -> AsyncIterator[Receipt]:
        """Named transactions, newest first. They match all of:

        - `ledger`; `account`, on either side of a transfer or created by the transaction, which needs `ledger`.
        - `outcome`: `committed` (the default), `rejected`, which includes cancelled names, or `any`.
        - `text`: a whole name, reference or value of metadata, in any case. A name also finds its captures, releases
          and reversals.
        - `reference`; `metadata`, with up to 8 pairs: exactly these.
        - `since` to before `until`; with `effective`, by effective dates.
        - `amount`, or `min_amount` and `max_amount`, inclusive: that of some transfer. They need `ledger`.
        """
        return self._list("/transactions", responses.receipt, timeout, **requests.transactions(selection))

    async def transaction_page(
        self, *, cursor: str | None = None, limit: int = 100, timeout: Timeout = None, **selection: Unpack[Filter]
    ) -> TransactionPage:
        """One request's worth of `transactions`. For the next page, pass the same arguments, and `next` as `cursor`."""
        query = requests.transactions(selection) | {"cursor": cursor, "limit": limit}
        return await self._send("GET", "/transactions", responses.transaction_page, timeout, None, **query)

    def search(self, reference: str, timeout: Timeout = None) -> AsyncIterator[Receipt]:
        """The transactions with a reference that have posted or held money, each once, in no order.

        Raises `Refused` with `cursor_expired` if a shard moves meanwhile: begin again.
        """
        return self._list("/transactions", responses.receipt, timeout, reference=reference)

    # Ledgers

    async def define(
        self, name: str, *, scale: int, number: int | None = None, time_zone: str | None = None, timeout: Timeout = None
    ) -> Ledger:
        """Gives a ledger its name and scale, for good. Needs a manager of all ledgers. Repeating it is harmless.

        It gets an unused number. If you give a `number`, the raw accounts that have it become the ledger's.
        `time_zone` is the IANA zone of its plain dates, by default UTC. A ledger from version 0.3.0 may get it once.
        """
        body: api.LedgerRequest = {"scale": scale} if number is None else {"scale": scale, "number": number}
        if time_zone is not None:
            body["time_zone"] = time_zone
        return await self._send("PUT", ledger_path(name), responses.ledger, timeout, body)

    async def ledger(self, ledger: str | int, timeout: Timeout = None) -> Ledger:
        """A ledger's definition."""
        return await self._send("GET", ledger_path(ledger), responses.ledger, timeout)

    async def ledgers(self, timeout: Timeout = None) -> list[Ledger]:
        """The defined ledgers that the user may read, by name."""
        return sorted([it async for it in self._list("/ledgers", responses.ledger, timeout)], key=str)

    def ledger_updates(self, ledger: str | int, timeout: Timeout = None) -> AsyncIterator[LedgerUpdate]:
        """Who has set a ledger's chart or time zone, or closed a period, newest first."""
        return self._list(f"{ledger_path(ledger)}/updates", responses.ledger_update, timeout)

    async def trial_balance(self, ledger: str | int, timeout: Timeout = None) -> TrialBalance:
        """The posted debits and credits of a ledger by account code, at one moment. Reads all its accounts."""
        return await self._send("GET", f"{ledger_path(ledger)}/trial-balance", responses.trial_balance, timeout)

    # Reports

    async def chart(self, ledger: str | int, timeout: Timeout = None) -> Chart:
        """A ledger's chart of accounts. Raises `Refused` with `no_such_chart` if it has none."""
        return await self._send("GET", f"{ledger_path(ledger)}/chart", responses.chart, timeout)

    async def set_chart(
        self, ledger: str, lines: Sequence[ChartLine], timeout: Timeout = None, *, closing_code: int | None = None
    ) -> Chart:
        """Replaces a ledger's chart; closed periods keep theirs. Needs a manager.

        An account belongs to the first of up to 200 lines that it matches. Transfers with `closing_code` are closing
        entries, which do not count in a period's profit.
        """
        body = requests.chart(lines)
        if closing_code is not None:
            body["closing_code"] = closing_code
        return await self._send("PUT", f"{ledger_path(ledger)}/chart", responses.chart, timeout, body)

    async def report(
        self,
        ledger: str | int,
        *,
        by: Literal["chart", "code", "name"] | None = None,
        depth: int | None = None,
        match: str | None = None,
        line: str | None = None,
        since: DateOrTime | None = None,
        until: DateOrTime | None = None,
        effective: bool = True,
        balances: bool = True,
        recompute: bool = False,
        timeout: Timeout = None,
    ) -> Report:
        """A ledger's sums from `since` to before `until`, in up to 10,000 lines.

        - `effective=False` counts a transfer at the date of its posting, instead of at its effective date.
        - `by` says what a line is. The default is `chart`, or with `depth`, `name`.
        - `depth` joins the names that share this many of their first segments, which colons separate.
        - `match` selects accounts by a pattern with at most one `*`, such as `customer:*`.
        - `line` selects those of the chart's line with this label, or `unassigned`. They get the line's sign.
        - `balances=False` leaves out `opening` and `closing`, which is much faster for a period long ago.
        - `recompute` reads the postings even if a closing has kept their totals.

        For a long history, raise `timeout`: one attempt gets all of it, up to 15 minutes.
        """
        query = {"by": by, "depth": depth, "match": match, "line": line, "balances": None if balances else "false"}
        query["recompute"] = "true" if recompute else None
        path, period = f"{ledger_path(ledger)}/report", requests.period(since, until, effective)
        period["dates"] = None if effective else "posted"
        return await self._transport.send(Request("GET", path, responses.report, query | period, is_long=True), timeout)

    async def close_period(
        self, ledger: str, before: DateOrTime, *, dry_run: bool = False, timeout: Timeout = None
    ) -> ClosedPeriod:
        """Closes a ledger's periods before a past date, for good. Needs a manager. Repeating it is harmless.

        Transfers with an earlier effective date are then rejected with `period_closed`. Raises `Refused` with
        `already_closed` if a later date is closed. `dry_run` only shows the moment and the figures. It takes as long as
        a few reports, so raise `timeout`; the cluster finishes an accepted closing even if the call ends.
        """
        path, body = f"{ledger_path(ledger)}/close-period", requests.closing(before, dry_run)
        request = Request("POST", path, responses.closed_period, body=body, is_long=True)
        return await self._transport.send(request, timeout)

    async def closing_before(self, ledger: str | int, timeout: Timeout = None) -> datetime | None:
        """The date of a closing that the cluster has accepted and not finished yet, if there is one."""
        return await self._send("GET", f"{ledger_path(ledger)}/closing", responses.closing_before, timeout)

    async def closed_before(self, ledger: str | int, timeout: Timeout = None) -> datetime | None:
        """The date before which a ledger's periods are closed, if any are."""
        return await self._send("GET", f"{ledger_path(ledger)}/closing", responses.closed_before, timeout)

    # Accounts

    async def create(
        self,
        ledger: str,
        name: str,
        *,
        rule: api.Rule = "no_overdraft",
        code: int = 1,
        history: bool = True,
        timeout: Timeout = None,
    ) -> Account:
        """Creates an account. Needs a manager. Repeating it is harmless."""
        body: api.AccountRequest = {"rule": rule, "code": code, "history": history}
        return await self._send("PUT", account_path(ledger, name), responses.account, timeout, body)

    async def account(
        self,
        ledger: str | int,
        name: str,
        *,
        at: DateOrTime | None = None,
        effective: bool = False,
        metadata: bool = False,
        timeout: Timeout = None,
    ) -> Account:
        """An account, linearizably; with `at`, only the balance of everything that was posted before that date.

        `effective=True` goes by effective dates instead. `metadata=True` adds its present metadata.
        """
        query = {"at": requests.date(at, "at"), "include": "metadata" if metadata else None}
        query["dates"] = "effective" if effective else None
        return await self._send("GET", account_path(ledger, name), responses.account, timeout, None, **query)

    async def number(self, ledger: str | int, name: str, timeout: Timeout = None) -> int:
        """The number by which the change stream knows an account."""
        return (await self.account(ledger, name, timeout=timeout)).number

    async def set_closed(self, ledger: str, name: str, closed: bool, timeout: Timeout = None) -> Account:
        """Closes an account with a balance of zero and no holds, or opens it again. Needs a manager."""
        body: api.AccountChange = {"closed": closed}
        return await self._send("PATCH", account_path(ledger, name), responses.account, timeout, body)

    def accounts(
        self,
        ledger: str | int,
        *,
        code: int | None = None,
        by_name: bool = False,
        match: str | None = None,
        timeout: Timeout = None,
    ) -> AsyncIterator[Account]:
        """The accounts of a ledger, or those with a code, in no order. Raises like `search`.

        `by_name` sorts them, and leaves out those without a name. So does `match`, a pattern such as `customer:*`.
        """
        path, order = f"{ledger_path(ledger)}/accounts", "name" if by_name else None
        return self._list(path, responses.account, timeout, code=code, order=order, match=match)

    def holds(self, ledger: str | int, name: str, timeout: Timeout = None) -> AsyncIterator[OpenHold]:
        """The open holds from and for an account, oldest first."""
        return self._list(f"{account_path(ledger, name)}/holds", partial(responses.open_hold, str(ledger)), timeout)

    def updates(
        self,
        ledger: str | int,
        name: str,
        *,
        since: DateOrTime | None = None,
        until: DateOrTime | None = None,
        newest: bool = False,
        timeout: Timeout = None,
    ) -> AsyncIterator[TermsChange]:
        """The changes of an account's freeze, limit and metadata from `since` to before `until`, oldest first."""
        query = requests.period(since, until, effective=False) | {"order": "desc" if newest else None}
        return self._list(f"{account_path(ledger, name)}/updates", responses.terms_change, timeout, **query)

    async def statement(
        self,
        ledger: str | int,
        name: str,
        *,
        since: DateOrTime | None = None,
        until: DateOrTime | None = None,
        effective: bool = False,
        newest: bool = False,
        cursor: str | None = None,
        limit: int = 1000,
        timeout: Timeout = None,
    ) -> Statement:
        """Up to 1,000 of an account's posted transfers from `since` to before `until`, with the balances at both ends.

        `effective` goes by effective dates. For the next page, pass the same arguments, and `next` as `cursor`.
        """
        path = f"{account_path(ledger, name)}/entries"
        query = requests.period(since, until, effective) | {"order": "desc" if newest else None}

        async def page(cursor: str | None, limit: int) -> Statement:
            request = Request("GET", path, responses.statement, query | {"cursor": cursor, "limit": limit})
            return await self._transport.send(request, timeout)

        # A node may end a page early. Only the last one of the caller is short.
        result = await page(cursor, limit)
        while result.next is not None and len(result.entries) < limit:
            more = await page(result.next, limit - len(result.entries))
            closing = result.closing if newest else more.closing
            result = replace(result, closing=closing, entries=result.entries + more.entries, next=more.next)
        return result

    async def read(
        self,
        *,
        accounts: Sequence[tuple[str, str]] = (),
        keys: Sequence[Data] = (),
        scans: Sequence[Scan] = (),
        timeout: Timeout = None,
    ) -> Snapshot:
        """Reads accounts, each as (ledger, name), keys and ranges of keys at one moment: at most 1,000 together."""
        request = Request("POST", "/reads", responses.snapshot, body=requests.reads(accounts, keys, scans))
        return await self._transport.send(request, timeout)

    async def _send(
        self, method: str, path: str, parse: Callable[[Any], R], timeout: Timeout, body: object = None, **query: object
    ) -> R:
        return await self._send_amounts(Request(method, path, lambda it, _: parse(it), query, body), timeout)

    async def _send_amounts(self, request: Request[R], timeout: Timeout) -> R:
        """Makes a call that may have whole `Decimal` amounts, whose spelling depends on their ledger's scale."""
        call = Call(self._transport, timeout)
        while True:
            try:
                return await call.send(request)
            except DrachmaError as error:
                if not requests.drop_points(request.body or request.query, error):
                    raise

    async def _list(self, path: str, parse: Callable[[Any], R], timeout: Timeout, **query: object) -> AsyncIterator[R]:
        def page(body: Any) -> tuple[list[R], str | None]:
            return list(map(parse, body["data"])), body["next"]

        cursor = None
        while True:
            rows, cursor = await self._send("GET", path, page, timeout, None, **query, cursor=cursor)
            for row in rows:
                yield row
            if cursor is None:
                return


class BlockingBooks(Blocking):
    """The calls of `Client.books`: those of `Books`, without `await`."""

    pay = blocking(Books.pay)
    capture = blocking(Books.capture)
    release = blocking(Books.release)
    reverse = blocking(Books.reverse)
    batch = blocking(Books.batch)
    cancel = blocking(Books.cancel)
    get = blocking(Books.get)
    transactions = iterating(Books.transactions)
    transaction_page = blocking(Books.transaction_page)
    search = iterating(Books.search)
    define = blocking(Books.define)
    ledger = blocking(Books.ledger)
    ledgers = blocking(Books.ledgers)
    trial_balance = blocking(Books.trial_balance)
    chart = blocking(Books.chart)
    set_chart = blocking(Books.set_chart)
    report = blocking(Books.report)
    close_period = blocking(Books.close_period)
    closing_before = blocking(Books.closing_before)
    closed_before = blocking(Books.closed_before)
    create = blocking(Books.create)
    account = blocking(Books.account)
    number = blocking(Books.number)
    set_closed = blocking(Books.set_closed)
    accounts = iterating(Books.accounts)
    holds = iterating(Books.holds)
    ledger_updates = iterating(Books.ledger_updates)
    updates = iterating(Books.updates)
    statement = blocking(Books.statement)
    read = blocking(Books.read)
