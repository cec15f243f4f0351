// The frame of a report, and its data.

import { drawWith, h, patch, redraw } from './dom.js';
import { themeButton } from './ui.js';

export const data = JSON.parse(document.getElementById('data').textContent);

/** Draws the frame around what `view` returns, now and after each `redraw()`. */
export function show(view) {
  const logo = document.querySelector('link[rel=icon]').href;
  drawWith(() => patch(document.getElementById('app'),
    h('header.masthead', h('div', h('span.brand', h('img', { src: logo, alt: '', width: 28, height: 28 }), 'Drachma'), themeButton())),
    h('main.stack', view())));
  redraw();
}
