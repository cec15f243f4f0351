"""A receiver of webhooks that verifies them with the standard's own library.

    receiver.py PORT SECRET LOG [CERTIFICATE KEY]

It appends each verified event to LOG before it answers. The metadata of a payment can make it misbehave:
`fault` is what it does at the first attempt, or with `always` at every one until the file LOG.fixed exists.
"""

from __future__ import annotations

import json
import ssl
import sys
import threading
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from standardwebhooks import Webhook, WebhookVerificationError

PORT, SECRET, LOG, *TLS = sys.argv[1:]
seen: set[str] = set()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        try:
            event = Webhook(SECRET).verify(body, dict(self.headers))
        except WebhookVerificationError:
            return self.answer(401)
        assert event["id"] == self.headers["webhook-id"]
        metadata = event["data"].get("metadata", {})
        is_lasting = "always" in metadata and not Path(f"{LOG}.fixed").exists()
        fault = metadata.get("fault") if event["id"] not in seen or is_lasting else None
        seen.add(event["id"])
        if fault == "hang":
            threading.Event().wait()
        if fault and fault != "endless" and self.path == "/hook":
            return self.answer(int(fault))
        time.sleep(0.02)  # Work, during which a kill loses the event.
        with Path(LOG).open("a") as log:
            log.write(json.dumps(event | {"path": self.path}) + "\n")
        return self.answer_endlessly() if fault == "endless" else self.answer(204)

    def do_GET(self) -> None:
        """A sender that follows a redirect would take this for a delivery."""
        self.answer(200)

    def answer(self, status: int) -> None:
        self.send_response(status)
        self.send_header("Location", "/elsewhere")
        if status == 429:
            self.send_header("Retry-After", "1")
        self.send_header("Content-Length", "0")
        self.end_headers()

    def answer_endlessly(self) -> None:
        self.close_connection = True
        self.send_response(200)
        self.end_headers()
        with suppress(OSError):
            while True:
                self.wfile.write(b"x" * 4096)


ThreadingHTTPServer.request_queue_size = 128
server = ThreadingHTTPServer(("127.0.0.1", int(PORT)), Handler)
if TLS:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*TLS)
    server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
