// Turns times, ids and Rust's debug output into readable text.

import { compact, count } from './format.js';

/** A time of the run, to the microsecond: `1.204 375`. */
export function clock(micros) {
  const fraction = String(micros % 1e6).padStart(6, '0');
  return `${Math.floor(micros / 1e6)}.${fraction.slice(0, 3)}\u202f${fraction.slice(3)}`;
}

/** A duration with three significant digits. */
export function span(micros) {
  if (micros >= 999_500) return `${compact(micros / 1e6)} s`;
  return micros >= 1e3 ? `${compact(micros / 1e3)} ms` : `${micros} µs`;
}

/** Ids differ at their ends. */
export const shortId = id => (id.length > 10 ? `…${id.slice(-6)}` : id);

/** Removes Rust's notation from a text, shortens ids, and names the numbers that stand for "none" or "unlimited". */
export const plain = (text = '') => text
  .replace(/\bGroupId\(65535\)|\bg65535\b/g, 'no group')
  .replace(/\bShardId\(65535\)|\bs65535\b/g, 'no shard')
  .replace(/\bNodeId\(65535\)|\bn65535\b/g, 'no node')
  .replace(/\bReplicaId\(4294967295\)|\br4294967295\b/g, 'no replica')
  .replace(/\b(18446744073709551615|340282366920938463463374607431768211455)\b/g, 'max')
  .replace(/Ballot \{ round: (\d+), replica: ReplicaId\((\d+)\) \}/g, '$1.r$2')
  .replace(/\b(Group|Node|Replica|Shard)Id\((\d+)\)/g, (_, type, number) => type[0].toLowerCase() + number)
  .replace(/\b(?:\w+Id|Slot|Span|\w*Time|Timestamp|Date|Epoch|ShardGeneration)\((\d+)\)/g, '$1')
  .replace(/\b[0-9a-f]{20,39}\b/g, shortId);

/** The name of an event, with its gist: `Vote: yes`. */
export function title({ name, source }) {
  return source.gist ? `${name}: ${source.gist}` : name;
}

export function description(event) {
  if (event.kind === 'gap') return `${count(event.number)} events exceeded --trace-limit`;
  return plain(event.source.text);
}

/** Parses debug output such as `Accept { slot: 2, entry: 9 bytes }` into a text, or `{ name, fields }` with pairs of name and value. */
export function parseDebug(debugged) {
  const tokens = plain(debugged).match(/"(?:[^"\\]|\\.)*"|\w+: |[{}()[\],]|[^{}()[\],"\s][^{}()[\],"]*/g) ?? [];
  let at = 0;
  const isOpening = () => /^[{([]$/.test(tokens[at]);
  const isClosing = () => at >= tokens.length || /^[})\]]$/.test(tokens[at]);
  const value = () => {
    const name = isOpening() ? '' : (tokens[at++] ?? '').trim();
    if (!isOpening()) return name;
    const isList = tokens[at++] === '[';
    const fields = [];
    while (!isClosing()) {
      if (tokens[at] === ',') at++;
      else fields.push([/^\w+: $/.test(tokens[at]) ? tokens[at++].slice(0, -2) : '', value()]);
    }
    at++;
    if (isList || fields.length !== 1 || fields[0][0]) return { name, fields };
    // A wrapper adds only its name.
    const [[, inner]] = fields;
    if (typeof inner !== 'string') return { name: inner.name || name, fields: inner.fields };
    return name === 'Some' ? inner : `${name} ${inner}`;
  };
  return value();
}
