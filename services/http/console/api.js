// Signs in, and reads the HTTP API. The token stays in this tab, and is only ever sent as a header.

import { redraw } from './dom.js';

/** Milliseconds beyond the time for which the node waits for the cluster. */
const TIMEOUT = 10_000;
const RETRY_AFTER = 3_000;
/** The most seconds that a request other than a report may wait for the cluster. */
export const LONG_WAIT = 30;
const FILE_WAIT = 120;
/** The rows of a page of a list. */
export const PAGE = 25;
/** A filter may match nothing for a long time. After this many requests, the user decides whether to go on. */
const REQUESTS = 5;

/** The user (`/whoami`), or why there is none. */
export const session = { token: sessionStorage.getItem('token'), user: undefined, problem: undefined, isBusy: false };

/** A path whose values are escaped: path`/ledgers/${name}`. */
export const path = (parts, ...values) =>
  String.raw(parts, ...values.map(value => encodeURIComponent(value).replace(/%3A|%40/g, decodeURIComponent)));

/** Adds the parameters that are not empty. */
export function withQuery(target, parameters) {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value));
  return query.size ? `${target}${target.includes('?') ? '&' : '?'}${query}` : target;
}

/** `AbortSignal.any`, which Firefox only has from version 124. */
function either(...signals) {
  const both = new AbortController();
  for (const signal of signals) signal?.aborted ? both.abort() : signal?.addEventListener('abort', () => both.abort());
  return both.signal;
}

/** Returns a successful response, or throws a problem. Status 0 stands for no response. `wait` is in seconds. */
export async function request(target, { body, wait, signal } = {}) {
  const { token } = session;
  const headers = body ? { 'Content-Type': 'application/json' } : { Authorization: `Bearer ${token}` };
  // So that another cluster at this address is noticed.
  if (session.user) headers['Drachma-Cluster'] = session.user.cluster;
  if (wait) headers.Prefer = `wait=${wait}`;
  const timeout = AbortSignal.timeout((wait ?? 5) * 1000 + TIMEOUT);
  const options = { method: body ? 'POST' : 'GET', headers, body: JSON.stringify(body), signal: either(signal, timeout) };
  const response = await fetch(`v1${target}`, options).catch(() => {
    throw { status: 0, title: 'No response', detail: `${location.host} does not respond. Another node may.` };
  });
  if (response.ok) return response;
  const problem = { title: `Status ${response.status}`, ...(await response.json().catch(() => ({}))), status: response.status };
  if (session.user && token === session.token && [401, 421].includes(problem.status)) signOut(problem);
  throw problem;
}

function incomplete() {
  throw { status: 0, title: 'Incomplete response', detail: 'The connection ended before the response did.' };
}

export const get = async (target, options) => (await request(target, options)).json().catch(incomplete);

export const bytesOf = async response => new Uint8Array(await response.arrayBuffer().catch(incomplete));

/** A whole CSV file. Without the byte order mark, Excel garbles every letter that is not ASCII. */
export async function csv(target) {
  const response = await request(withQuery(target, { format: 'csv' }), { wait: FILE_WAIT });
  return new Blob(['\ufeff', await response.blob().catch(incomplete)], { type: 'text/csv' });
}

/** Whether repeating a request may help. */
export const isTransient = problem => problem.status === 0 || problem.status === 429 || problem.status >= 500;

/** Signs in with a token, or with the one-time code of `drachma console`. */
export async function signIn({ token, code }) {
  Object.assign(session, { user: undefined, problem: undefined, isBusy: true });
  redraw();
  try {
    if (code) ({ token } = await get('/session', { body: { code } }));
    if (!/^[!-~]+$/.test(token)) throw { status: 401, title: 'Not a token', detail: 'A token is one word that begins with drm_.' };
    session.token = token;
    sessionStorage.setItem('token', token);
    session.user = await get('/whoami');
  } catch (problem) {
    if (isTransient(problem)) Object.assign(session, { problem, failedAt: Date.now() });
    else signOut(problem);
  }
  session.isBusy = false;
  redraw();
}

/** Repeats a sign-in that got no answer, if it is time. */
export function retrySignIn() {
  const { token, problem, failedAt } = session;
  if (token && problem && Date.now() - failedAt >= RETRY_AFTER) signIn({ token });
}

export function signOut(problem) {
  sessionStorage.removeItem('token');
  Object.assign(session, { token: undefined, user: undefined, problem });
  redraw();
}

/** Up to `limit` rows of a list, with the other members of its last response. There may be fewer, or none, although more follow. */
export async function rowsOf(target, { cursor, limit = PAGE, ...options }) {
  const data = [];
  for (let requests = 1; ; requests++) {
    const page = await get(withQuery(target, { cursor, limit: limit - data.length }), options);
    data.push(...page.data);
    cursor = page.next;
    if (!cursor || data.length >= limit || requests === REQUESTS) return { ...page, data };
  }
}

/** The data of a page, with its age. It survives a failed refresh. */
export class Resource {
  #source;
  #read;
  #running;
  #failedAt = 0;

  /**
   * `source` is a path, or a function that returns the path that is needed now, if any. `read(path, options)` returns the data. If it
   * `isCostly`, only the user repeats it: an open tab would otherwise keep the cluster busy with something that never ends in time.
   */
  constructor(source, read = get, { isCostly = false } = {}) {
    this.isCostly = isCostly;
    this.#source = source;
    this.#read = read;
  }

  /** Reads the data if its path has changed. The frame calls this before it draws. */
  follow() {
    const target = (this.#source.call ? this.#source() : this.#source) || undefined;
    if (target === this.target) return;
    this.target = target;
    this.restart();
  }

  /** Reads the data, and shows none meanwhile. */
  restart() {
    this.stop();
    Object.assign(this, { data: undefined, problem: undefined, at: undefined });
    this.load();
  }

  async load() {
    if (!this.target) return;
    this.stop();
    const { signal } = (this.#running = new AbortController());
    this.isBusy = true;
    redraw();
    const result = await this.#read(this.target, { signal }).then(data => ({ data, at: Date.now() }), problem => ({ problem }));
    if (signal.aborted) return;
    Object.assign(this, { problem: undefined, isBusy: false }, result);
    this.#failedAt = Date.now();
    redraw();
  }

  /** Ends the request in progress. An abandoned report would delay the user's next one. */
  stop() {
    this.#running?.abort();
    this.isBusy = false;
  }

  /** Repeats a request that has failed, if it is time and `isWorthIt`. */
  retry(isWorthIt = isTransient) {
    const isDue = this.problem && !this.isCostly && !this.isBusy && Date.now() - this.#failedAt >= RETRY_AFTER;
    if (isDue && isWorthIt(this.problem)) this.load();
  }
}

/** One page of a list. The browser's history remembers which, so that Back returns to it. */
export class Pages extends Resource {
  /** For each page after the first, up to this one: its `cursor`, and the number of rows `before` it. */
  starts = [];

  constructor(source, read = rowsOf) {
    super(source, (target, { signal }) => read(target, { signal, cursor: this.starts.at(-1)?.cursor }));
  }

  restart() {
    this.starts = history.state?.[this.target] ?? [];
    super.restart();
  }

  turnTo(starts) {
    history.replaceState({ ...history.state, [this.target]: starts }, '');
    this.restart();
  }
}
