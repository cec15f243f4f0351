// Builds and updates elements. Data only ever becomes text nodes, so it cannot become markup.

/** Control and format characters, such as a right-to-left override, could disguise a value. The joiners of emoji and scripts stay. */
const INVISIBLE = /(?![\n\u200c\u200d])[\p{Cc}\p{Cf}]/gu;

const visible = text => text.replace(INVISIBLE, it => `\\u{${it.codePointAt(0).toString(16)}}`);

const isShown = value => value !== undefined && value !== null && value !== false;

const nodes = children =>
  children.flat(Infinity).filter(isShown).map(it => (it instanceof Node ? it : document.createTextNode(visible(String(it)))));

function build(create, selector, children) {
  const [tag, ...classes] = selector.split('.');
  const element = create(tag || 'div');
  const { vars = {}, class: more, ...attributes } = children[0]?.constructor === Object ? children.shift() : {};
  classes.push(...[more].flat().filter(Boolean));
  if (classes.length) element.setAttribute('class', classes.join(' '));
  // The content security policy forbids the attribute `style`, but not its object model.
  for (const [name, value] of Object.entries(vars)) element.style.setProperty(`--${name}`, value);
  element.handlers = [];
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith('on')) {
      element[name] = value;
      element.handlers.push(name);
    } else if (isShown(value)) {
      element.setAttribute(name, value === true ? '' : value);
    }
  }
  element.append(...nodes(children));
  return element;
}

/** An element, such as `h('a.button', { href }, 'Text')`. The attributes are optional; `vars` sets custom CSS properties. */
export const h = (selector, ...children) => build(tag => document.createElement(tag), selector, children);

/** The same for SVG. */
export const svg = (selector, ...children) =>
  build(tag => document.createElementNS('http://www.w3.org/2000/svg', tag), selector, children);

/**
 * Makes the children of `parent` look like `children`, and keeps the elements that it can, with their focus, selection and input.
 * An element is never reused for one with another `data-key`.
 */
export function patch(parent, ...children) {
  const wanted = nodes(children);
  const kind = node => `${node.nodeName} ${node.dataset?.key}`;
  const left = new Map();
  for (const node of wanted) left.set(kind(node), (left.get(kind(node)) ?? 0) + 1);
  let old = parent.firstChild;
  const drop = () => {
    const next = old.nextSibling;
    old.remove();
    old = next;
  };
  for (const node of wanted) {
    while (old && !left.get(kind(old))) drop();
    left.set(kind(node), left.get(kind(node)) - 1);
    if (old && kind(old) === kind(node)) {
      update(old, node);
      old = old.nextSibling;
    } else {
      parent.insertBefore(node, old);
    }
  }
  while (old) drop();
}

function update(old, node) {
  if (node instanceof Text) {
    if (old.data !== node.data) old.data = node.data;
    return;
  }
  for (const name of new Set([...old.getAttributeNames(), ...node.getAttributeNames()])) {
    const value = node.getAttribute(name);
    // The user opens and closes `details`.
    if (name === 'open' || old.getAttribute(name) === value) continue;
    if (name === 'style') old.style.cssText = node.style.cssText;
    else if (value === null) old.removeAttribute(name);
    else old.setAttribute(name, value);
    // A field that the user has changed no longer follows its attributes.
    if (name === 'value' || name === 'selected') old[name] = node[name];
  }
  for (const name of [...old.handlers, ...node.handlers]) old[name] = node[name];
  old.handlers = node.handlers;
  if (!node.hasAttribute('data-drawn-later')) patch(old, [...node.childNodes]);
}

let draw = () => {};
let isDue = false;

/** Sets the function that draws the whole page. */
export function drawWith(drawer) {
  draw = drawer;
}

/** Draws the page again, once for all changes of this task. */
export function redraw() {
  if (isDue) return;
  isDue = true;
  queueMicrotask(() => {
    isDue = false;
    draw();
  });
}
