"""Errors that requests may raise."""

from __future__ import annotations

from ._base import DrachmaError, InvalidRequest
from ._messages import Refusal
from ._model import Outcome, Reason

__all__ = [
    "ConnectionLost",
    "Denied",
    "Differ",
    "DrachmaError",
    "IdConflict",
    "IdentityError",
    "InvalidRequest",
    "NotFinal",
    "Rejected",
    "SaidGoodbye",
    "TooSlow",
    "Unavailable",
    "Unknown",
]

_ADVICE = {
    Reason.EXCEEDS_CREDITS: "the debit account has too little available",
    Reason.EXCEEDS_DEBITS: "the credit account may not have more credits than debits",
    Reason.NO_SUCH_ACCOUNT: "create both accounts first, with `create_accounts`",
    Reason.SAME_ACCOUNT: "debit and credit must be two accounts",
    Reason.ZERO_AMOUNT: "the amount must be at least 1",
    Reason.LEDGER_MISMATCH: "both accounts must be in the transfer's `ledger`",
    Reason.CLOSED: "an account is closed; `open_account` opens it",
    Reason.ZERO_ID: "give each payment its own id, from `new_id`",
    Reason.CANCELLED: "the id was cancelled; a new payment needs a new id",
}


class Rejected(DrachmaError):
    """Final: it did not take effect, and never will."""

    def __init__(self, reason: Reason, replayed: bool = False) -> None:
        """Stores the reason, and whether it was rejected before this request arrived."""
        advice = _ADVICE.get(reason)
        super().__init__(f"rejected: {reason}" + (f" ({advice})" if advice else ""))
        self.reason = reason
        self.replayed = replayed


class IdConflict(DrachmaError):
    """The id belongs to another transfer or transaction. Final for this one, which did not take effect.

    `outcome` is that of the other one, or `None` if it was not known in time. Money may have moved under this id: if
    the other one was an earlier attempt of the same payment, do not send the payment under a new id.
    """

    def __init__(self, id: int, outcome: Outcome | None = None) -> None:  # noqa: A002
        """Stores the id, and the outcome of the other transfer."""
        self.id = id
        self.outcome = outcome

    def __str__(self) -> str:
        """Includes what to do."""
        if self.outcome is None:
            became = "its outcome is not known yet: look it up"
        elif isinstance(self.outcome, Reason):
            became = f"it was rejected: {self.outcome}"
        else:
            became = "it was committed"
        return (
            f"id {self.id:032x} was used before, with other content; {became}. If this is the same payment, send it "
            "with the same content, ids within it included; only a new payment needs a new id"
        )


class OtherAccount(DrachmaError):
    """An id was looked up or cancelled under the wrong account: money has moved under it, and it belongs to `account`.

    Nothing was cancelled.
    """

    def __init__(self, id: int, account: int) -> None:  # noqa: A002
        """Stores the id, and the account under which it has committed."""
        super().__init__(
            f"id {id:032x} has committed under account {account}: an id belongs to the account that is debited"
        )
        self.id = id
        self.account = account


class NotFinal(DrachmaError):
    """No response in time: it may have taken effect, or still may. Repeat it under the same id, or cancel the id."""


class Unavailable(NotFinal):
    """Fewer than a majority of a group's nodes could be reached."""


class Unknown(NotFinal):
    """The deadline passed for another reason."""


class Denied(DrachmaError):
    """The user lacks a right, so this attempt had no effect, and the id is not used up.

    It is not final: an earlier attempt, made while the user had other rights, may have taken effect.
    """

    def __str__(self) -> str:
        """Includes what to do."""
        return "denied: the user lacks the role, a ledger or a part of keys; `drachma whoami` shows its rights"


class Differ(DrachmaError):
    """Replicas have different values at the same version: `drachma audit` shows which."""


class ConnectionLost(DrachmaError):
    """The connection failed, broke, or fell silent."""


class IdentityError(ConnectionLost):
    """The identity file is unusable, a node refuses it, or a node cannot prove that it belongs to the cluster."""


class TooSlow(ConnectionLost):
    """There was no response in time."""


class SaidGoodbye(ConnectionLost):
    """The node closed the connection, and said why."""

    def __init__(self, refusal: Refusal, text: str) -> None:
        """Stores the node's reason."""
        super().__init__(f"goodbye: {refusal}: {text}")
        self.refusal = refusal
        self.text = text

    @property
    def fault(self) -> bool:
        """Whether this client is at fault, so that repeating the request does not help."""
        return self.refusal in (Refusal.TOO_LARGE, Refusal.MALFORMED)

    @property
    def forever(self) -> bool:
        """Whether this node will never serve this client."""
        return self.refusal in (Refusal.VERSION, Refusal.CLUSTER, Refusal.STRANGER)
