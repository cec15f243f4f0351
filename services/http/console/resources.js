// Shows the API's resources: links to them, the pages of lists, downloads, and that they are loading or have failed.

import { PAGE, isTransient, path, withQuery } from './api.js';
import { h, redraw } from './dom.js';
import * as format from './format.js';
import { button, empty, icon, none, prose, spoken, time } from './ui.js';

export const hrefs = {
  ledger: (ledger, query = {}) => withQuery(path`#/ledgers/${ledger}`, query),
  account: (ledger, name, query = {}) => withQuery(path`#/ledgers/${ledger}/accounts/${name}`, query),
  payments: query => withQuery('#/transactions', query),
  transaction: id => path`#/transactions/${id}`,
};

export const accountLink = (ledger, name) => h('a.name', { href: hrefs.account(ledger, name) }, name);

export const transactionLink = id => (id ? h('a.name', { href: hrefs.transaction(id) }, id) : none());

/** When a hold or a key expires, if ever. */
export function expiry(date) {
  const left = Date.parse(date) - Date.now();
  return date ? [time(date), h('span.muted', left > 0 ? ` in ${format.duration(left)}` : ' due')] : 'never';
}

export const loading = () => h('.loading', { role: 'status' }, spoken('Loading'), h('i'), h('i'), h('i'));

export function failure(problem, more = '') {
  const tone = isTransient(problem) ? 'warn' : 'bad';
  return h('.notice', { class: tone, role: 'alert', 'data-key': 'failure' },
    icon(tone), h('p', h('strong', `${problem.title ?? 'The console has failed'}. `), prose(problem.detail ?? problem.message ?? ''), more));
}

/** Shows a resource with `view`; or that it is loading, has failed, or is old because a refresh has failed. */
export function shown(resource, view) {
  const { data, problem } = resource;
  if (!data && !problem) return loading();
  const next = resource.isCostly ? ' Refresh to try again.' : ' Trying again.';
  return [problem && failure(problem, isTransient(problem) ? next : ''), data && view(data)];
}

/** Buttons that turn the pages of a list. They stay while a page loads, so that they keep the focus. */
function pager(pages) {
  const { starts, data: { data, next, searched_to } = {} } = pages;
  if (!next && starts.length === 0) return undefined;
  const before = starts.at(-1)?.before ?? 0;
  const turn = (name, label, to) => button(name, label, ({ currentTarget }) => {
    if (!to) return;
    const card = currentTarget.closest('.card');
    if (card.getBoundingClientRect().top < 0) card.scrollIntoView();
    pages.turnTo(to);
  }, { 'aria-disabled': String(!to), class: name });
  const isSearching = next && searched_to && data.length < PAGE;
  // A page without rows is not worth returning to.
  const earlier = data?.length === 0 && starts.length > 0 ? starts.slice(0, -1) : starts;
  return h('footer.pager', { 'data-key': 'pager' },
    h('span.muted', { role: 'status' },
      data?.length > 0 && `Rows ${format.count(before + 1)} to ${format.count(before + data.length)}. `,
      isSearching && `Searched back to ${format.date(searched_to)} ${format.zone}.`),
    h('.tools',
      starts.length > 1 && turn(null, 'First', []),
      h('span', { 'data-key': 'turn' },
        turn('back', 'Previous', starts.length > 0 && starts.slice(0, -1)),
        turn('forward', isSearching ? 'Search further' : 'Next', next && [...earlier, { cursor: next, before: before + data.length }]))));
}

/** Shows one of `Pages` with `view`, or `nothing` if the whole list is empty. */
export function listed(pages, view, nothing) {
  const without = next => {
    if (next) return empty('search', 'Nothing yet', 'The search has not reached the end of the list.');
    return pages.starts.at(-1)?.before > 0 ? empty('ledger', 'No more rows') : nothing;
  };
  // An expired cursor never works again.
  const again = pages.problem?.status === 410 && h('footer', button('refresh', 'Begin again', () => pages.turnTo([])));
  return [shown(pages, ({ data, next }) => (data.length > 0 ? view(data) : without(next))), again || pager(pages)];
}

/** A button that saves what `read` returns as a file, and the problem that has prevented it. */
export function download(read) {
  const state = {};
  const save = async name => {
    if (state.isBusy) return;
    Object.assign(state, { isBusy: true, problem: undefined });
    redraw();
    try {
      const href = URL.createObjectURL(await read());
      h('a', { href, download: name }).click();
      setTimeout(() => URL.revokeObjectURL(href), 60_000);
    } catch (problem) {
      state.problem = problem;
    }
    state.isBusy = false;
    redraw();
  };
  return {
    button: (name, label = 'CSV') => button('download', state.isBusy ? 'Downloading…' : label, () => save(name)),
    failure: () => state.problem && failure(state.problem, ' Nothing was downloaded.'),
  };
}
