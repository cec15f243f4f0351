'use strict';
// The rows of the trace, in columns, and what follows from them.

// Families of events: what is shown together, in one colour.
const FAMILIES = {
  paxos: 'in groups', txn: 'between groups', client: 'clients', local: 'in nodes', disk: 'disks, links', fault: 'faults',
  routine: 'routine',
};
const TXN_MESSAGES = new Set(['Prepare', 'Vote', 'Resolve', 'Resolved', 'Inquire', 'Redirect', 'Probe', 'ProbeReply']);
const ROUTINE = new Set([
  'Heartbeat', 'HeartbeatAck', 'Commit', 'timer', 'Applied', 'HeartbeatSeen', 'ReadIndex', 'ReadIndexReply', 'persisted', 'Members',
]);
const ROLES = ['node', 'leader', 'replica', 'coordinator', 'participant', 'mover'];

async function inflate(text) {
  const bytes = Uint8Array.from(atob(text), (character) => character.charCodeAt(0));
  return new Response(new Blob([bytes]).stream().pipeThrough(new DecompressionStream('deflate'))).text();
}

// A place: who it is, and where it is drawn.
function placeOf(name) {
  const [group, node, role] = name.split('/');
  if (role) return { name, group, node, role: role.toLowerCase() };
  if (/^n\d+$/.test(name)) return { name, group: '', node: name, role: 'node' };
  return { name, group: '', node: '', role: '' };
}

function number(text) {
  return Number((text.match(/\d+/) ?? [0])[0]);
}

class Trace {
  constructor(head, lines) {
    this.head = head;
    // One call for all rows: a call for each would take three times as long.
    const rows = JSON.parse(`[${lines.replaceAll('\n', ',')}]`);
    const count = rows.length;
    this.rows = rows;
    this.count = count;
    this.at = new Float64Array(count);
    this.place = new Int32Array(count);
    this.to = new Int32Array(count).fill(-1);
    this.kind = new Int32Array(count);
    // The other end of a message: of its sending the first arrival or loss, and back.
    this.other = new Int32Array(count).fill(-1);
    this.family = new Array(count);
    this.places = [];
    this.kinds = [];
    this.states = new Map(); // by place: from which event on the state is another one, and which
    this.txns = new Map();
    this.violated = -1;
    this.index(rows);
    this.describeFamilies();
  }

  index(rows) {
    const ids = (names) => {
      const known = new Map();
      return (name) => {
        if (!known.has(name)) known.set(name, names.push(name) - 1);
        return known.get(name);
      };
    };
    const placeNames = [];
    const [place, kind] = [ids(placeNames), ids(this.kinds)];
    const [sent, asked] = [new Map(), new Map()];
    let [event, actor] = [-1, -1];
    rows.forEach((cells, row) => {
      const [at, sort, where, name, to, message, , , txns, detail, request] = cells;
      this.at[row] = at;
      this.place[row] = place(where);
      if (to) this.to[row] = place(to);
      if (sort === 'state') {
        this.kind[row] = -1;
        const list = this.states.get(this.place[row]) ?? this.states.set(this.place[row], []).get(this.place[row]);
        // What a role becomes belongs to the event that has set it off: the one before.
        if (list.at(-1)?.from === event) list.pop();
        list.push({ from: event, state: detail });
        actor = this.place[row];
        return;
      }
      this.kind[row] = kind(name);
      if (sort === 'sent') sent.set(message, row);
      if (sort === 'arrived' || (sort === 'lost' && !to)) {
        const from = sent.get(message) ?? -1;
        this.other[row] = from;
        if (from >= 0 && this.other[from] < 0) this.other[from] = row;
        // What is lost is still what it was, and was to come to whom it was sent.
        if (from >= 0 && sort === 'lost') [this.kind[row], this.place[row]] = [this.kind[from], this.to[from]];
      }
      if (sort === 'violated' && this.violated < 0) {
        this.violated = row;
        // It fails for what was done last, and is shown there.
        if (actor >= 0) this.place[row] = actor;
      }
      [event, actor] = [row, this.place[row]];
      // An answer is about what was asked for.
      if (request && txns?.length) asked.set(request, txns);
      else if (asked.has(request)) cells[8] = asked.get(request);
      for (const txn of cells[8] ?? []) (this.txns.get(txn) ?? this.txns.set(txn, []).get(txn)).push(row);
    });
    this.places = placeNames.map(placeOf);
  }

  describeFamilies() {
    const groupMessages = (row) => (TXN_MESSAGES.has(row[3]) && row[2].match(/Coord|Partic/) ? 'txn' : 'paxos');
    this.rows.forEach((row, index) => {
      const [, sort, where, name] = row;
      const sending = sort === 'arrived' || sort === 'lost' ? this.rows[this.other[index]] ?? row : row;
      let family = 'local';
      if (['fault', 'down', 'up', 'violated'].includes(sort)) family = 'fault';
      else if (ROUTINE.has(name) || name.includes('/')) family = 'routine';
      else if (where.startsWith('client') || sending[2].startsWith('client') || sending[4]?.startsWith('client')) family = 'client';
      else if (sort === 'sent' || sort === 'arrived' || sort === 'lost') family = groupMessages(sending);
      else if (name === 'persists' || /^n\d+$/.test(where)) family = 'disk';
      this.family[index] = family;
    });
  }

  sort(row) { return this.rows[row][1]; }
  name(row) { return this.kinds[this.kind[row]]; }
  where(row) { return this.places[this.place[row]].name; }
  // It has left, and where it goes is known: nowhere, if it is lost at once.
  isSending(row) { return this.sort(row) === 'sent' || (this.sort(row) === 'lost' && this.to[row] >= 0); }
  isLost(row) { return this.sort(row) === 'lost' || (this.other[row] >= 0 && this.sort(this.other[row]) === 'lost'); }

  // What a row is about: an arrival is about what was sent.
  about(row) {
    const source = this.other[row] >= 0 && !this.isSending(row) ? this.other[row] : row;
    const [, , , , , , text = '', parts = [], txns = [], detail = ''] = this.rows[source];
    return { text, parts, txns, detail };
  }

  // All text that a search looks at.
  text(row) {
    const { text, parts, txns } = this.about(row);
    return [this.where(row), this.name(row), this.rows[row][4], text, ...parts, ...txns].join(' ').toLowerCase();
  }

  // The state of a place after a row, and before that; nothing if it is not known.
  stateAt(place, row) {
    const list = this.states.get(place) ?? [];
    const next = firstFrom(list.length, (index) => list[index].from <= row);
    return { now: list[next - 1], before: list[next - 2] };
  }

  // Every transaction's rows, with the arrivals of what is about it.
  rowsOf(txn) {
    const rows = new Set(this.txns.get(txn) ?? []);
    for (let row = 0; row < this.count; row++) {
      if (rows.has(this.other[row])) rows.add(row);
    }
    return rows;
  }
}
