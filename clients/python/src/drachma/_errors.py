"""The errors of all calls, and the reasons of rejections."""

from __future__ import annotations

from enum import Enum
from typing import Any

from . import api


class Word(str, Enum):
    """An enumeration whose members equal their text, and print as it."""

    __str__ = str.__str__


class Reason(Word):
    """Why a payment was rejected. docs/reference/errors.md explains each."""

    ACCOUNTS_LIMIT = "accounts_limit"
    CANCELLED = "cancelled"
    CLOSED = "closed"
    CONDITION = "condition"
    EXCEEDS_CREDITS = "exceeds_credits"
    EXCEEDS_DEBITS = "exceeds_debits"
    EXCEEDS_PENDING_AMOUNT = "exceeds_pending_amount"
    EXCEEDS_REVERSIBLE = "exceeds_reversible"
    EXISTS_DIFFERENT = "exists_different"
    FROZEN = "frozen"
    HOLDS_LIMIT = "holds_limit"
    KEY_BYTES_LIMIT = "key_bytes_limit"
    LEDGER_MISMATCH = "ledger_mismatch"
    NO_FLOOR = "no_floor"
    NO_SUCH_ACCOUNT = "no_such_account"
    NO_SUCH_TRANSACTION = "no_such_transaction"
    NOT_A_HOLD = "not_a_hold"
    NOT_A_NUMBER = "not_a_number"
    NOT_REVERSIBLE = "not_reversible"
    OVERFLOW = "overflow"
    PENDING_ALREADY_POSTED = "pending_already_posted"
    PENDING_ALREADY_VOIDED = "pending_already_voided"
    PENDING_EXPIRED = "pending_expired"
    PENDING_NOT_FOUND = "pending_not_found"
    PERIOD_CLOSED = "period_closed"
    SAME_ACCOUNT = "same_account"
    TOO_LARGE = "too_large"
    # Also any reason of a later version. The error's `code` has its text.
    OTHER = "rejected"

    @classmethod
    def _missing_(cls, value: object) -> Reason:
        return cls.OTHER


class DrachmaError(Exception):
    """The base of all errors. `code` is a stable word for programs; `problem` is the node's response, if any."""

    def __init__(self, message: str, code: str, problem: api.Problem | None = None) -> None:
        """Stores the code and the problem."""
        super().__init__(message)
        self.code = code
        self.problem = problem

    def __reduce__(self) -> tuple[Any, ...]:
        """Lets task queues and process pools pickle it, although subclasses take other arguments."""
        return _blank, (type(self), *self.args), self.__dict__


def _blank(kind: type[DrachmaError], *arguments: object) -> DrachmaError:
    return kind.__new__(kind, *arguments)


class Rejected(DrachmaError):
    """Final: it did not take effect, and never will. `replayed` says that the rejection existed before."""

    reason: Reason
    replayed: bool


class InvalidRequest(DrachmaError):
    """This call had no effect, and repeating it does not help."""


class Refused(InvalidRequest):
    """This call had no effect, and left the name free. An earlier call may have committed.

    `code` is one of docs/reference/errors.md, such as `invalid_amount`, `no_such_account` or `unauthenticated`.
    `field` is the parameter at fault, or points to the part of the request, as in `/transfers/0/amount`.
    """

    def __init__(self, code: str, detail: str, field: str | None = None, problem: api.Problem | None = None) -> None:
        """Stores the code and the field."""
        super().__init__(f"{code} at {field}: {detail}" if field else f"{code}: {detail}", code, problem)
        self.field = field


class Denied(DrachmaError):
    """The user lacks a right, so this call had no effect. An earlier call, with other rights, may have committed."""


class NotFinal(DrachmaError):
    """It may have taken effect, or still may. Repeat the call with the same name, or cancel the name."""


class Unavailable(NotFinal):
    """No node responded in time, or a group has no quorum."""


class Unknown(NotFinal):
    """There is no final answer for another reason, such as overload, or a refusal after a lost response."""


def describe(problem: api.Problem) -> str:
    """A problem in one line."""
    return f"{problem['code']}: {problem['detail']}"


def field_of(problem: api.Problem | api.Transaction) -> str | None:
    """The part of the request that is at fault."""
    return problem.get("pointer", "").removeprefix("#") or None


def refusal(problem: api.Problem, kind: type[Refused] = Refused) -> DrachmaError:
    """The error for a problem that had no effect."""
    if problem["code"] == "denied":
        return Denied(describe(problem), "denied", problem)
    return kind(problem["code"], problem["detail"], field_of(problem) or problem.get("parameter"), problem)
