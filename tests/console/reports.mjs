// Tests the load report, the fault report and the trace viewer in a headless Chromium, as files and without a network:
// `node tests/console/reports.mjs DRACHMA CHROMIUM [PART OF A CHECK'S NAME]`.

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { copyFileSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { resolve } from 'node:path';
import { pathToFileURL } from 'node:url';

import { Browser, until } from './browser.mjs';
import { DEVICES, shoot } from './screenshots.mjs';

const MARKUP = '</script><img src=x onerror=alert(1)>';
const CLUSTER = `node = [{ id = "n1" }, { id = "n2" }, { id = "n3" }]
group = [{ id = "g1", nodes = ["n1", "n2", "n3"] }, { id = "g2", nodes = ["n2", "n3", "n1"] }]
data_set = { accounts = 100, initial_balance = 1000 }
timers = { heartbeat = "100ms", leader_timeout = "500ms" }`;
/** No step waits for a leader or for its time, so all of them run on a busy machine, too. */
const SCRIPT = `proves = "money survives ${MARKUP}"
length = "3s"
rate = 100
step = [{ do = "lose", whom = "n2", share = 5, for = "2s" }, { do = "kill", whom = "n3", for = "1s" }]`;
const SIMULATED_SCRIPT = `proves = "money survives a crash and a partition"
length = "5s"
rate = 100
step = [{ at = "1s", do = "kill", whom = "leader of g1", for = "1s" }, { at = "3s", do = "partition", whom = "leader of g2", for = "1s" }]`;
const LOAD = 'bench run payments --embedded --replicas 1 --accounts 100 --batch 1 --warmup 0s';
/** The exit status of a run that proves nothing, which a busy machine can cause. */
const UNDECIDED = 3;

const [program, chromium, wanted = ''] = process.argv.slice(2);
const directory = mkdtempSync(`${tmpdir()}/drachma-reports-`);
let browser;
let command;

/** Runs a command with `--html`, and opens its page. */
async function openReport(line, name) {
  await new Promise((done, fail) => {
    const ended = (error, output) => (error && error.code !== UNDECIDED ? fail(new Error(`${error.message}\n${output}`)) : done());
    command = execFile(resolve(program), [...line.split(' '), '--html', `${name}.html`], { cwd: directory }, ended);
  });
  await browser.open(pathToFileURL(`${directory}/${name}.html`).href);
}

/** Checks the open page in light, in dark and on a phone, and saves its pictures. */
async function looksRight(name, options = { isWhole: true }) {
  for (const device of Object.values(DEVICES)) {
    await browser.device(device);
    const { overflow, brightness, text } = await browser.run(async () => {
      await new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)));
      const { scrollWidth, clientWidth } = document.documentElement;
      const brightness = Number(getComputedStyle(document.body).backgroundColor.match(/\d+/)[0]);
      return { overflow: scrollWidth - clientWidth, brightness, text: document.body.innerText };
    });
    assert.equal(overflow, 0, `${name} is wider than ${JSON.stringify(device)}`);
    assert.equal(brightness < 128, device.theme === 'dark', `${name} follows the system's theme`);
    assert.doesNotMatch(text, /NaN|undefined|Infinity|\[object /);
  }
  await browser.device({});
  await shoot(browser, name, options);
}

/** Moves the pointer across the chart whose title matches, until its legend shows a value that matches. */
async function hovers(title, value) {
  const { label, left, width, y } = await browser.run(source => {
    const card = [...document.querySelectorAll('.chart:has([role=slider])')].find(it => new RegExp(source).test(it.ariaLabel));
    const plot = card.querySelector('.plot');
    plot.scrollIntoView({ block: 'center' });
    const { left, width, top, height } = plot.getBoundingClientRect();
    return { label: card.ariaLabel, left, width, y: top + height / 2 };
  }, title.source);
  let step = 0;
  await until(`${value} under the pointer in ${label}`, async () => {
    await browser.send('Input.dispatchMouseEvent', { type: 'mouseMoved', x: left + (width * ((step++ % 20) + 0.5)) / 20, y });
    return (await browser.texts(`[aria-label="${label}"]:has(.cursor i) .series strong`)).some(text => value.test(text));
  });
}

async function leavesChart() {
  await browser.send('Input.dispatchMouseEvent', { type: 'mouseMoved', x: 1, y: 1 });
  await browser.lists('.cursor', []);
  await browser.run(() => scrollTo(0, 0));
}

/** What the trace viewer shows, once it has read its trace. */
async function traceView() {
  await browser.sees('.card.event');
  return browser.run(async () => {
    const { viewer: { layout, diagram, selected, txn } } = await import('main.js');
    await new Promise(requestAnimationFrame);
    const isUsed = lane => layout.events.some(({ place, to }) => [place, to].some(it => layout.laneOf(it) === lane));
    const x = diagram.x(selected.index) - diagram.margin;
    return {
      txn,
      selected: selected.index,
      isInView: x >= 0 && x <= diagram.width,
      lanes: layout.lanes.map(({ group, node, name }) => name ?? `${group} ${node}`),
      emptyLanes: layout.lanes.filter(lane => !isUsed(lane)).length,
      names: [...new Set(layout.events.map(event => event.name))],
    };
  });
}

/** Taps the first message with this name in the viewer's diagram. */
async function tapsMessage(name) {
  const point = await browser.run(async wanted => {
    const { viewer: { layout, diagram } } = await import('main.js');
    const event = layout.events.find(it => it.name === wanted);
    diagram.reveal(event);
    await new Promise(requestAnimationFrame);
    diagram.canvas.scrollIntoView();
    const { left, top } = diagram.canvas.getBoundingClientRect();
    return { x: left + diagram.x(event.index), y: top + diagram.y(event.place) };
  }, name);
  await browser.send('Input.dispatchTouchEvent', { type: 'touchStart', touchPoints: [point] });
  await browser.send('Input.dispatchTouchEvent', { type: 'touchEnd', touchPoints: [] });
}

const LATENCY = /^\d[\d.]{0,5} m?s$/;

const checks = {
  async 'the load report has the main figures, and latency by percentile'() {
    await openReport(`${LOAD} --duration 2s --rate 100`, 'load');
    await browser.sees('.heading', /payments.*1 node on this machine, 1 group of 1 replica, TLS/);
    await browser.sees('.figure', /p99 [\d.]+ m?s/);
    await browser.sees('.ticks', /p50 p90 p99 p99\.9/);
    await hovers(/percentile/, LATENCY);
    await leavesChart();
    await looksRight('load');
  },

  async 'the load report of a sweep compares its runs'() {
    await openReport(`${LOAD} --duration 1s --sweep clients=1,4`, 'sweep');
    await browser.sees('.ticks', /^1 4$/);
    await hovers(/Throughput/, /^\d/);
    await leavesChart();
    await looksRight('load-sweep');
  },

  async 'the fault report of real processes shows the cluster, the faults and who was down'() {
    await openReport('chaos run real.toml --config cluster.toml --seed 1', 'faults');
    await browser.sees('.heading', /real\.toml Real processes, no TLS 3 nodes in 2 groups/);
    await browser.sees('.headline', /: money survives <\/script><img src=x/);
    await browser.sees('.lane[aria-label=n2] .fault', /^n2 drops 5 % of its messages$/);
    await browser.sees('.lane[aria-label=n3] .span.down');
    await browser.sees('[aria-label=Checks] tr', /Passed Audit .*money is conserved/);
    await browser.sees('.command', /^drachma chaos run real\.toml --seed 1 --config cluster\.toml$/);
    assert.deepEqual(await browser.texts('a[href]'), [], 'only a simulated run has a trace');
    await looksRight('faults-real');
  },

  async 'the fault report of a simulation has one cursor, and a fault links to its moment in the trace'() {
    await openReport('chaos run simulated.toml --config cluster.toml --sim --seed 1', 'simulated');
    await browser.sees('.banner.good', /^Passed: money survives a crash and a partition/);
    await browser.sees('.heading', /Simulated 3 nodes in 2 groups.*Open the trace/);
    const leaders = await browser.run(() => [...document.querySelectorAll('.span.leader')].map(span => span.title.match(/^n\d leads g1/)?.[0]));
    assert.ok(new Set(leaders.filter(Boolean)).size >= 2, `another node has taken over: ${leaders}`);
    await hovers(/Latency/, LATENCY);
    const cursors = await browser.run(() => [...document.querySelectorAll('.cursor')].map(it => Math.round(it.getBoundingClientRect().left)));
    assert.deepEqual(cursors, Array(3).fill(cursors[0]), 'lanes and charts share the time axis');
    await leavesChart();
    await looksRight('faults-simulated');

    await browser.click('.fault', /^Partition n\d \(leader of (g1 and )?g2\)/);
    await browser.sees('canvas');
    assert.match(await browser.run(() => location.href), /\/simulated\.trace\.html#t=3000000$/);
    await browser.sees('.card.event', /partition n\d \(leader of (g1 and )?g2\)/i);
    await looksRight('trace', {});
  },

  async 'the trace follows a transaction through the crash of its coordinator'() {
    copyFileSync(new URL('../../examples/faults/kill-coordinator.toml', import.meta.url), `${directory}/crash.toml`);
    await openReport('chaos run crash.toml --sim --seed 1', 'crash');
    await browser.click('.fault', /^Kill/);
    const followed = await traceView();
    await browser.sees('.card.event', /^Fault .*kill n\d before decide Interrupted/);
    await browser.sees('.following', /committed after/);
    const story = ['Request', 'Prepare', 'Vote: yes', 'is down', 'elected', 'takes over', 'Accept: decide', 'Accepted', 'Resolve: commit', 'Resolve: abort duplicate', 'Response: committed'];
    await browser.sees('.list ol', new RegExp(story.join(' .*')));
    assert.deepEqual([followed.isInView, followed.lanes.length, followed.emptyLanes], [true, 7, 0], 'a client and two of three groups');
    await looksRight('trace-transaction', {});

    await browser.click('.following button', /Show all/);
    const all = await traceView();
    assert.deepEqual([all.txn, all.selected, all.emptyLanes], [undefined, followed.selected, 0]);
    assert.ok(all.lanes.length > 7 && all.names.includes('Accept') && !all.names.includes('Heartbeat'), all.names);
    await browser.click('.chip', /Idle traffic/);
    const withIdle = await traceView();
    assert.ok(withIdle.names.includes('Heartbeat'));
    assert.deepEqual(withIdle.lanes.filter(lane => !/^(clients|g[123] n\d)$/.test(lane)), [], 'requests to a node have no group');
    await browser.click('.chip', /Idle traffic/);

    await browser.device(DEVICES['-phone']);
    await tapsMessage('Vote');
    await browser.sees('.card.event', /^Vote/);
    await browser.click('.card.event button', /^Follow/);
    assert.equal(await browser.run(() => new URLSearchParams(location.hash.slice(1)).get('txn')), (await traceView()).txn);
    await browser.device({});

    await browser.run(txn => { location.hash = `txn=${txn}`; }, followed.txn);
    await browser.sees('.card.event', /^Request/);
    assert.equal((await traceView()).txn, followed.txn);
    await browser.run(() => { location.hash = 'txn=abc'; });
    await browser.sees('.notice', /no transaction abc/);
  },

  async 'a trace beyond its limit says so, and opens at the first fault'() {
    await openReport('chaos run simulated.toml --config cluster.toml --sim --seed 1 --for 2s --trace-limit 1MiB', 'long');
    await browser.open(pathToFileURL(`${directory}/long.trace.html`).href);
    await browser.sees('.notice', /This trace omits [\d,]+ events/);
    await browser.sees('.card.event', /^Fault 1\.000\s000 s kill n\d/);
    await browser.run(() => { location.hash = 't=300000'; });
    await browser.sees('.card.event', /^Events omitted/);
  },

  async 'the trace of a planted bug opens at the failed check, and keys step through it'() {
    const line = 'sim --seed 0 --planted accepted-before-sync --no-shrink --trace bug.html';
    const error = await new Promise(done => { command = execFile(resolve(program), line.split(' '), { cwd: directory }, done); });
    assert.equal(error?.code, 1, 'the seed shows the bug');
    await browser.open(pathToFileURL(`${directory}/bug.html`).href);
    const failure = await traceView();
    assert.ok(failure.isInView);
    await browser.sees('.banner.bad', /^Failed: ballots/);
    await browser.sees('.card.event', /^Check failed: ballots .*State of n\d.* replica role Promised/);
    await browser.press('ArrowLeft');
    assert.ok((await traceView()).selected < failure.selected);
    await browser.press('e');
    assert.equal((await traceView()).selected, failure.selected);
    await browser.click('.chip', /^g1$/);
    const inGroup = view => view.lanes.filter(lane => lane.startsWith('g1 ')).length;
    assert.ok(inGroup(await traceView()) < inGroup(failure));
  },
};

async function cleanUp() {
  command?.kill('SIGINT');
  await browser?.stop();
  rmSync(directory, { recursive: true, force: true, maxRetries: 10 });
}

for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => cleanUp().finally(() => process.exit(130)));
try {
  writeFileSync(`${directory}/cluster.toml`, CLUSTER);
  writeFileSync(`${directory}/real.toml`, SCRIPT);
  writeFileSync(`${directory}/simulated.toml`, SIMULATED_SCRIPT);
  browser = await Browser.start(chromium, directory);
  await browser.send('Network.emulateNetworkConditions', { offline: true, latency: 0, downloadThroughput: -1, uploadThroughput: -1 });
  for (const [name, check] of Object.entries(checks).filter(([name]) => name.includes(wanted))) {
    const start = Date.now();
    await browser.open('about:blank');
    await check();
    assert.deepEqual(browser.complaints, [], 'the page has logged errors');
    assert.deepEqual(browser.requests.filter(url => !/^(data:|blob:|file:.*\.html(#|$))/.test(url)), [], 'each page is one file');
    console.log(`ok ${name} (${((Date.now() - start) / 1000).toFixed(1)} s)`);
  }
} catch (error) {
  console.error(error, browser?.complaints ?? '');
  process.exitCode = 1;
}
await cleanUp();
process.exit();
