"""The operator calls that the client's tests use."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Union

from ._codec import U32, U64, Growing, Name, Record, Tagged
from ._model import Account, GroupId, NodeId, Outcome, ReplicaId, Slot, TxnId


@dataclass(frozen=True, slots=True)
class AccountsCall(Growing):
    """A page of accounts."""

    from_: U64
    limit: U32
    changed: bool
    reserved: bool


@dataclass(frozen=True, slots=True)
class AccountsPage(Growing):
    """A page of accounts, from the node's applied state."""

    accounts: tuple[Account, ...]
    next: U64 | None
    applied: Slot


@dataclass(frozen=True, slots=True)
class ActorStatus(Growing):
    """The status of a role."""

    group: GroupId
    role: str
    depth: U64
    handled: U64


@dataclass(frozen=True, slots=True)
class Counter(Growing):
    """A counter of a node."""

    name: str
    value: U64


@dataclass(frozen=True, slots=True)
class NodeStatusCall(Growing):
    """Requests a node's status."""


@dataclass(frozen=True, slots=True)
class NodeStatus(Growing):
    """The status of a node."""

    node: NodeId
    process: U32
    uptime: U64
    actors: tuple[ActorStatus, ...]
    counters: tuple[Counter, ...]


@dataclass(frozen=True, slots=True)
class OutcomesCall(Growing):
    """Requests the outcomes of several ids."""

    ids: tuple[TxnId, ...]


@dataclass(frozen=True, slots=True)
class OutcomesPage(Growing):
    """The outcomes of several ids."""

    outcomes: tuple[Outcome | None, ...]
    applied: Slot
    by: tuple[str | None, ...] = ()


@dataclass(frozen=True, slots=True)
class LeaderTransferCall(Growing):
    """Transfers the group's leadership to a node; without one, to the most up-to-date follower."""

    target: NodeId | None


class LeaderTransferEnd(Name):
    """The result of a leader transfer."""

    MOVED = 1
    ALREADY = 2
    NOT_MEMBER = 3
    DOWN = 4
    LAGGING = 5
    NOT_TAKEN = 6
    BUSY = 7


@dataclass(frozen=True, slots=True)
class Ballot(Record):
    """A ballot of an election."""

    round: U64
    replica: ReplicaId


@dataclass(frozen=True, slots=True)
class LeaderTransferDone(Growing):
    """The result of a leader transfer, and the present leader."""

    end: LeaderTransferEnd
    leader: NodeId
    ballot: Ballot


@dataclass(frozen=True, slots=True)
class ReplaceDiskCall(Growing):
    """Makes a node with a replaced disk a member of the group again."""

    node: NodeId


class ReplaceDiskEnd(Name):
    """The result of replacing a disk."""

    ADMITTED = 1
    ALREADY = 2
    NOT_MEMBER = 3
    DOWN = 4
    NO_QUORUM = 5
    BUSY = 6


@dataclass(frozen=True, slots=True)
class ReplaceDiskDone(Growing):
    """The result of replacing a disk, the replica's new id, and the leader."""

    end: ReplaceDiskEnd
    replica: ReplicaId | None
    leader: NodeId
    ballot: Ballot


OperatorCall = Annotated[
    Union[NodeStatusCall, AccountsCall, OutcomesCall, LeaderTransferCall, ReplaceDiskCall],
    Tagged({3: NodeStatusCall, 4: AccountsCall, 10: OutcomesCall, 12: LeaderTransferCall, 14: ReplaceDiskCall}),
]


OperatorAnswer = Annotated[
    Union[NodeStatus, AccountsPage, OutcomesPage, LeaderTransferDone, ReplaceDiskDone],
    Tagged({3: NodeStatus, 4: AccountsPage, 10: OutcomesPage, 12: LeaderTransferDone, 14: ReplaceDiskDone}),
]
