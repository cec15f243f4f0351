"""Maps accounts and keys to shards and groups."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Container, Iterable

import xxhash

from ._codec import U128, check
from ._messages import GroupNodes, Hash, MapDone, NodeAddress, ShardMap
from ._model import Key

TOP = 1 << 128


def reserved_account(shard: int) -> int:
    """The account that stands for a shard's keys where an account is required."""
    return TOP - 1 - shard


def part_of(key: bytes) -> bytes:
    """The part of a key that determines its shard: the bytes before the first `/`."""
    return key.partition(b"/")[0]


class Routes:
    """One version of the map."""

    def __init__(self, done: MapDone) -> None:
        """Takes over a map from a node."""
        self.map: ShardMap = done.map
        self.members: dict[int, GroupNodes] = {one.group: one for one in done.groups}
        # The nodes that may lead each open group: its voters, except for witnesses.
        self.groups: dict[int, tuple[int, ...]] = {
            one.group: tuple(node for node in one.nodes if node not in one.witnesses) for one in done.groups
        }
        self._done = done
        self.addresses: dict[int, str] = {one.node: one.address for one in done.nodes}

    @classmethod
    def of_map(cls, shard_map: ShardMap) -> Routes:
        """Routes that know shards but no nodes."""
        groups: tuple[GroupNodes, ...] = ()
        nodes: tuple[NodeAddress, ...] = ()
        return cls(MapDone(shard_map, groups, nodes, ""))

    def merged(self, done: MapDone, failed: Container[int] = ()) -> Routes | None:
        """These routes with the news of another map; `None` if it has none.

        Each map may know something that the other does not. So owners are merged by the greater term, and members by
        the greater version. Nodes may know each other by different addresses: only those of `failed` are replaced.
        """
        known, other = self.map, done.map
        if other.layout != known.layout or not len(other.owners) == len(other.terms) == len(other.guests) == self.shards:
            return None
        pairs = zip(*(zip(one.terms, one.owners, one.guests, strict=True) for one in (known, other)), strict=True)
        terms, owners, guests = zip(*(its if its[0] > mine[0] else mine for mine, its in pairs), strict=True)
        moves = sum(terms) - sum(known.terms)
        closed = tuple(sorted({*self._done.closed, *done.closed}))
        removed = tuple(sorted({*self._done.removed, *done.removed}))
        members = self.members | {
            one.group: one
            for one in done.groups
            if one.group not in self.members or one.version > self.members[one.group].version
        }
        addresses = self.addresses | {
            one.node: one.address for one in done.nodes if one.node not in self.addresses or one.node in failed
        }
        merged = MapDone(
            ShardMap(known.epoch + moves, known.layout, owners, terms, guests),
            tuple(one for group, one in members.items() if group not in closed),
            tuple(NodeAddress(node, address) for node, address in addresses.items() if node not in removed),
            done.name,
            closed,
            removed,
        )
        return None if merged == self._done else Routes(merged)

    def readers(self, group: int) -> tuple[int, ...]:
        """The nodes that serve reads from any replica: those that may lead, and the read-only members."""
        return self.groups[group] + self.members[group].read_only if group in self.groups else ()

    def with_data(self) -> set[int]:
        """The groups that may have data: the open ones, and all owners of shards."""
        return {*self.groups, *self.map.owners}

    def is_gone(self, group: int) -> bool:
        """Whether a group is closed, and the map knows where its shards have gone."""
        return group in self._done.closed and group not in self.map.owners

    @property
    def epoch(self) -> int:
        """The version of this map: it grows with every move that the client learns of."""
        return self.map.epoch

    @property
    def shards(self) -> int:
        """The number of shards."""
        return len(self.map.owners)

    def shard_of_account(self, account: int) -> int | None:
        """The shard of an account; `None` if its id is outside all ranges."""
        check(U128, account, "account")
        if TOP - 1 - account < self.shards:
            return TOP - 1 - account
        layout = self.map.layout
        if isinstance(layout, Hash):
            prefix = account >> layout.locality_bits
            return xxhash.xxh3_64_intdigest(prefix.to_bytes(16, "big")) % layout.shards
        shard = bisect_left(layout.ranges, account, key=lambda one: one.last)
        return shard if shard < self.shards and layout.ranges[shard].first <= account else None

    def shard_of_key(self, key: bytes) -> int:
        """The shard of a key, with both layouts."""
        check(Key, key, "key")
        return xxhash.xxh3_64_intdigest(part_of(key)) % self.shards

    def group_of_account(self, account: int) -> int | None:
        """The group of an account; `None` if it belongs to no shard."""
        shard = self.shard_of_account(account)
        return None if shard is None else self.map.owners[shard]

    def by_group(self, shards: Iterable[int]) -> dict[int, set[int]]:
        """The groups of some shards, each with those that it owns."""
        groups: dict[int, set[int]] = {}
        for shard in shards:
            groups.setdefault(self.map.owners[shard], set()).add(shard)
        return groups

    def group_of_key(self, key: bytes) -> int:
        """The group of a key."""
        return self.map.owners[self.shard_of_key(key)]
