// The events of a trace, and what connects them: messages, transactions, states and faults.

/** Events that share a colour and a filter. The tones are the console's. */
export const CATEGORIES = {
  client: { label: 'Clients', tone: 'teal' },
  commit: { label: 'Two-phase commit', tone: 'violet' },
  replication: { label: 'Replication', tone: 'info' },
  election: { label: 'Elections', tone: 'warn' },
  internal: { label: 'Node internals', tone: 'plain' },
  idle: { label: 'Idle traffic', tone: 'plain' },
  fault: { label: 'Faults', tone: 'bad' },
};

const NONE = Object.freeze([]);

/** The first index below `count` for which `isBefore` is false. */
export function bisect(count, isBefore) {
  let low = 0;
  let high = count;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (isBefore(middle)) low = middle + 1;
    else high = middle;
  }
  return low;
}

function entry(map, key, create) {
  if (!map.has(key)) map.set(key, create());
  return map.get(key);
}

/** Decodes the rows: JSON lines, deflated, in base64. */
export async function readTrace(encoded) {
  const { body } = await fetch(`data:application/octet-stream;base64,${encoded}`);
  const lines = await new Response(body.pipeThrough(new DecompressionStream('deflate'))).text();
  return new Trace(JSON.parse(`[${lines.replaceAll('\n', ',')}]`));
}

/**
 * An event is a row of `row.rs` with its `index`, and places instead of their names. The two ends of a message are each other's
 * `other`, and `source` is the event that has the description: for an arrival, the sending.
 */
class Trace {
  events = [];
  /** By name. A place has a `group`, a `node` and a `role`, as far as they apply, and its `states`. */
  places = new Map();
  /** The events of each transaction, by its id. */
  txns = new Map();
  faults = [];
  gaps = [];
  /** When nodes were down, and when they led a group: each `{ group, node, from, until }`, with indexes of events. */
  downtimes = [];
  leaderships = [];
  failure;
  /** The last event before the failure. */
  culprit;

  constructor(rows) {
    this.#addPlaces(rows);
    this.#addEvents(rows);
    this.#connectMessages();
    this.#findTransactions();
    this.#markDuplicateAttempts();
    this.#findDowntimes();
    this.#findLeaderships();
    this.groups = [...new Set([...this.places.values()].map(place => place.group).filter(Boolean))].sort(byNumber);
  }

  #addPlaces(rows) {
    for (const { kind, place } of rows) {
      if (kind !== 'state' || this.places.has(place)) continue;
      const [group, node, role] = place.split('/');
      this.places.set(place, { name: `${node} (${group}), ${role.toLowerCase()} role`, group, node, role: role.toLowerCase(), states: [] });
    }
  }

  /** A message can be addressed to a role that its node never had. It then arrives at the node itself. */
  #place(name) {
    if (!name || this.places.has(name)) return this.places.get(name);
    const own = name.split('/')[1] ?? name;
    return entry(this.places, own, () => ({ name: own, node: /^n\d+$/.test(own) ? own : undefined, states: NONE }));
  }

  #addEvents(rows) {
    for (const row of rows) {
      const place = this.#place(row.place);
      const last = this.events.at(-1);
      if (row.kind === 'state') {
        // A new state belongs to the event that caused it, which is the one before.
        const from = last?.index ?? -1;
        if (place.states.at(-1)?.from === from) place.states.pop();
        place.states.push({ from, fields: row.detail ?? '' });
        continue;
      }
      Object.assign(row, { index: this.events.length, place, to: this.#place(row.to), source: row, txns: row.txns ?? NONE });
      this.events.push(row);
      if (row.kind === 'fault' || row.kind === 'triggered') this.faults.push(row);
      if (row.kind === 'gap') this.gaps.push(Object.assign(row, { name: 'Events omitted' }));
      if (row.kind === 'violated') Object.assign(this, { failure: row, culprit: last });
    }
  }

  #connectMessages() {
    const sendings = new Map();
    const requests = new Map();
    for (const event of this.events) {
      const { kind, number, link } = event;
      if (kind === 'sent') sendings.set(number, event);
      if (link?.request) requests.set(`${event.place.name} ${link.request}`, event);
      const request = link?.response && requests.get(`${event.to.name} ${link.response}`);
      if (request) {
        // The simulator names only the node that responds.
        const receiver = request.other?.place;
        Object.assign(event, { request, category: request.category, place: receiver?.node === event.place.node ? receiver : event.place });
      }
      const sending = (kind === 'arrived' || (kind === 'lost' && !event.to)) && sendings.get(number);
      if (!sending) continue;
      sending.other ??= event;
      Object.assign(event, { other: sending, source: sending, name: sending.name, category: sending.category });
      if (kind === 'lost') event.place = sending.to;
    }
  }

  /** Many events do not name their transactions: a response, an acknowledgement of entries, a vote on a bundle. */
  #findTransactions() {
    const bundles = new Map();
    const unacknowledged = new Map();
    for (const event of this.events) {
      const { link, place, to } = event;
      const inherited = [event.source, event.request];
      for (const { id, txns } of event.bundles ?? NONE) {
        if (txns.length > 0) bundles.set(id, { txns });
        else inherited.push(bundles.get(id));
      }
      if (link?.entries) entry(unacknowledged, `${to.group} ${to.node}`, () => []).push(event);
      if (link?.acknowledged) {
        const sent = unacknowledged.get(`${place.group} ${place.node}`) ?? [];
        const covered = sent.filter(it => it.link.entries <= link.acknowledged);
        unacknowledged.set(`${place.group} ${place.node}`, sent.filter(it => it.link.entries > link.acknowledged));
        // A leader that took over may have replaced its predecessor's entries.
        const own = covered.filter(it => it.place.node === to.node);
        inherited.push(...own);
        if (own.length > 0 && own.every(it => it.category === 'idle')) event.category = 'idle';
      }
      // A role's report names a transaction as ID@ACCOUNT.
      const named = event.kind === 'event' && event.text?.match(/\b0*([0-9a-f]+)@\d/)?.[1];
      if (this.txns.has(named)) inherited.push({ txns: [named] });
      const lists = inherited.filter(it => it?.txns.length > 0).map(it => it.txns);
      event.txns = lists.length > 1 ? [...new Set(lists.flat())] : lists[0] ?? NONE;
      for (const txn of event.txns) entry(this.txns, txn, () => []).push(event);
    }
  }

  /** The retry of a committed transaction is aborted. An abort of the committed attempt itself is a violation, and keeps its label. */
  #markDuplicateAttempts() {
    const committed = new Map();
    for (const event of this.events) {
      const [, txn, attempt] = (event.name === 'Resolve' && event.detail?.match(/txn: (.*?), attempt: (.*?), verdict: /)) || NONE;
      if (!txn) continue;
      if (event.gist === 'commit') committed.set(txn, attempt);
      if (event.gist === 'abort' && committed.has(txn) && committed.get(txn) !== attempt) {
        Object.assign(event, { gist: 'abort duplicate', text: 'Aborts only a duplicate attempt: the transaction has already committed' });
      }
    }
  }

  #findDowntimes() {
    const open = new Map();
    for (const event of this.events) {
      const node = event.place?.node;
      if (event.kind === 'down' && !open.has(node)) {
        open.set(node, { node, from: event.index, until: Infinity });
        this.downtimes.push(open.get(node));
      } else if (event.kind === 'up' && open.has(node)) {
        open.get(node).until = event.index;
        open.delete(node);
      } else if (event.kind === 'up') {
        // Its first start.
        event.category = 'internal';
      }
    }
  }

  #findLeaderships() {
    for (const { group, node, role, states } of this.places.values()) {
      if (role !== 'leader') continue;
      const crashes = this.downtimes.filter(downtime => downtime.node === node);
      let open;
      for (const { from, fields } of states) {
        const leads = fields.startsWith('phase\tleads');
        if (open && (!leads || from >= open.until)) {
          open.until = Math.min(open.until, from);
          open = undefined;
        }
        if (leads && !open) {
          open = { group, node, from, until: crashes.find(crash => crash.from > from)?.from ?? Infinity };
          this.leaderships.push(open);
        }
      }
    }
  }

  /** The state of a place after an event, and the one before that. */
  stateAt({ states }, event) {
    const next = bisect(states.length, index => states[index].from <= event.index);
    return { now: states[next - 1], before: states[next - 2] };
  }

  /** The fault that is injected or armed at a time in microseconds, or up to `slack` before; else the gap or the next event. */
  eventAt(time, slack, isShown) {
    const { events } = this;
    const first = bisect(events.length, index => events[index].at < time);
    for (let index = first; events[index]?.at === time; index++) {
      const event = events[index];
      if (event.kind === 'armed') return this.#outcomeOf(event);
      if (this.faults.includes(event)) return event;
    }
    const recent = this.faults.findLast(({ at }) => at < time && at >= time - slack);
    if (recent) return recent;
    const gap = this.gaps.findLast(it => it.at <= time);
    const isOmitted = gap && events.slice(gap.index + 1, first).every(it => it.kind === 'down' || it.kind === 'up');
    if (isOmitted) return gap;
    return events.slice(first).find(isShown) ?? events.findLast(isShown);
  }

  #outcomeOf(armed) {
    const next = this.events.slice(armed.index + 1).find(({ kind }) => kind === 'armed' || kind === 'triggered');
    return next?.kind === 'triggered' ? next : armed;
  }

  /** The transactions that were in progress on the nodes that a fault took down. */
  interruptedBy(fault) {
    const victims = this.downtimes.filter(({ from }) => from >= fault.index && this.events[from].at === fault.at).map(it => it.node);
    const interrupted = [];
    for (const [txn, events] of victims.length > 0 ? this.txns : NONE) {
      if (events[0].index > fault.index || events.at(-1).index < fault.index) continue;
      const before = events.filter(event => event.index < fault.index);
      const isOnVictim = ({ place, category }) => victims.includes(place?.node) && (category === 'client' || category === 'commit');
      if (before.some(isOnVictim) && !before.some(isFinalResponse)) interrupted.push(txn);
    }
    return interrupted;
  }

  /** What a transaction does, and the response to its client, as far as the trace has them. */
  summaryOf(txn) {
    const events = this.txns.get(txn);
    const texts = events.flatMap(event => (event.link?.request ? event.parts ?? [event.text ?? ''] : NONE));
    const action = texts.find(text => text.endsWith(`(${txn})`))?.replace(/^to g\d+: | \(\w+\)$/g, '');
    const response = events.find(event => isFinalResponse(event) && event.txns.length === 1);
    return { action, response, duration: response && response.at - events[0].at };
  }
}

const isFinalResponse = event => event.kind === 'arrived' && event.source.link?.response && event.name !== 'Refused';

/** Sorts `n2` before `n10`. */
export const byNumber = new Intl.Collator('en', { numeric: true }).compare;
