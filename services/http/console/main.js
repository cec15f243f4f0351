// The frame of the console: sign-in, navigation, search, and the clock that keeps pages fresh. The URL's fragment selects the page.

import { account } from './account.js';
import { path, retrySignIn, session, signIn, signOut } from './api.js';
import { cluster, forget, isOperator, isStale, poll, stuck, stuckCount, verdicts } from './cluster.js';
import { drawWith, h, patch, redraw } from './dom.js';
import { duration, useZone } from './format.js';
import { inDoubt } from './in-doubt.js';
import { hexKey, keys, textKey } from './keys.js';
import { ledger, ledgers } from './ledger.js';
import { finishMap } from './map.js';
import { overview } from './overview.js';
import { payments } from './payments.js';
import { failure, loading } from './resources.js';
import { search } from './search.js';
import { shards } from './shards.js';
import { transaction } from './transaction.js';
import { card, empty, heading, icon, iconButton, prose, spoken, themeButton } from './ui.js';

/**
 * Each page gets the parts of its path that are in brackets, and returns `{ title, draw, resources, zone }`. Only listed resources are
 * read. Times are shown in `zone()`, or else in UTC.
 */
const ROUTES = [
  [/^$/, () => (isOperator() ? overview() : payments())],
  [/^shards(?:\/([^/]+))?$/, shards],
  [/^in-doubt$/, inDoubt],
  [/^ledgers$/, ledgers],
  [/^ledgers\/([^/]+)$/, ledger],
  [/^ledgers\/([^/]+)\/accounts\/([^/]+)$/, account],
  [/^transactions$/, payments],
  [/^transactions\/([^/]+)$/, transaction],
  [/^keys$/, keys],
  [/^keys\/([^/]+)$/, textKey],
  [/^keys\/hex\/((?:[0-9a-f]{2})+)$/, hexKey],
  [/^search\/([^/]+)$/, search],
];

const root = document.documentElement;
/** The fragment without its query, which has the page's filters. */
const route = () => location.hash.replace(/^#\/?|\?.*/g, '');

/** The page that is shown, with its route and its user. */
let page;

function open() {
  for (const [pattern, create] of ROUTES) {
    const parts = pattern.exec(route())?.slice(1);
    try {
      if (parts) return create(...parts.map(part => part && decodeURIComponent(part)));
    } catch (error) {
      if (!(error instanceof URIError)) throw error;
    }
  }
  const title = 'No such page';
  return { title, draw: () => [heading({ title }), card({ title: 'Address' }, empty('plain', 'Nothing is at this address', 'Try the search.'))] };
}

const brand = () => [h('img', { src: 'console/icon.svg', alt: '', width: 28, height: 28 }), h('span', 'Drachma')];

function navigation() {
  const { report } = cluster;
  const section = route().split('/')[0] || (isOperator() ? '' : 'transactions');
  const link = (target, name, label, mark) =>
    h('a', { href: `#/${target}`, 'aria-current': target === section && 'page' }, icon(name), h('span', label), mark);
  const mark = (tone, number, meaning) => h('span.count', { class: tone }, spoken(', '), number, spoken(` ${meaning}`));
  const [tone, state] = !report ? [] : isStale() ? ['plain', 'State unknown'] : verdicts(report)[0];
  return h('header.side',
    h('a.brand', { href: '#/', 'aria-label': 'Drachma' }, brand()),
    h('nav', { 'aria-label': 'Pages' },
      isOperator() && [
        link('', 'overview', 'Overview'),
        link('shards', 'shards', 'Shards', report?.moves.length > 0 && mark('info', report.moves.length, 'moving')),
        link('in-doubt', 'clock', 'In doubt', report && stuck(report).length > 0 && mark('warn', stuckCount(report), 'stuck')),
      ],
      link('transactions', 'payment', 'Payments'),
      link('ledgers', 'ledger', 'Ledgers'),
      link('keys', 'key', 'Keys')),
    report && h('a.state', { href: '#/', class: tone }, h('strong', report.name), h('span', state)));
}

function liveButton() {
  const { isPaused, at } = cluster;
  const age = duration(Date.now() - at);
  const [tone, text] = isPaused ? ['plain', `Paused, ${age} old`] : isStale() ? ['warn', `${age} old`] : ['good', 'Live'];
  const onclick = () => {
    cluster.isPaused = !isPaused;
    tick();
  };
  const action = isPaused ? 'Resume updates' : 'Pause updates';
  return h('button.live', { type: 'button', class: tone, onclick, title: action, 'data-key': 'live' }, h('span', text), spoken(`. ${action}`));
}

function topBar() {
  const onsubmit = event => {
    event.preventDefault();
    const word = event.currentTarget.elements.word.value.trim();
    if (word) location.hash = path`#/search/${word.toWellFormed()}`;
    event.currentTarget.reset();
  };
  const input = {
    id: 'search', name: 'word', type: 'search', placeholder: 'Payment, account, merchant or amount', autocomplete: 'off', autocapitalize: 'off',
    spellcheck: 'false', 'aria-label': 'Search payments and accounts', 'aria-keyshortcuts': '/',
  };
  return h('section.top', { 'aria-label': 'Tools' },
    h('form.search', { role: 'search', onsubmit }, icon('search'), h('input', input), h('kbd', { 'aria-hidden': 'true' }, '/')),
    page.isLive && cluster.report && liveButton(),
    h('span.user', { title: session.user.permissions.join(', ') }, spoken('Signed in as '), session.user.user),
    themeButton(theme => localStorage.setItem('theme', theme)),
    iconButton('leave', 'Sign out', () => signOut()));
}

function signInPage() {
  const onsubmit = event => {
    event.preventDefault();
    signIn({ token: event.currentTarget.elements.token.value.trim() || session.token });
  };
  return h('main.sign-in', h('form.card', { onsubmit },
    h('h1.brand', brand()),
    h('p.muted', 'Sign in to look at the cluster and its ledgers. The console changes nothing.'),
    session.problem && failure(session.problem),
    h('label', { 'data-key': 'token' }, 'Token',
      h('input', { id: 'token', name: 'token', type: 'password', placeholder: 'drm_…', autocomplete: 'off', required: !session.token })),
    h('button.button.primary', session.isBusy ? 'Signing in…' : 'Sign in'),
    session.isBusy && loading(),
    h('p.muted.help', prose('A local cluster has a token in `data/tls/owner.token` To sign in with a certificate instead, run `drachma console`'))));
}

function draw() {
  const { user } = session;
  const previous = page;
  if (page?.user !== user) forget();
  if (!page || page.user !== user || page.route !== route()) page = Object.assign(user ? open() : { title: 'Sign in' }, { user, route: route() });
  if (page !== previous) previous?.resources?.forEach(resource => resource.stop());
  page.resources?.forEach(resource => resource.follow());
  useZone(page.zone?.());
  document.title = [page.title, cluster.report?.name, 'Drachma'].filter(Boolean).join(' · ');
  const focusTitle = () => document.querySelector('h1').focus({ preventScroll: true });
  patch(document.getElementById('app'), !user ? signInPage() : [
    h('button.skip', { type: 'button', onclick: focusTitle }, 'Skip to the content'),
    navigation(),
    topBar(),
    h('main.stack', { 'data-key': page.route }, page.draw()),
  ]);
  finishMap();
  if (page === previous) return;
  scrollTo(0, 0);
  // A screen reader must notice the new page.
  if (user) focusTitle();
  else document.getElementById('token').focus();
  poll();
}

function tick() {
  if (document.hidden) return;
  retrySignIn();
  poll();
  page?.resources?.forEach(resource => resource.retry(page.isWorthRetrying));
  redraw();
}

/** Signs in with a secret in the fragment, which browsers send to no server, and removes it from the address bar. */
function takeSecret() {
  const [, kind, secret] = /^#(token|code)=(.*)/.exec(location.hash) ?? [];
  if (!kind) return false;
  history.replaceState(null, '', '#/');
  signIn({ [kind]: secret });
  return true;
}

root.dataset.theme = localStorage.getItem('theme') ?? '';
drawWith(draw);
addEventListener('hashchange', () => takeSecret() || redraw());
addEventListener('resize', finishMap);
addEventListener('keydown', event => {
  const box = document.getElementById('search');
  if (event.key !== '/' || event.ctrlKey || event.metaKey || !box || event.target.matches('input, select')) return;
  event.preventDefault();
  box.focus();
});
document.addEventListener('visibilitychange', tick);
setInterval(tick, 1000);
if (!takeSecret() && session.token) signIn({ token: session.token });
redraw();
