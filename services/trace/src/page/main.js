// The trace viewer's page.

import { h, redraw } from './dom.js';
import { plural, sum, unique } from './format.js';
import { listenToKeys, listenToPointers } from './gestures.js';
import { data, show } from './offline.js';
import { eventCard, listCard, scrollToSelected } from './panel.js';
import { plain, span } from './text.js';
import { filters, following, help, toolbar } from './toolbar.js';
import { readTrace } from './trace.js';
import { banner, heading, icon, prose } from './ui.js';
import { Viewer } from './viewer.js';

/** Exported for tests, once the trace is read. */
export let viewer;
let status = 'Reading the trace…';

const notice = text => h('.notice.warn', { 'data-key': text }, icon('warn'), h('p', prose(text)));

function titleRow() {
  const tags = [`${span(data.length)} simulated`];
  if (viewer) {
    const { faults, groups, places } = viewer.trace;
    const nodes = unique([...places.values()].filter(place => place.group).map(place => place.node));
    tags.push(`${plural(nodes.length, 'node')} in ${plural(groups.length, 'group')}`, plural(faults.length, 'fault'));
  }
  const command = h('p', { title: `Repeats this run with Drachma ${data.version}` }, prose(`\`${data.command}\``));
  return heading({ title: data.title, beside: tags.map(tag => h('span.tag', tag)), tools: command });
}

function omissions({ gaps }) {
  const kept = 'It keeps the end of the run and the events around faults. Raise `--trace-limit` to see more.';
  return gaps.length > 0 && notice(`This trace omits ${plural(sum(gaps, gap => gap.number), 'event')} in ${plural(gaps.length, 'gap')}. ${kept}`);
}

function workspace() {
  return h('.workspace', { 'data-key': 'workspace' },
    h('section.card.diagram', { 'aria-label': 'Diagram' },
      toolbar(viewer), filters(viewer), following(viewer),
      h('.canvases', { 'data-key': 'canvases', 'data-drawn-later': true })),
    h('aside.panel', eventCard(viewer), listCard(viewer)),
    help(viewer));
}

show(() => {
  const { tone, headline, detail } = data.verdict;
  // The list has its height once the diagram is drawn.
  requestAnimationFrame(scrollToSelected);
  const content = viewer ? [omissions(viewer.trace), viewer.problem && notice(viewer.problem), workspace()] : h('p.muted', { role: 'status' }, status);
  return [titleRow(), banner(tone, headline, plain(detail)), content];
});

try {
  viewer = new Viewer(await readTrace(data.rows));
} catch (error) {
  status = `This browser cannot read the trace: ${error.message}`;
  throw error;
} finally {
  redraw();
}
// The page is drawn in a microtask, and the diagram needs its place and width.
await Promise.resolve();
const { diagram } = viewer;
document.querySelector('.canvases').append(diagram.canvas, diagram.overview);
viewer.openLink();
listenToPointers(viewer);
listenToKeys(viewer);
addEventListener('hashchange', () => viewer.openLink());
addEventListener('resize', () => diagram.drawSoon());
matchMedia('(prefers-color-scheme: dark)').addEventListener('change', () => diagram.drawSoon());
new MutationObserver(() => diagram.drawSoon()).observe(document.documentElement, { attributeFilter: ['data-theme'] });
