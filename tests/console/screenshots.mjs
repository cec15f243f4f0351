// Saves pictures of the console and the reports in the directory that DRACHMA_SCREENSHOTS names. Without that variable it does nothing.

import { mkdirSync } from 'node:fs';
import { setTimeout as pause } from 'node:timers/promises';

import { until } from './browser.mjs';
import { Cluster } from './cluster.mjs';

const TARGET = process.env.DRACHMA_SCREENSHOTS;
/** The milliseconds of load before the first picture, so that the lines fill the charts. */
const LOAD = 120_000;
export const DEVICES = { '': {}, '-dark': { theme: 'dark' }, '-phone': { width: 390, height: 844, scale: 2 } };

const SETTINGS = `[placement]\nshards = 24\n[data_set]\naccounts = 120000\ninitial_balance = 10
[timers]\nheartbeat = "200ms"\nleader_timeout = "2s"\ndeadline = "20s"`;
const CUSTOMERS = ['alice', 'carol', 'dave', 'erin', 'frank', 'grace', 'heidi', 'ivan', 'judy'].map(name => `customer:${name}`);
const MERCHANTS = { 'seller:eu:aurora': 'Hotel Aurora', 'seller:eu:brandt': 'Bäckerei Brandt', 'seller:eu:velo': 'Vélo Cité', 'seller:uk:inkwell': 'Inkwell Books' };
const SELLERS = Object.keys(MERCHANTS);
const CHART = [
  ['Cash at bank', 'asset', 'bank:*'], ['Customer deposits', 'liability', 'customer:*'], ['Owed to sellers', 'liability', 'seller:*'],
  ['Share capital', 'equity', 'capital'], ['Fees', 'income', 'fees:*'], ['Operating costs', 'expense', 'costs:*'],
].map(([label, type, match]) => ({ label, type, match }));
const OTHERS = ['bank:main', 'bank:reserve', 'capital', 'fees:orders', 'fees:plans', 'costs:hosting', 'costs:support'];
/** The days of imported history. */
const DAYS = 120;

const leg = (from, to, amount) => ({ ledger: 'EUR', from, to, amount });

/** Saves the open page as NAME.png, NAME-dark.png and NAME-phone.png. With `isWhole`, the window is as high as the page. */
export async function shoot(browser, name, { isWhole = false } = {}) {
  if (!TARGET) return;
  mkdirSync(TARGET, { recursive: true });
  await until('the page to load', async () => (await browser.texts('.loading')).length === 0);
  // A check may have chosen a theme.
  await browser.run(() => (document.documentElement.dataset.theme = ''));
  for (const [suffix, device] of Object.entries(DEVICES)) {
    await browser.device(device);
    if (isWhole) await browser.device({ ...device, height: await browser.run(() => document.documentElement.scrollHeight) });
    // Lets transitions end.
    await pause(500);
    await browser.screenshot(`${TARGET}/${name}${suffix}.png`);
  }
  await browser.device({});
}

/** The n-th order of a marketplace. Now and then it exceeds its customer's balance. */
function order(n) {
  const [from, to] = [CUSTOMERS[n % CUSTOMERS.length], SELLERS[n % SELLERS.length]];
  const amount = n % 11 === 5 ? '99000.00' : `${3 + ((n * 37) % 160)}.${10 + ((n * 7) % 90)}`;
  return [`order-${5000 + n}`, { reference: `inv-${100 + n}`, metadata: { merchant: MERCHANTS[to] }, transfers: [leg(from, to, amount), leg(from, 'fees:orders', '1.20')] }];
}

/** Imports the marketplace's history, and adds a stay that was held, captured and refunded. */
async function fill(cluster) {
  const pay = (key, body, status = 201, path = '') => cluster.expect(status, 'POST', `/transactions${path}`, body, key);
  const [alice, hotel] = [CUSTOMERS[0], SELLERS[0]];
  const on = day => ({ effective_at: new Date(Date.now() - (DAYS - day) * 86_400_000).toISOString() });
  const accounts = [...OTHERS.map(name => ({ name, rule: 'none', code: 1 })), ...CUSTOMERS.map(name => ({ name, code: 2 })), ...SELLERS.map(name => ({ name, code: 3 }))];
  await pay('opening', { ...on(0), create: accounts.map(it => ({ ledger: 'EUR', ...it })), transfers: [leg('bank:reserve', 'capital', '50000.00')] });
  await cluster.expect(200, 'PUT', '/ledgers/EUR/chart', { lines: CHART });
  for (let day = 0; day < DAYS; day += 30) {
    await pay(`top-ups-${day}`, { ...on(day), transfers: CUSTOMERS.flatMap(name => [leg('bank:main', name, '1250.00'), leg(name, 'fees:plans', '49.00')]) });
    await pay(`bills-${day}`, { ...on(day + 9), transfers: [leg('costs:hosting', 'bank:main', '184.30'), leg('costs:support', 'bank:main', '220.00')] });
    const transactions = Array.from({ length: 60 }, (_, at) => order(2 * day + at)).map(([id, body], at) => ({ id, ...body, ...on(day + at / 2) }));
    await until('the orders', async () => (await cluster.expect(200, 'POST', '/batch', { transactions })).unknown === 0);
  }
  const stay = { reference: 'stay-30', metadata: { merchant: MERCHANTS[hotel], room: '204' } };
  await pay('auth-8', { ...stay, hold: { seconds: 604_800 }, transfers: [leg(alice, hotel, '300.00')] });
  await pay('capture-8', { amounts: ['262.50'] }, 201, '/auth-8/capture');
  await pay('refund-8', { amounts: ['35.00'], metadata: { reason: 'breakfast not taken' } }, 201, '/capture-8/reverse');
  await pay('auth-9', { hold: { seconds: 604_800 }, transfers: [leg(alice, SELLERS[2], '15.00')] });
  await pay('order-4712', { reference: 'inv-89', transfers: [leg(alice, 'fees:orders', '1.20'), leg(alice, hotel, '9500.00')] }, 402);
}

const KEYS = [
  { key: 'config/checkout', put: JSON.stringify({ currencies: ['EUR', 'GBP'], fee: '1.20', hold_seconds: 604_800, retries: 3 }, null, 2) },
  { key: 'config/maintenance', put: '' },
  { key: 'counter/invoices', put: '18204' },
  { key: 'leader/scheduler', put: 'worker-2:7c1e9a40', ttl: 600 },
  { key: 'lock/payouts', put: 'worker-5:d03b66f1', ttl: 300 },
  { key: Buffer.from('logo/aurora').toString('hex'), put: `89504e470d0a1a0a0000000d49484452${'00c8f3a17b'.repeat(300)}`, hex: true },
  { key: 'order-5001/status', put: 'shipped' },
  { key: 'session/9f2c41d7', put: 'customer:alice', ttl: 86_400 },
];

/** Takes the pictures of the pages about money and keys: while the cluster is empty, and with the marketplace's history. */
export async function showBooks(browser, cluster) {
  const show = async (name, route, ...sign) => {
    await browser.open('about:blank');
    await browser.open(`${cluster.url}/#/${route}`);
    await browser.sees(...sign);
    await shoot(browser, name, { isWhole: true });
  };
  await cluster.expect([200, 201], 'PUT', '/ledgers/EUR', { number: 978, scale: 2 });
  await browser.open(`${cluster.url}/#token=${cluster.token}`);
  await browser.sees('.user');
  await show('empty-payments', 'transactions', '.empty');
  await show('empty-report', 'ledgers/EUR', '.empty');
  await show('empty-accounts', 'ledgers/EUR?view=accounts', '.empty');
  await show('empty-search', 'search/aurora', '.empty');
  await cluster.expect([200, 201], 'PUT', '/ledgers/EUR/accounts/customer:zoe', {});
  await show('empty-account', 'ledgers/EUR/accounts/customer:zoe', '.empty');
  await show('empty-keys', 'keys', '.empty');
  await fill(cluster);
  await cluster.expect(200, 'POST', '/keys', { writes: KEYS });
  await show('keys', 'keys', 'tbody tr');
  await show('key', 'keys/config%2Fcheckout', '.content');
  await show('key-binary', 'keys/logo%2Faurora', '.content');
  await show('payments', 'transactions', 'tbody tr');
  await show('search', 'search/aurora', '.hits');
  await show('account', `ledgers/EUR/accounts/${CUSTOMERS[0]}?dates=effective`, '.plot');
  await show('statement', 'ledgers/EUR/accounts/bank:main?dates=effective&view=statement', '.plot');
  await show('accounts', 'ledgers/EUR?view=accounts', 'tbody tr');
  await show('transaction', 'transactions/auth-8', '.timeline');
  await show('transaction-rejected', 'transactions/order-4712', '.banner', /Rejected/);
  await show('ledger-updates', 'ledgers/EUR?view=updates', 'tbody tr');
  await show('trial-balance', 'ledgers/EUR?view=trial-balance', '.figure');
  await browser.click('.tabs a', /Chart/);
  await browser.sees('.tree');
  await browser.fill('period', await browser.run(() => document.querySelector('[name=period]').options[5].value));
  for (const line of [/^Cash/, /^Owed/, /^seller:eu/, /^Fees/]) await browser.click('.tree button', line);
  await browser.run(() => document.activeElement.blur());
  await shoot(browser, 'report', { isWhole: true });
}

/** The cluster for the pictures. That of the checks has a group with one node, so it does not look healthy. */
export const sampleCluster = (program, directory) => TARGET && new Cluster(program, `${directory}/sample`);

/** Takes all pictures but those of transactions in doubt, which the checks take. */
export async function showcase(browser, cluster) {
  const show = async (name, route, ...sign) => {
    await browser.open(`${cluster.url}/#/${route}`);
    await browser.sees(...sign);
    await shoot(browser, name);
  };
  mkdirSync(cluster.directory);
  await cluster.start('shop', [[1, 2, 3], [2, 3, 1], [3, 1, 2]], SETTINGS);
  await showBooks(browser, cluster);
  await cluster.expect(201, 'POST', '/transactions', { transfers: CUSTOMERS.map(name => leg('bank:main', name, '90000.00')) }, 'top-ups');
  const stop = cluster.load(4, n => pause(60 + 25 * Math.sin(Date.now() / 5000), order(2 * DAYS + n)));
  await pause(LOAD);
  await browser.open(`${cluster.url}/#token=${cluster.token}`);
  await browser.sees('.banner', /All 3 groups are available/);
  await shoot(browser, 'overview');
  await cluster.command('shard move s0-s3 g3 --rate 1KiB --detach');
  await show('move', 'shards', '[aria-label=Moves] tr', /Copy/);
  await show('move-overview', '', 'h1', /Overview/);
  await cluster.command('shard move s0-s3 g3 --rate 64MiB');
  await cluster.command('node fail n3');
  await show('dead-node', '', '.banner.warn', /^n3 is down/);
  await stop();
  await browser.open('about:blank');
  await cluster.command('down');
}
