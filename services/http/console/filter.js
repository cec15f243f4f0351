// Filters and tabs. Their state is the query in the page's address, so Back undoes a choice, and a link shows the same view.

import { withQuery } from './api.js';
import { h, redraw } from './dom.js';
import { addDays, day, zone } from './format.js';

const [FIRST_DAY, LAST_DAY] = ['1970-01-01', '9998-12-31'];

export const query = () => Object.fromEntries(new URLSearchParams(/\?(.*)/.exec(location.hash)?.[1]));

/** The address of this page with some parameters changed. An empty one is removed. */
export const hrefWith = changes => withQuery(location.hash.split('?')[0] || '#/', { ...query(), ...changes });

export function choose(changes) {
  location.hash = hrefWith(changes);
}

/** The chosen one of `views`, which has pairs of value and label. The first is the default. */
export const viewOf = views => (views.find(([value]) => value === query().view) ?? views[0])[0];

export function tabs(views) {
  const tab = ([view, label], at) => h('a', { href: hrefWith({ view: at && view }), 'aria-current': view === viewOf(views) && 'true' }, label);
  return h('nav.tabs', { 'aria-label': 'Views', 'data-key': 'tabs' }, views.map(tab));
}

/** A row of fields, each of which applies when it changes. */
export const filters = (label, ...fields) => h('.filters', { role: 'group', 'aria-label': label, 'data-key': label }, fields);

const labelled = (label, control) => h('label.field', { 'data-key': control.name }, h('span', label), control);

export function input(label, name, attributes) {
  const onchange = ({ currentTarget: it }) => it.validity.valid && choose({ [name]: it.value.trim().toWellFormed() });
  const plain = { autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false', enterkeyhint: 'search' };
  return labelled(label, h('input', { name, value: query()[name], onchange, ...plain, ...attributes }));
}

/** `options` has pairs of value and label. */
export function select(label, name, options, chosen = query()[name] ?? options[0][0], onchoose = value => choose({ [name]: value })) {
  const onchange = event => onchoose(event.currentTarget.value);
  return labelled(label, h('select', { name, onchange }, options.map(([value, text]) => h('option', { value, selected: value === chosen }, text))));
}

/** The first and the last day of the period. Either may be missing. */
export function days() {
  const valid = text => (/^\d{4}-\d\d-\d\d$/.test(text) && text >= FIRST_DAY && text <= LAST_DAY && Date.parse(text) >= 0 ? text : undefined);
  return { from: valid(query().from), to: valid(query().to) };
}

/** The period as plain dates, which the API reads in the ledger's time zone. `dates` is the page's default. */
export function period(dates) {
  const { from, to } = days();
  return { since: from, until: to && addDays(to, 1), dates: query().dates ?? dates };
}

/** The usual periods, as pairs of `FROM/TO` and label. */
function presets() {
  const today = day(Date.now());
  const now = new Date(today);
  const [year, month] = [now.getUTCFullYear(), now.getUTCMonth()];
  const months = (first, count) => `${day(Date.UTC(year, first), 'UTC')}/${day(Date.UTC(year, first + count, 0), 'UTC')}`;
  const named = first => new Date(Date.UTC(year, first)).toLocaleString('en-US', { month: 'long', year: 'numeric', timeZone: 'UTC' });
  return [
    ['/', 'All time'],
    ...[1, 7, 30].map(count => [`${addDays(today, 1 - count)}/`, count > 1 ? `Last ${count} days` : 'Today']),
    ...Array.from({ length: 12 }, (_, back) => [months(month - back, 1), named(month - back)]),
    ...[0, 1].map(back => [months(-12 * back, 12), `Year ${year - back}`]),
  ];
}

/** Returns the function that draws the fields of a period. `dates` is the page's default. */
export function periodFields(dates) {
  let isCustom = false;
  const onchoose = value => {
    isCustom = value === 'custom';
    const [from, to] = value.split('/');
    if (isCustom) redraw();
    else choose({ from, to });
  };
  return () => {
    const [{ from = '', to = '' }, usual] = [days(), presets()];
    // Once the days are shown, they stay: a day that is being typed may match a usual period.
    isCustom ||= !usual.some(([value]) => value === `${from}/${to}`);
    const date = { type: 'date', min: FIRST_DAY, max: LAST_DAY };
    return [
      select(`Period (${zone})`, 'period', [...usual, ['custom', 'Other days…']], isCustom ? 'custom' : `${from}/${to}`, onchoose),
      isCustom && [input('From', 'from', date), input('To', 'to', date)],
      select('By', 'dates', [['posted', 'Posting date'], ['effective', 'Effective date']], period(dates).dates),
    ];
  };
}
