"""Sends requests, and repeats them over the endpoints. docs/guides/http.md#generate-a-client explains the rules."""

from __future__ import annotations

import json
import os
import random
import re
import ssl
import threading
import time
import weakref
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any, Generic, TypedDict, TypeVar
from urllib.parse import urlencode

import httpx

from . import api
from ._errors import DrachmaError, NotFinal, Refused, Unavailable, Unknown, describe, refusal
from ._io import Connection, Io
from ._slots import FIRST_PAUSE, LONGEST_PAUSE, End, Pool, Slots

R = TypeVar("R")
# In seconds. `None` stands for the default.
Timeout = float | timedelta | None

# The longest `Prefer: wait` that nodes accept, in general and for a report or a closing.
LONGEST_WAIT, LONGEST_REPORT = 30, 900
# Longer waits overflow on some systems.
LONGEST_TIMEOUT = 4e6
# Refusals that are true whatever an earlier attempt did.
SETTLED = ("already_closed", "already_committed", "exists_different")
# Errors that prove that no byte of the request was sent.
UNSENT = (httpx.ConnectError, httpx.ConnectTimeout)
# What a body of another shape makes a parser raise.
MALFORMED = (ArithmeticError, AttributeError, LookupError, RecursionError, TypeError, ValueError)


class Options(TypedDict, total=False):
    """The options of a client: see `Client`."""

    cluster: str | None
    tls: ssl.SSLContext | str | os.PathLike[str] | None
    timeout: Timeout
    attempt_timeout: Timeout
    concurrency: int


@dataclass(frozen=True)
class Raw:
    """A successful response that is not JSON."""

    content: bytes
    headers: Mapping[str, str]


@dataclass
class Request(Generic[R]):
    """A request, and how to read its response. Both readers also get whether the response is a replay."""

    method: str
    # The path after `/v1`.
    path: str
    parse: Callable[[Any, bool], R]
    # Values of `None` are left out.
    query: Mapping[str, object] = field(default_factory=dict)
    # Bytes are sent as they are, and anything else as JSON.
    body: object = None
    # The name of a payment.
    name: str | None = None
    error: Callable[[api.Problem, bool], DrachmaError] = lambda problem, _: refusal(problem)
    # Whether it may take minutes. A retry would begin the work again, so an attempt gets all of the call's time.
    is_long: bool = False
    # Whether `parse` gets a `Raw`.
    is_raw: bool = False
    headers: Mapping[str, str] = field(default_factory=dict)
    # Replaces the advice to repeat a call that has no final answer.
    advice: str | None = None

    @property
    def writes(self) -> bool:
        return self.method != "GET" and self.path != "/reads"

    @property
    def is_slow(self) -> bool:
        return self.is_long or self.path in ("/changes", "/events") or "watch" in self.query


@dataclass
class _Answer(Generic[R]):
    value: R


@dataclass
class _Failure:
    """An attempt without a final answer."""

    text: str
    problem: api.Problem | None = None
    retry_after: float = 0
    cause: Exception | None = None
    # Whether the node has not waited, because it knows that the group is down.
    has_failed_fast: bool = False

    @property
    def code(self) -> str:
        return self.problem["code"] if self.problem else "no_response"


def seconds_of(timeout: Timeout, default: float) -> float:
    """A timeout as a positive number."""
    seconds = timeout.total_seconds() if isinstance(timeout, timedelta) else default if timeout is None else timeout
    if not seconds > 0:
        raise Refused("invalid_request", f"expected a positive number of seconds, got {timeout!r}", "timeout")
    return min(seconds, LONGEST_TIMEOUT)


class Transport:
    """What the calls of a client share."""

    def __init__(self, io: Io, endpoints: str | Sequence[str], token: str, options: Options) -> None:
        # No message repeats these two arguments, because either may contain a secret.
        urls = [url.strip() for url in (endpoints.split(",") if isinstance(endpoints, str) else endpoints)]
        if not urls or not all(map(_is_url, urls)):
            raise Refused("invalid_request", "expected URLs of the HTTP API, as in http://127.0.0.1:7100", "endpoints")
        if not isinstance(token, str) or not re.fullmatch(r"[!-~]+", token.strip()):
            raise Refused("invalid_request", "expected a token from `drachma access token create`", "token")
        if unknown := options.keys() - Options.__annotations__.keys():
            raise TypeError(f"unknown option {min(unknown)}; expected any of {', '.join(Options.__annotations__)}")
        self.io = io
        self.endpoints = [url.rstrip("/").removesuffix("/v1") + "/v1" for url in urls]
        self.authorization = f"Bearer {token.strip()}"
        self.cluster = options.get("cluster") or None
        self.timeout = seconds_of(options.get("timeout"), 30)
        self.attempt_timeout = seconds_of(options.get("attempt_timeout"), 6)
        self.is_closed = False
        # The index of the endpoint at which attempts begin.
        self.preferred = 0
        self._tls = _context(options.get("tls"), any(url.startswith("https") for url in urls))
        # A request takes over a millisecond of processor time, so more of them in flight would only wait for it.
        self._concurrency = options.get("concurrency", 32)
        if type(self._concurrency) is not int or self._concurrency < 1:
            raise Refused("invalid_request", f"expected at least 1, got {self._concurrency!r}", "concurrency")
        self.reset()
        _TRANSPORTS.add(self)

    def reset(self) -> None:
        """Starts without connections and calls."""
        self.lock = threading.Lock()
        self.slots = Slots(self.io, self._concurrency)
        self._idle: list[Connection] = []

    async def send(self, request: Request[R], timeout: Timeout) -> R:
        """Makes a call of one request."""
        return await Call(self, timeout).send(request)

    async def exchange(self, request: httpx.Request, seconds: float) -> tuple[httpx.Response, bytearray]:
        """Sends a request once. The caller has a slot, which bounds the connections."""
        with self.lock:
            connection = self._idle.pop() if self._idle else self.io.connection(self._tls)
        is_kept = False
        try:
            result = await connection.exchange(request, seconds)
            with self.lock:
                if is_kept := not self.is_closed:
                    self._idle.append(connection)
            return result
        finally:
            if not is_kept:
                await connection.close()

    async def close(self) -> None:
        """Closes the idle connections now, and the others when their attempts end."""
        with self.lock:
            self.is_closed, idle, self._idle = True, self._idle, []
        self.slots.close()
        for connection in idle:
            await connection.close()


_TRANSPORTS: weakref.WeakSet[Transport] = weakref.WeakSet()


def _after_fork() -> None:
    """Web servers fork their workers. On an inherited connection, one would read the responses of another."""
    for transport in _TRANSPORTS:
        transport.reset()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)


def _is_url(text: str) -> bool:
    with suppress(httpx.InvalidURL):
        return bool(re.fullmatch(r"https?://[^\s/?#@]+(/[^\s?#]*)?", text)) and (httpx.URL(text).port or 0) < 1 << 16
    return False


def _context(tls: ssl.SSLContext | str | os.PathLike[str] | None, is_used: bool) -> ssl.SSLContext:
    if isinstance(tls, ssl.SSLContext):
        return tls
    try:
        # Loading the system's certificates takes tens of milliseconds.
        return ssl.create_default_context(cafile=tls) if is_used else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    except OSError as error:
        raise Refused("invalid_request", f"cannot load certificates from {tls}: {error}", "tls") from None


class Call:
    """One call of the client, with all its attempts."""

    def __init__(self, transport: Transport, timeout: Timeout) -> None:
        transport.io.check_caller()
        # Whether an attempt without an answer may have taken effect.
        self.in_doubt = False
        self._transport = transport
        self._deadline = time.monotonic() + seconds_of(timeout, transport.timeout)
        self._limit, self._pause = transport.attempt_timeout, FIRST_PAUSE
        self._endpoint = 0
        self._is_retry = False
        # Whether the node is not to wait at all if it knows that the group is down.
        self._fails_fast = False
        # Whether a node has found its group unavailable. Its retries then stay out of the way of other calls.
        self.waits_for_group = False
        # The endpoints that have failed in this round.
        self._tried: set[int] = set()
        # The endpoints that belong to another cluster.
        self._foreign: set[int] = set()

    async def send(self, request: Request[R]) -> R:
        """Repeats a request until a node answers it or the time is up. Raises a `DrachmaError` unless it succeeds."""
        transport, slots = self._transport, self._transport.slots
        # Encoded once, so that every attempt is the same even if the caller changes its objects.
        target, content = _encode(request)
        last = _Failure("it waited for earlier calls, which are slow or fail")
        while True:
            pool = slots.polls if request.is_slow else slots.retries if self.waits_for_group else slots.first
            # Under overload, the oldest call would otherwise be sent just as its time is up.
            if not await slots.take(pool, self._deadline - 0.1 * (self._deadline - time.monotonic())):
                break
            if transport.is_closed:
                slots.give_back(pool, "neutral")
                if not self._is_retry:
                    raise Refused("client_closed", "this client was closed; create a new one")
                break
            began = time.monotonic()
            result = await self._attempt_in(pool, request, target, content)
            if isinstance(result, _Answer):
                return result.value
            if isinstance(result, DrachmaError):
                raise self.doubted(result)
            last = result
            last.text = f"{transport.endpoints[self._endpoint]}: {last.text}"
            # Another attempt would fail after the same work, and hide the node's advice.
            is_too_long = request.is_long and time.monotonic() - began > self._deadline - time.monotonic()
            is_hopeless = last.code == "report_failed" or (last.code == "unavailable" and is_too_long)
            if is_hopeless or not await self.pause(last.retry_after):
                break
        raise _not_final(last, request) from last.cause

    def doubted(self, error: DrachmaError) -> DrachmaError:
        """After an attempt that may have taken effect, a refusal proves nothing: the rights may have changed since."""
        if self.in_doubt and error.problem and error.problem["outcome"] == "refused" and error.code not in SETTLED:
            message = f"An attempt got no answer and may have taken effect. The next got {error}"
            return Unknown(message, error.code, error.problem)
        return error

    async def pause(self, retry_after: float = 0) -> bool:
        """Waits before a retry at another endpoint. False means that there is no time for one."""
        transport, self._is_retry = self._transport, True
        self._tried.add(self._endpoint)
        if len(self._tried) == len(transport.endpoints):
            self._tried.clear()
        seconds = retry_after + self._pause * random.uniform(0.5, 1)
        self._pause = min(2 * self._pause, LONGEST_PAUSE)
        if time.monotonic() + seconds >= self._deadline:
            return False
        await transport.io.signal().wait(seconds)
        return time.monotonic() < self._deadline

    async def _attempt_in(
        self, pool: Pool, request: Request[R], target: str, content: bytes | None
    ) -> _Answer[R] | DrachmaError | _Failure:
        """Makes an attempt in a slot of the pool, and gives the slot back."""
        transport, began = self._transport, time.monotonic()
        end: End = "failed"
        retry_after = 0.0
        try:
            self._endpoint = transport.preferred
            while self._endpoint in self._tried:
                self._endpoint = (self._endpoint + 1) % len(transport.endpoints)
            # When slots are scarce, calls for a group that is down must give theirs back soon.
            is_crowded = 2 * pool.free < pool.size
            is_hurried = is_crowded and not self._is_retry
            self._fails_fast = is_crowded and pool is transport.slots.first
            result = await self._attempt(request, target, content, 1 if is_hurried else LONGEST_WAIT)
            if not isinstance(result, _Failure):
                end = "answered"
                with transport.lock:
                    if transport.preferred in self._tried:
                        transport.preferred = self._endpoint
                return result
            took, retry_after = time.monotonic() - began, result.retry_after
            if took > self._limit / 2:
                self._limit *= 2
            if result.code == "unavailable" and (took >= 0.5 or result.has_failed_fast):
                # The node works, but some group does not.
                end, self.waits_for_group = "neutral", True
                return result
            with transport.lock:
                if transport.preferred == self._endpoint:
                    transport.preferred = (self._endpoint + 1) % len(transport.endpoints)
            return result
        finally:
            transport.slots.give_back(pool, end, retry_after)

    async def _attempt(
        self, request: Request[R], target: str, content: bytes | None, wait: int
    ) -> _Answer[R] | DrachmaError | _Failure:
        # If the response to the first write were lost, its retry could reach another cluster, and pay there too.
        # And a node that hangs must not get all the time of a long request.
        if request.is_long or (request.writes and self._transport.cluster is None):
            health = await self._exchange(Request("GET", "/health", lambda *_: None), "/health", None, wait)
            if not isinstance(health, _Answer):
                return health
        result = await self._exchange(request, target, content, wait)
        if request.writes and isinstance(result, _Failure):
            is_refused = result.problem is not None and result.problem["outcome"] == "refused"
            self.in_doubt |= not is_refused and not isinstance(result.cause, UNSENT)
        return result

    async def _exchange(
        self, request: Request[R], target: str, content: bytes | None, wait: int
    ) -> _Answer[R] | DrachmaError | _Failure:
        transport = self._transport
        limit, wait = (LONGEST_REPORT + 1, LONGEST_REPORT) if request.is_long else (self._limit, wait)
        limit = max(min(limit, self._deadline - time.monotonic()), 0.001)
        prefer = f"wait={min(max(int(limit) - 1, 1), wait)}" + (", fail-fast" if self._fails_fast else "")
        headers = {"Authorization": transport.authorization, "Prefer": prefer, **request.headers}
        if transport.cluster is not None:
            headers["Drachma-Cluster"] = transport.cluster
        if request.name is not None:
            headers["Idempotency-Key"] = request.name
        if content is not None:
            headers["Content-Type"] = (
                "application/octet-stream" if isinstance(request.body, bytes) else "application/json"
            )
        url = transport.endpoints[self._endpoint] + target
        try:
            sent = httpx.Request(request.method, url, headers=headers, content=content)
        except httpx.InvalidURL as error:
            return Refused("invalid_request", str(error))
        try:
            return self._read(request, *await transport.exchange(sent, limit))
        except (httpx.TransportError, OSError, *MALFORMED) as error:
            return _Failure(f"{type(error).__name__}: {error}".removesuffix(": "), cause=error)

    def _read(
        self, request: Request[R], response: httpx.Response, content: bytearray
    ) -> _Answer[R] | DrachmaError | _Failure:
        transport, status, cluster = self._transport, response.status_code, response.headers.get("Drachma-Cluster")
        if not cluster:
            return _Failure(f"status {status} without a Drachma-Cluster header, so not from a node")
        with transport.lock:
            transport.cluster = transport.cluster or cluster
        if cluster != transport.cluster and status != 421:
            return _Failure(f"a response from cluster {cluster} instead of {transport.cluster}")
        is_replay = response.headers.get("Idempotent-Replayed") == "true"
        if response.is_success:
            body = Raw(bytes(content), response.headers) if request.is_raw else json.loads(content)
            return _Answer(request.parse(body, is_replay))
        problem: api.Problem = json.loads(content)
        is_final = problem["outcome"] in ("rejected", "conflict", "refused") and problem["code"] != "request_timeout"
        if problem["code"] == "wrong_cluster":
            self._foreign.add(self._endpoint)
            is_final = len(self._foreign) == len(transport.endpoints)
        if is_final:
            return request.error(problem, is_replay)
        asked = response.headers.get("Retry-After", "")
        retry_after = float(asked) if asked.isdecimal() else 0
        has_failed_fast = response.headers.get("Preference-Applied") == "fail-fast"
        return _Failure(describe(problem), problem, retry_after, has_failed_fast=has_failed_fast)


def encode(body: object) -> bytes:
    """A body as JSON. Raises `Refused` for other values, and for text that is not Unicode."""
    try:
        return json.dumps(body, ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode()
    except (TypeError, ValueError) as error:
        raise Refused("invalid_request", str(error)) from None


def _encode(request: Request[R]) -> tuple[str, bytes | None]:
    try:
        # `str` would show a member of a `(str, Enum)` as `Class.MEMBER`, which selects nothing.
        given = ((name, it.encode() if isinstance(it, str) else it) for name, it in request.query.items())
        query = urlencode({name: value for name, value in given if value is not None})
        content = request.body if isinstance(request.body, bytes | None) else encode(request.body)
        return request.path + (query and f"?{query}"), content
    except (TypeError, ValueError) as error:
        raise Refused("invalid_request", str(error)) from None


def _not_final(last: _Failure, request: Request[R]) -> NotFinal:
    advice = ""
    if request.advice:
        advice = f" {request.advice}"
    elif request.name:
        advice = f" Money may have moved: repeat the call with the name {request.name}, or cancel it."
    elif key := request.headers.get("Idempotency-Key"):
        advice = f" The write may have taken effect: repeat it only with the idempotency key {key}."
    kind = Unavailable if last.code in ("no_response", "unavailable") else Unknown
    return kind(f"No final answer in time ({last.text}).{advice}", last.code, last.problem)
