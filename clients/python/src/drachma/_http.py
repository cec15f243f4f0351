"""Reads from the HTTP API, with retries over the endpoints. docs/guides/generate-a-client.md explains the rules."""

from __future__ import annotations

import json
import random
import re
import ssl
import time
from collections.abc import Sequence
from contextlib import closing
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any
from urllib.parse import urlsplit

from ._errors import InvalidRequest, Unavailable

Json = dict[str, Any]

FIRST_ATTEMPT = 6.0
FIRST_PAUSE, LONGEST_PAUSE = 0.05, 2.0
LONGEST_WAIT = 30
# Far above any page.
LONGEST_RESPONSE = 256 << 20


class Transport:
    """Blocking requests that change nothing."""

    def __init__(
        self, endpoints: str | Sequence[str], token: str, cluster: str | None, tls: ssl.SSLContext | None
    ) -> None:
        """Sends nothing."""
        urls = [url.strip() for url in (endpoints.split(",") if isinstance(endpoints, str) else endpoints)]
        if not urls or not all(re.fullmatch(r"https?://[^\s/?#@]+(/[^\s?#]*)?", url) for url in urls):
            raise InvalidRequest(f"endpoints must be one or more URLs such as http://127.0.0.1:7100, got {endpoints!r}")
        if not re.fullmatch(r"[!-~]+", token.strip()):
            raise InvalidRequest("token must be one from `drachma token create`")
        self._endpoints = [urlsplit(url.rstrip("/").removesuffix("/v1") + "/v1") for url in urls]
        self._token, self._cluster, self._tls = token.strip(), cluster, tls
        self._preferred = 0

    def get(self, path: str, timeout: float) -> tuple[bool, Json]:
        """Whether a node accepted the request, and its response or final problem. Raises `Unavailable` at the end."""
        deadline, limit, pause = time.monotonic() + timeout, FIRST_ATTEMPT, FIRST_PAUSE
        foreign = set()
        while True:
            began, endpoint, asked = time.monotonic(), self._preferred, 0
            try:
                is_ok, body, asked = self._exchange(endpoint, path, max(min(limit, deadline - began), 0.001))
            except (OSError, HTTPException, ValueError) as error:
                last = f"{type(error).__name__}: {error}"
            else:
                if is_ok:
                    return True, body
                last = f"{body['code']}: {body.get('detail')}"
                if body["code"] == "wrong_cluster":
                    foreign.add(endpoint)
                    if len(foreign) == len(self._endpoints):
                        return False, body
                elif body.get("outcome") != "unknown" and body["code"] != "request_timeout":
                    return False, body
            if time.monotonic() - began > limit / 2:
                limit *= 2
            self._preferred = (endpoint + 1) % len(self._endpoints)
            wait, pause = asked + random.uniform(pause / 2, pause), min(2 * pause, LONGEST_PAUSE)
            if time.monotonic() + wait >= deadline:
                where = self._endpoints[endpoint].geturl()
                raise Unavailable(f"no answer within {timeout:g} s; last attempt, at {where}: {last}")
            time.sleep(wait)

    def _exchange(self, endpoint: int, path: str, limit: float) -> tuple[bool, Json, int]:
        """Sends a request once, and also returns `Retry-After`. Raises unless a node of the cluster responds."""
        url = self._endpoints[endpoint]
        wait = min(max(int(limit) - 1, 1), LONGEST_WAIT)
        headers = {"Authorization": f"Bearer {self._token}", "Prefer": f"wait={wait}"}
        if self._cluster:
            headers["Drachma-Cluster"] = self._cluster
        if url.scheme == "https":
            self._tls = self._tls or ssl.create_default_context()
            connection: HTTPConnection = HTTPSConnection(url.netloc, timeout=limit, context=self._tls)
        else:
            connection = HTTPConnection(url.netloc, timeout=limit)
        with closing(connection):
            connection.request("GET", url.path + path, headers=headers)
            with connection.getresponse() as response:
                status, cluster = response.status, response.getheader("Drachma-Cluster")
                if not cluster:
                    raise ValueError(f"status {status} without a Drachma-Cluster header, so not from a node")
                self._cluster = self._cluster or cluster
                if cluster != self._cluster and status != 421:
                    raise ValueError(f"a response from cluster {cluster} instead of {self._cluster}")
                body, asked = json.loads(response.read(LONGEST_RESPONSE)), response.getheader("Retry-After", "")
        if not isinstance(body, dict) or (status != 200 and "code" not in body):
            raise ValueError(f"status {status} with an unexpected body")
        return status == 200, body, int(asked) if asked.isdecimal() else 0
