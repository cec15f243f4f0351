// The parts that the load generator's reports share.

import { h } from './dom.js';
import { plural, rounded } from './format.js';
import { sentence } from './offline.js';
import { banner, card, facts, icon, prose } from './ui.js';

export const rateText = rate => `${rounded(rate)}/s`;

/** The top of a report: its title, and a line for each of the `details`. */
export const top = (title, details) => h('.heading',
  h('div', h('p.trail', 'Load report'), h('.title', h('h1', title)), details.map(text => h('p.muted', sentence(text)))));

export const endedEarly = reason => banner('bad', 'The experiment ended early; these are the runs before that', sentence(reason));

/** Warnings, each with its first clause in bold. */
export const notices = warnings => warnings.map(warning => {
  const [, lead, rest] = warning.match(/^(.*?(?:[.:](?= )|$))(.*)$/s);
  return h('.notice.warn', { role: 'note' }, icon('warn'), h('p', h('strong', prose(sentence(lead))), prose(rest)));
});

/** The conditions of a run. `more` has further pairs of label and value. */
export const conditions = (run, more = []) => card({ title: 'Setup', kind: 'setup' }, facts([
  ['Command', prose(`\`${run.command}\``)],
  ['Load', run.words.load],
  ['Cluster', sentence(run.words.cluster)],
  ['History', run.cluster.stored_ids !== null && `${plural(run.cluster.stored_ids, 'id')} stored before the run`],
  ['Load generator', `Version ${run.host.version} on ${run.words.machine}`],
  ...more,
]));
