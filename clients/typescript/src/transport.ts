// Sends requests, and repeats them over the endpoints. docs/guides/http.md#generate-a-client explains the rules.

import { unchanged } from "./check.js";
import { NotFinalError, errorOf } from "./errors.js";
import { Backoff, Lease, Slots } from "./slots.js";
import type { Problem } from "./types.js";

/** How to reach a cluster. */
export interface Options {
  /** The URLs of one or more nodes, such as `http://127.0.0.1:7100`. The client uses the first until it fails, then the next. */
  endpoints: string | readonly string[];
  /** A token from `drachma access token create`. */
  token: string;
  /** The cluster's id, so that no other cluster accepts a request. Default: that of the first node that responds. */
  cluster?: string;
  /** The time limit of a call with all its attempts, in milliseconds. Default: 30,000. */
  timeoutMs?: number;
  /** The time limit of a call's first attempt, in milliseconds. It doubles after an attempt that was too slow. Default: 6,000. */
  attemptTimeoutMs?: number;
  /**
   * The most attempts in progress at once; further calls wait. Retries for a group that is down may have a
   * quarter as many in addition, and so may streams, watches and reports together. Default: 128.
   */
  concurrency?: number;
  /** Replaces the global `fetch`, for example to trace requests. It must not retry. */
  fetch?: typeof fetch;
}

/** Options of a single call. In a list, they apply to each page. */
export interface CallOptions {
  /** Overrides the client's `timeoutMs`. */
  timeoutMs?: number;
  /** Ends the call with a `NotFinalError`. That does not cancel a payment. */
  signal?: AbortSignal;
}

export interface Request {
  method: "GET" | "POST" | "PUT" | "PATCH" | "DELETE";
  /** The path after `/v1`, with the query. */
  path: string;
  /** Bytes are sent as they are, and anything else as JSON. */
  body?: unknown;
  name?: string;
  headers?: Record<string, string>;
  /** Whether it can change anything. */
  writes?: boolean;
  /** Whether the node holds it until there is something new. */
  polls?: boolean;
  /** Whether it may take minutes. A retry would begin the work again, so an attempt gets all of the call's time. */
  isLong?: boolean;
  /** What a successful response has instead of JSON: text, or a key's value with its ETag. */
  returns?: "csv" | "value";
  /** Whether a response without the cursor `watch` counts as none. */
  needsWatch?: boolean;
  /** Replaces the advice to repeat a call that has no final answer. */
  advice?: string;
}

/** A node's response. The body of a successful one is parsed JSON, CSV text, or the bytes of a value. */
export interface Answer<Body> {
  body: Body;
  headers: Headers;
  problem?: Problem;
}

type Content = string | Uint8Array<ArrayBuffer> | undefined;

/** A node that takes this long to report `unavailable` has waited for a group. */
const WAITED_MS = 500;
const LONGEST_WAIT_SECONDS = 30;
const LONGEST_REPORT_SECONDS = 900;
/** A longer timer would fire at once. */
const LONGEST_TIMER_MS = 2 ** 31 - 1;
/** Errors of Node.js that prove that no byte of the request was sent. Elsewhere, every failure leaves a doubt. */
const UNSENT = ["ECONNREFUSED", "ENOTFOUND", "EAI_AGAIN", "UND_ERR_CONNECT_TIMEOUT"];

/** What the calls of a client share. */
export class Transport {
  readonly endpoints: string[];
  readonly authorization: string;
  readonly timeoutMs: number;
  readonly attemptTimeoutMs: number;
  readonly fetch: typeof fetch;
  readonly slots: Slots;
  cluster: string | undefined;
  /** The index of the endpoint at which calls begin. */
  preferred = 0;

  constructor(options: Options) {
    const {
      endpoints,
      token,
      cluster,
      timeoutMs = 30_000,
      attemptTimeoutMs = 6_000,
      concurrency = 128,
      fetch,
    } = options;
    const urls = (typeof endpoints === "string" ? endpoints.split(",") : (endpoints ?? [])).map((url) => url.trim());
    if (urls.length === 0 || !urls.every((url) => /^https?:\/\/[^\s/?#@]+(\/[^\s?#]*)?$/.test(url))) {
      throw new TypeError("endpoints must be one or more URLs such as http://127.0.0.1:7100");
    }
    if (!/^[!-~]+$/.test(token?.trim() ?? ""))
      throw new TypeError("token must be one from `drachma access token create`");
    if (!(timeoutMs > 0 && attemptTimeoutMs > 0)) throw new TypeError("timeouts must be positive");
    if (!Number.isInteger(concurrency) || concurrency < 1)
      throw new TypeError("concurrency must be a positive integer");
    this.slots = new Slots(concurrency);
    this.endpoints = urls.map((url) => url.replace(/(\/v1)?\/*$/, "/v1"));
    this.authorization = `Bearer ${token.trim()}`;
    this.cluster = cluster || undefined;
    this.timeoutMs = timeoutMs;
    this.attemptTimeoutMs = attemptTimeoutMs;
    this.fetch = fetch ?? ((url, init) => globalThis.fetch(url, init));
  }
}

/** One call of the client, with all its attempts. */
export class Call {
  /** Whether an attempt without an answer may have taken effect. A refusal then proves nothing. */
  inDoubt = false;
  /** Whether a node has found its group unavailable. Its retries then stay out of the way of other calls. */
  waitsForGroup = false;
  readonly #transport: Transport;
  readonly #signal: AbortSignal | undefined;
  readonly #deadline: number;
  readonly #backoff = new Backoff();
  /** The endpoints that have failed in this round. */
  readonly #tried = new Set<number>();
  #endpoint = 0;
  #attemptMs: number;
  #isRetry = false;
  /** Whether the node is to give up soon, so that calls for a group that is down do not take all slots. */
  #isHurried = false;
  /** Whether the node is not to wait at all if it knows that the group is down. */
  #failsFast = false;

  constructor(transport: Transport, options: CallOptions = {}) {
    this.#transport = transport;
    this.#signal = options.signal;
    this.#deadline = performance.now() + (options.timeoutMs ?? transport.timeoutMs);
    this.#attemptMs = transport.attemptTimeoutMs;
  }

  /** Repeats a request until a node answers it or the time is up. Throws a `DrachmaError` unless it succeeds. */
  async send<Body>(request: Request): Promise<Answer<Body>> {
    // Serialised once, so that every attempt has the same body even if the caller changes its object.
    const body =
      request.body instanceof Uint8Array ? (request.body as Content) : JSON.stringify(request.body, unchanged);
    const { slots, endpoints } = this.#transport;
    const foreign = new Set<number>();
    let problem: Problem | undefined, cause: unknown;
    let last = "The call ended before it was its turn.";
    for (;;) {
      const pool = request.polls || request.isLong ? slots.changes : this.waitsForGroup ? slots.retries : slots.first;
      const lease = new Lease(pool);
      if (!(await this.#enter(lease, request))) break;
      this.#chooseEndpoint();
      this.#isHurried = !this.#isRetry && pool.isCrowded;
      this.#failsFast = pool === slots.first && pool.isCrowded;
      const began = performance.now();
      let answer: Answer<Body> | undefined;
      cause = undefined;
      try {
        answer = await this.#attempt<Body>(request, body);
      } catch (error) {
        cause = error;
      }
      problem = answer?.problem;
      if (problem?.code === "wrong_cluster") foreign.add(this.#endpoint);
      const hasOtherEndpoint = problem?.code === "wrong_cluster" && foreign.size < endpoints.length;
      if (answer && problem?.outcome !== "unknown" && problem?.code !== "request_timeout" && !hasOtherEndpoint) {
        if (this.#tried.has(this.#transport.preferred)) this.#transport.preferred = this.#endpoint;
        slots.answered(lease);
        if (problem) throw errorOf(problem, this.inDoubt);
        return answer;
      }
      const tookMs = performance.now() - began;
      const askedMs = Math.max(Number(answer?.headers.get("Retry-After")) || 0, 0) * 1000;
      const hasFailedFast = answer?.headers.get("Preference-Applied") === "fail-fast";
      if (problem?.code === "unavailable" && (tookMs >= WAITED_MS || hasFailedFast)) {
        // The node works, and may serve calls for other groups.
        pool.release(lease);
        this.waitsForGroup = true;
      } else {
        if (this.#transport.preferred === this.#endpoint && !this.#signal?.aborted) {
          this.#transport.preferred = (this.#endpoint + 1) % endpoints.length;
        }
        slots.close(lease, askedMs);
      }
      const why = problem ? `${problem.code}: ${problem.detail}` : describe(cause);
      last = `Last attempt, at ${endpoints[this.#endpoint]}: ${why}`;
      // Another attempt would fail after the same work, and hide the node's advice.
      const isTooLong =
        request.isLong && problem?.code === "unavailable" && tookMs > this.#deadline - performance.now();
      if (isTooLong || problem?.code === "report_failed") break;
      if (tookMs > this.#attemptMs / 2) this.#attemptMs *= 2;
      if (!(await this.pause(askedMs))) break;
    }
    throw new NotFinalError(
      `No final answer.${adviceFor(request)} ${last}`,
      problem ?? "no_response",
      cause ?? this.#signal?.reason,
    );
  }

  /** Waits before a retry at another endpoint. Returns false if there is no time for one. */
  async pause(askedMs = 0): Promise<boolean> {
    const signal = this.#signal;
    if (signal?.aborted) return false;
    this.#isRetry = true;
    if (this.#tried.add(this.#endpoint).size === this.#transport.endpoints.length) this.#tried.clear();
    const ms = askedMs + this.#backoff.next();
    if (!(performance.now() + ms < this.#deadline)) return false;
    await sleep(ms, signal);
    return !signal?.aborted;
  }

  /** Takes a slot. Returns false if the call ends first, or too little time is left for an attempt. */
  async #enter(lease: Lease, request: Request): Promise<boolean> {
    const began = performance.now();
    const patientUntil = began + 0.9 * (this.#deadline - began);
    while (!this.#signal?.aborted) {
      if (this.#transport.slots.take(lease)) {
        // Renew it at once, since other calls may run for seconds first. An attempt may begin with a health check.
        lease.renew(Math.min(this.#attemptMs + this.#limitMs(request), this.#deadline - performance.now()));
        return true;
      }
      const ms = Math.min(lease.pool.pollMs, patientUntil - performance.now());
      // Timers round down, and on some platforms the clock only advances with them.
      if (!(ms >= 1)) break;
      lease.renew(ms);
      await sleep(ms, this.#signal, lease);
    }
    lease.pool.release(lease);
    return false;
  }

  /** The time limit of a request that is sent now. */
  #limitMs(request: Request): number {
    const attemptMs = request.isLong ? (LONGEST_REPORT_SECONDS + 1) * 1000 : this.#attemptMs;
    return Math.min(attemptMs, this.#deadline - performance.now());
  }

  #chooseEndpoint(): void {
    this.#endpoint = this.#transport.preferred;
    while (this.#tried.has(this.#endpoint)) this.#endpoint = (this.#endpoint + 1) % this.#transport.endpoints.length;
  }

  async #attempt<Body>(request: Request, body: Content): Promise<Answer<Body>> {
    // If the response to the first write were lost, its retry could reach another cluster, and pay there too.
    // And a node that hangs must not get all the time of a long request.
    if (request.isLong || (request.writes && this.#transport.cluster === undefined)) {
      const health = await this.#exchange<Body>({ method: "GET", path: "/health" }, undefined);
      if (health.problem) return health;
    }
    this.#signal?.throwIfAborted();
    try {
      const answer = await this.#exchange<Body>(request, body);
      if (request.writes && answer.problem?.outcome === "unknown") this.inDoubt = true;
      return answer;
    } catch (error) {
      const code = (error as { cause?: { code?: string } } | undefined)?.cause?.code;
      if (request.writes && !UNSENT.includes(code ?? "")) this.inDoubt = true;
      throw error;
    }
  }

  /** Sends a request once. Throws unless a node of the cluster responds completely. */
  async #exchange<Body>(request: Request, body: Content): Promise<Answer<Body>> {
    const { endpoints, authorization, cluster, fetch } = this.#transport;
    const limitMs = this.#limitMs(request);
    const longest = request.isLong ? LONGEST_REPORT_SECONDS : this.#isHurried ? 1 : LONGEST_WAIT_SECONDS;
    const wait = Math.min(Math.max(Math.floor(limitMs / 1000) - 1, 1), longest);
    const headers: Record<string, string> = {
      Authorization: authorization,
      Prefer: this.#failsFast ? `wait=${wait}, fail-fast` : `wait=${wait}`,
      ...request.headers,
    };
    if (cluster !== undefined) headers["Drachma-Cluster"] = cluster;
    if (request.name !== undefined) headers["Idempotency-Key"] = request.name;
    if (body !== undefined)
      headers["Content-Type"] = typeof body === "string" ? "application/json" : "application/octet-stream";

    this.#signal?.throwIfAborted();
    const abort = new AbortController();
    const stop = after(limitMs, this.#signal, () => abort.abort(this.#signal?.reason ?? new Error("timed out")));
    try {
      const url = endpoints[this.#endpoint] + request.path;
      const response = await fetch(url, {
        method: request.method,
        headers,
        body,
        signal: abort.signal,
        redirect: "manual",
        // Frameworks such as Next.js cache `fetch` whatever the response says.
        cache: "no-store",
      });
      const isValue = response.ok && request.returns === "value";
      return this.#read(request, response, await (isValue ? response.bytes() : response.text()));
    } finally {
      stop();
    }
  }

  #read<Body>(request: Request, { ok, status, headers }: Response, content: string | Uint8Array): Answer<Body> {
    const cluster = headers.get("Drachma-Cluster");
    if (!cluster) throw new Error(`status ${status} without a Drachma-Cluster header, so not from a node`);
    this.#transport.cluster ??= cluster;
    if (cluster !== this.#transport.cluster && status !== 421) {
      throw new Error(`a response from cluster ${cluster} instead of ${this.#transport.cluster}`);
    }
    const body = ok && request.returns ? content : JSON.parse(content as string);
    if (ok && request.returns === "value" && !/^(W\/)?"\d+"$/.test(headers.get("ETag") ?? "")) {
      throw new Error("a value without its revision as the ETag");
    }
    if (ok && request.needsWatch && !body.watch) {
      throw new Error("a page without the cursor `watch`");
    }
    if (ok && (request.name === undefined || (body.id === request.name && body.outcome === "committed"))) {
      return { body, headers };
    }
    if (ok || typeof body.code !== "string") throw new Error(`status ${status} with an unexpected body`);
    return { body, headers, problem: body };
  }
}

function adviceFor({ name, headers, advice }: Request): string {
  if (advice) return ` ${advice}`;
  if (name) return ` Money may have moved: repeat the call with the name ${name}, or cancel it.`;
  const key = headers?.["Idempotency-Key"];
  return key ? ` The write may have taken effect: repeat it only with the idempotency key ${key}.` : "";
}

/** Calls `act` after a time, or when the signal aborts. The returned function prevents that. */
function after(ms: number, signal: AbortSignal | undefined, act: () => void): () => void {
  const timer = setTimeout(act, Math.min(Math.max(ms, 0), LONGEST_TIMER_MS));
  signal?.addEventListener("abort", act);
  return () => {
    clearTimeout(timer);
    signal?.removeEventListener("abort", act);
  };
}

/** Waits for a time, until the signal aborts, or until the lease gets a slot. */
export async function sleep(ms: number, signal: AbortSignal | undefined, lease?: Lease): Promise<void> {
  const { promise, resolve } = Promise.withResolvers<void>();
  const stop = after(ms, signal, () => resolve());
  if (lease) lease.wake = resolve;
  await promise;
  // Only the request that has set a timer may clear it.
  stop();
}

/** The innermost message, because that of `fetch` is only "fetch failed". */
function describe(error: unknown): string {
  if (!(error instanceof Error)) return String(error);
  const inner = error instanceof AggregateError ? error.errors[0] : error.cause;
  return inner === undefined ? error.message : describe(inner);
}
