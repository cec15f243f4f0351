// Signs in, and reads the HTTP API. The token stays in this tab, and is only ever sent as a header.

import { redraw } from './dom.js';

const TIMEOUT = 15_000;
const RETRY_AFTER = 3_000;

/** The user (`/whoami`), or why there is none. */
export const session = { token: sessionStorage.getItem('token'), user: undefined, problem: undefined, isBusy: false };

/** A path whose values are escaped: path`/ledgers/${name}`. */
export const path = (parts, ...values) =>
  String.raw(parts, ...values.map(value => encodeURIComponent(value).replace(/%3A|%40/g, decodeURIComponent)));

/** Adds the parameters that are not empty. */
export function withQuery(target, parameters) {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value));
  return query.size ? `${target}?${query}` : target;
}

/** Returns a successful response, or throws a problem. Status 0 stands for no response. */
export async function request(target, { body } = {}) {
  const { token } = session;
  const headers = body ? { 'Content-Type': 'application/json' } : { Authorization: `Bearer ${token}` };
  // So that another cluster at this address is noticed (hazard H27).
  if (session.user) headers['Drachma-Cluster'] = session.user.cluster;
  const options = { method: body ? 'POST' : 'GET', headers, body: JSON.stringify(body), signal: AbortSignal.timeout(TIMEOUT) };
  const response = await fetch(`v1${target}`, options).catch(() => {
    throw { status: 0, title: 'No response', detail: `${location.host} does not respond. Another node may.` };
  });
  if (response.ok) return response;
  const problem = { title: `Status ${response.status}`, ...(await response.json().catch(() => ({}))), status: response.status };
  if (session.user && token === session.token && [401, 421].includes(problem.status)) signOut(problem);
  throw problem;
}

export async function get(target, options) {
  const response = await request(target, options);
  return response.json().catch(() => {
    throw { status: 0, title: 'Incomplete response', detail: 'The connection ended before the response did.' };
  });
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

/** The data of a page, with its age. It survives a failed refresh. Lists grow by `more`. */
export class Resource {
  #turn = 0;
  #failedAt = 0;
  #repeat;

  /** `source` is a path, or a function that returns the data. */
  constructor(source) {
    this.source = source;
    this.load();
  }

  load() {
    return this.#fetch(async () => ({ data: await (this.source.call?.() ?? get(this.source)), at: Date.now() }));
  }

  /** Appends the next page of a list. */
  more() {
    return this.#fetch(async () => {
      const page = await get(withQuery(this.source.split('?')[0], { cursor: this.data.next }));
      return { data: { ...this.data, next: page.next, data: [...this.data.data, ...page.data] } };
    });
  }

  /** Repeats a request that has failed, if it is time and `isWorthIt`. */
  retry(isWorthIt = isTransient) {
    const isDue = this.problem && !this.isBusy && Date.now() - this.#failedAt >= RETRY_AFTER;
    if (isDue && isWorthIt(this.problem)) this.#fetch(this.#repeat);
  }

  async #fetch(fetcher) {
    const turn = ++this.#turn;
    this.isBusy = true;
    this.#repeat = fetcher;
    redraw();
    const result = await fetcher().catch(problem => ({ problem }));
    if (turn !== this.#turn) return;
    Object.assign(this, { problem: undefined, isBusy: false }, result);
    this.#failedAt = Date.now();
    redraw();
  }
}
