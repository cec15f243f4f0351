// A fake node. Responses have the form of those in clients/tests/retries.json.

import { once } from "node:events";
import { type IncomingMessage, createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import type { TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Drachma, type Options } from "drachma";

export interface Response {
  status?: number;
  headers?: Record<string, string>;
  body?: unknown;
  fault?: "cut" | "half" | "silence";
  delayMs?: number;
}

export interface Seen {
  request: IncomingMessage;
  body: string;
}

/** A node that gives these responses in turn, a client of it, and the requests that it has received. */
export async function fake(t: TestContext, responses: Response[], options: Partial<Options> = {}, aIsClosed = false) {
  const seen: Seen[] = [];
  const server = createServer(async (request, response) => {
    const body = await text(request).catch(() => undefined);
    if (body === undefined || request.url!.startsWith("/hung")) return;
    const latest = () => responses[Math.min(seen.length, responses.length) - 1]!;
    const isHealth = request.url!.endsWith("/health");
    // After a 421, `fetch` itself sends the request once more.
    const isResent = seen.at(-1)?.request.url === request.url && latest().status === 421;
    if (!isHealth && !isResent) seen.push({ request, body });
    const given: Response = isHealth ? { body: {} } : latest();
    if (given.fault === "cut") request.socket.destroy();
    if (given.fault === "half")
      request.socket.end("HTTP/1.1 201 Created\r\nDrachma-Cluster: c1\r\nContent-Length: 9\r\n\r\n{");
    if (given.fault) return;
    if (given.delayMs) await sleep(given.delayMs);
    response.writeHead(given.status ?? 200, given.headers ?? { "Drachma-Cluster": "c1" });
    response.end(typeof given.body === "string" ? given.body : JSON.stringify(given.body));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const endpoints = [aIsClosed ? "http://127.0.0.1:2" : `${url}/a`, `${url}/b/v1/`];
  return {
    drachma: new Drachma({ endpoints, token: "drm_secret\n", attemptTimeoutMs: 30_000, ...options }),
    seen,
    url,
  };
}
