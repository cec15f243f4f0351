// Imports a generated journal into ledgers in three time zones, and compares every month with hledger: by command, over HTTP and in
// the console. `node tests/console/calendars.mjs DRACHMA CHROMIUM`. The offsets come from Node, not from Drachma's zone database.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { resolve } from 'node:path';

import { Browser } from './browser.mjs';
import { Cluster } from './cluster.mjs';
import { shoot } from './screenshots.mjs';

const ZONES = { USD: 'America/Chicago', AUD: 'Australia/Sydney', INR: 'Asia/Kolkata' };
/** From January 2017. Sydney changed its clocks on 1 October 2017 and on 1 April 2018. */
const MONTHS = 24;
/** In the order of the console. */
const TYPES = { bank: 'asset', deposits: 'liability', owners: 'equity', sales: 'income', rent: 'expense' };
const ACCOUNTS = Object.keys(TYPES);

const directory = mkdtempSync(`${tmpdir()}/drachma-calendars-`);
const cluster = new Cluster(resolve(process.argv[2]), directory);
let browser;

/** Day 0 is the last of the month before. */
const dayOf = (month, day) => new Date(Date.UTC(2017, month, day)).toISOString().slice(0, 10);
const isChange = type => type === 'income' || type === 'expense';
const shown = amount => (Number(amount) + 0).toLocaleString('en-US', { minimumFractionDigits: 2 }).replace('-', '−');
const figuresOf = report => report.lines.map(line => shown(isChange(line.type) ? line.change : line.closing));

/** Plain dates at both ends of each month, and instants just before and at each time when a month can begin in one of the zones. */
function journal(timeZone) {
  const localDay = new Intl.DateTimeFormat('sv-SE', { timeZone });
  const dates = [];
  for (let month = MONTHS; month >= 0; month--) {
    for (const day of [dayOf(month, 0), dayOf(month, 1)]) dates.push({ day, written: day });
    for (const hours of [-11, -10, -5.5, 0, 5, 6]) {
      const start = Date.UTC(2017, month) + hours * 3_600_000;
      for (const time of [start - 1, start]) dates.push({ day: localDay.format(time), written: new Date(time).toISOString() });
    }
  }
  return dates.map((date, index) => ({
    ...date, from: ACCOUNTS[index % 5], to: ACCOUNTS[(index + 1 + (index % 4)) % 5], amount: ((1 + (index ** 3 % 99_991)) / 100).toFixed(2),
  }));
}

/** For each month, the closing amounts of the balance sheet and the changes of the income statement. */
function hledger(entries) {
  const input = entries.map(({ day, from, to, amount }) => `${day}\n  ${from}  ${amount}\n  ${to}\n`).join('\n');
  const rows = Object.entries(TYPES).map(([account, type]) => {
    const options = `--file - balance ${account} --monthly --begin ${dayOf(0, 1)} --end ${dayOf(MONTHS, 1)} --output-format csv`.split(' ');
    if (!isChange(type)) options.push('--historical');
    if (type !== 'asset' && type !== 'expense') options.push('--invert');
    return JSON.parse(`[${execFileSync('hledger', options, { input, encoding: 'utf8' }).split('\n')[1]}]`).slice(1);
  });
  return Array.from({ length: MONTHS }, (_, month) => rows.map(row => shown(row[month])));
}

/** Books a third of the entries over HTTP, and the rest from a file. */
async function book(ledger, zone, entries) {
  await cluster.expect([200, 201], 'PUT', `/ledgers/${ledger}`, { scale: 2, time_zone: zone });
  await cluster.expect(409, 'PUT', `/ledgers/${ledger}`, { scale: 2, time_zone: 'UTC' });
  await cluster.command(`account create ${ACCOUNTS.join(' ')} --ledger ${ledger} --rule none`);
  await cluster.expect(200, 'PUT', `/ledgers/${ledger}/chart`, { lines: ACCOUNTS.map(label => ({ label, type: TYPES[label], match: label })) });
  const rows = ['id,from,to,amount,effective_at'];
  for (const [index, { written, from, to, amount }] of entries.entries()) {
    const name = `${ledger}-${index}`;
    if (index % 3) rows.push([name, from, to, amount, written].join());
    else await cluster.expect(201, 'POST', '/transactions', { effective_at: written, transfers: [{ ledger, from, to, amount }] }, name);
  }
  writeFileSync(`${directory}/${ledger}.csv`, `${rows.join('\n')}\n`);
  await cluster.command(`txn run ${ledger}.csv --ledger ${ledger} --run-id journal/${ledger}`);
}

async function compare(ledger, zone, months) {
  for (const [month, expected] of months.entries()) {
    const since = dayOf(month, 1);
    const until = dayOf(month + 1, 1);
    const report = await cluster.expect(200, 'GET', `/ledgers/${ledger}/report?since=${since}&until=${until}`);
    assert.deepEqual([report.dates, report.time_zone, since, figuresOf(report)], ['effective', zone, since, expected]);
    assert.deepEqual(JSON.parse(await cluster.command(`ledger report --ledger ${ledger} --since ${since} --until ${until} --output json`)), report);
    await browser.open(`${cluster.url}/#/ledgers/${ledger}?from=${since}&to=${dayOf(month + 1, 0)}`);
    await browser.lists('.tree tbody tr:not(.type) td.sum', expected);
  }
  await browser.sees('.filters', new RegExp(`Period \\(${zone}\\)`));
  await shoot(browser, `report-${ledger}`);
}

/** Lists select a day in the ledger's zone, and show it so. */
async function checkLists(ledger, zone, entries) {
  const day = '2018-04-01';
  const ofDay = entries.filter(entry => entry.day === day);
  const period = `from=${day}&to=${day}&dates=effective`;
  const account = ofDay[0].from;
  await browser.open(`${cluster.url}/#/transactions?ledger=${ledger}&${period}`);
  await browser.lists('td.sub p', ofDay.map(() => `effective ${day}`));
  await shoot(browser, `payments-${ledger}`);
  await browser.open(`${cluster.url}/#/ledgers/${ledger}/accounts/${account}?view=statement&${period}`);
  await browser.sees('th', new RegExp(`Effective \\(${zone}`));
  await browser.sees('td.sub time', new RegExp(`${day} 00:00:00`));
  const days = (await browser.texts('td.sub time')).map(text => text.slice(0, day.length));
  assert.deepEqual(days, ofDay.filter(({ from, to }) => [from, to].includes(account)).map(() => day));
  await shoot(browser, `statement-${ledger}`);
}

/** Closing entries get a column of their own, and leave the year its profit. */
async function checkClosingEntries() {
  const ledger = 'CHF';
  await cluster.expect([200, 201], 'PUT', `/ledgers/${ledger}`, { scale: 2 });
  await cluster.command(`account create ${ACCOUNTS.join(' ')} --ledger ${ledger} --rule none`);
  const lines = ACCOUNTS.map(label => ({ label, type: TYPES[label], match: label }));
  await cluster.expect(200, 'PUT', `/ledgers/${ledger}/chart`, { lines, closing_code: 99 });
  const transfers = [
    ['bank', 'sales', '900.00', 1], ['rent', 'bank', '350.00', 1],
    ['sales', 'owners', '900.00', 99], ['owners', 'rent', '350.00', 99],
  ].map(([from, to, amount, code]) => ({ ledger, from, to, amount, code }));
  await cluster.expect(201, 'POST', '/transactions', { effective_at: '2018-12-31', transfers }, 'year-end');
  await cluster.command(`ledger close-period ${ledger} --before 2019-01-01 --yes`);
  await browser.open(`${cluster.url}/#/ledgers/${ledger}?from=2018-01-01&to=2018-12-31`);
  await browser.sees('th', /Closing entries/);
  await browser.lists('.tree tbody tr:not(.type) td.sum', [550, 0, 550, 900, 350].map(shown));
  await shoot(browser, 'report-closing-entries', { isWhole: true });
}

async function cleanUp() {
  await browser?.stop();
  await cluster.command('down').catch(() => {});
  rmSync(directory, { recursive: true, force: true, maxRetries: 10 });
}

for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => cleanUp().finally(() => process.exit(130)));
try {
  await cluster.start('calendars', [[1], [1]], '[placement]\nshards = 8\n[timers]\ndeadline = "20s"');
  browser = await Browser.start(process.argv[3], directory);
  await browser.send('Emulation.setTimezoneOverride', { timezoneId: 'Pacific/Honolulu' });
  await browser.open(`${cluster.url}/#token=${cluster.token}`);
  await browser.sees('.user');
  for (const [ledger, zone] of Object.entries(ZONES)) {
    const entries = journal(zone);
    await book(ledger, zone, entries);
    await compare(ledger, zone, hledger(entries));
    await checkLists(ledger, zone, entries);
    console.log(`ok ${MONTHS} months in ${zone} equal hledger's`);
  }
  await checkClosingEntries();
  assert.match((await cluster.expect(400, 'GET', '/transactions?since=2018-04-01')).detail, /ambiguous/);
  assert.deepEqual(browser.complaints, [], 'the page has logged errors');
} catch (error) {
  console.error(error, browser?.complaints ?? '');
  process.exitCode = 1;
}
await cleanUp();
process.exit();
