// The frame of a report, its data, and the formats that all reports use.

import { drawWith, h, patch, redraw } from './dom.js';
import { latency, rounded } from './format.js';
import { themeButton } from './ui.js';

export const data = JSON.parse(document.getElementById('data').textContent);

/** A time in microseconds, with its unit. */
export const timeText = micros => (micros === 0 ? '0 s' : latency(micros).join(' '));

/** The same as the `value` and `unit` of a figure, which may be missing. */
export function timeFigure(micros) {
  const [value, unit] = micros === undefined ? [] : latency(micros);
  return { value, unit };
}

export const secondsText = seconds => `${rounded(seconds)} s`;

/** Begins a text with a capital, unless its first word is the name of a node or a group. */
export const sentence = text => (/^[ng]\d/.test(text) ? text : text.charAt(0).toUpperCase() + text.slice(1));

/** Draws the frame around what `view` returns, now and after each `redraw()`. */
export function show(view) {
  const logo = document.querySelector('link[rel=icon]').href;
  drawWith(() => patch(document.getElementById('app'),
    h('header.masthead', h('div', h('span.brand', h('img', { src: logo, alt: '', width: 28, height: 28 }), 'Drachma'), themeButton())),
    h('main.stack', view())));
  redraw();
}
