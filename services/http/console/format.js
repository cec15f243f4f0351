// Formats numbers, amounts and dates. Amounts stay strings, because they have more digits than a JavaScript number.

export const count = number => number.toLocaleString('en-US');

/** `3 groups`, `1 group`. */
export const plural = (number, noun, nouns = `${noun}s`) => `${count(number)} ${number === 1 ? noun : nouns}`;

/** A number with three significant digits: `0.5`, `842`, `12.4k`. */
export const compact = number =>
  number.toLocaleString('en-US', { notation: 'compact', maximumSignificantDigits: 3 }).replace('K', 'k');

/** The same without an abbreviation: `12,400`. */
export const rounded = number => number.toLocaleString('en-US', { maximumSignificantDigits: 3 });

/** `-1234.50` becomes `−1,234.50`. */
export const amount = text => text.replace(/\d+/, whole => whole.replace(/\B(?=(\d{3})+$)/g, ',')).replace('-', '−');

export const isZero = text => !/[1-9]/.test(text);

/** An amount in its ledger's smallest unit. */
export const units = text => BigInt(text.replace('.', ''));

/** The reverse of `units`, with as many decimals as the amount `like`. */
export function decimal(number, like) {
  const scale = like.split('.')[1]?.length ?? 0;
  const digits = String(number < 0 ? -number : number).padStart(scale + 1, '0');
  return `${number < 0 ? '-' : ''}${scale ? `${digits.slice(0, -scale)}.${digits.slice(-scale)}` : digits}`;
}

/** An amount as people type or copy it, such as `20` or `1,234.50`, as the API takes it. Anything else is left for the API to refuse. */
export function typedAmount(text, scale) {
  const digits = /^\d{1,3}(,\d{3})+\.\d+$/.test(text) ? text.replaceAll(',', '') : text;
  return scale && /^\d+$/.test(digits) ? `${digits}.0` : digits;
}

/** The exact sum of some amounts of one ledger, less some others. There must be at least one. */
export function total(added, taken = []) {
  const sumOf = texts => texts.reduce((all, text) => all + units(text), 0n);
  return decimal(sumOf(added) - sumOf(taken), added[0] ?? taken[0]);
}

export function bytes(number) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(number, 1)) / 10));
  return `${(number / 1024 ** power).toFixed(power && 1)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][power]}`;
}

/** A latency in microseconds, as its number and its unit. */
export const latency = micros => (micros >= 1e6 ? [compact(micros / 1e6), 's'] : [compact(micros / 1e3), 'ms']);

/** Milliseconds in at most two units: `42 s`, `3 min 5 s`, `2 d 4 h`. */
export function duration(millis) {
  const seconds = Math.max(0, Math.floor(millis / 1000));
  const parts = [[seconds / 86400, 'd'], [(seconds / 3600) % 24, 'h'], [(seconds / 60) % 60, 'min'], [seconds % 60, 's']];
  const first = parts.findIndex(([number]) => number >= 1);
  if (first < 0) return 'under 1 s';
  return parts.slice(first, first + 2).filter(([number]) => number >= 1).map(([number, unit]) => `${Math.floor(number)} ${unit}`).join(' ');
}

/** How long ago a time of this browser's clock was. */
export const ago = time => (Date.now() - time < 2000 ? 'just now' : `${duration(Date.now() - time)} ago`);

export const DAY = 86_400_000;

/** The time zone of the page that is shown. */
export let zone = 'UTC';
const clocks = new Map();

/** Formats times in a zone as `2026-11-30 23:59:59`; nothing if this browser does not know the zone. */
function clockOf(timeZone) {
  try {
    if (!clocks.has(timeZone)) clocks.set(timeZone, new Intl.DateTimeFormat('sv-SE', { timeZone, dateStyle: 'short', timeStyle: 'medium' }));
  } catch (error) {
    if (!(error instanceof RangeError)) throw error;
  }
  return clocks.get(timeZone);
}

export function useZone(name = 'UTC') {
  zone = clockOf(name) ? name : 'UTC';
}

/** A time by RFC 3339 or in milliseconds, to the second. */
export const date = (time, timeZone = zone) => (clockOf(timeZone) ?? clockOf('UTC')).format(new Date(time));

/** The day of a time: `2026-11-30`. */
export const day = (time, timeZone) => date(time, timeZone).slice(0, 10);

/** The plain date that is some days after another. */
export const addDays = (plain, days) => day(Date.parse(plain) + days * DAY, 'UTC');

/** The first instant of a plain date, in milliseconds. It searches, because some days have no midnight, or two. */
export function startOf(plain, timeZone) {
  let start = Date.parse(plain) - DAY;
  while (day(start, timeZone) < plain) start += 15 * 60_000;
  return Math.max(start, 0);
}

/** `a`, `a and b`, `a, b and c`; beyond four, `a, b, c and 7 more`. The type `disjunction` says `or`. */
export function list(items, type) {
  const shown = items.length > 4 ? [...items.slice(0, 3), `${items.length - 3} more`] : items;
  return new Intl.ListFormat('en-GB', { type }).format(shown);
}

/** `no_leader` becomes `No leader`. */
export const words = code => code.charAt(0).toUpperCase() + code.slice(1).replace(/[_-]/g, ' ');

export const unique = items => [...new Set(items)];

export const sum = (items, of) => items.reduce((total, item) => total + (of(item) ?? 0), 0);
