// Mouse, touch and keyboard.

/** Pixels that a pointer may move during a click. */
const CLICK_SLACK = 6;

export function listenToPointers(viewer) {
  const { diagram } = viewer;
  const { canvas, overview } = diagram;
  /** The x of each pointer that is down. */
  const pointers = new Map();
  let distance = 0;
  const eventUnder = ({ offsetX, offsetY, pointerType }) => diagram.eventAt(offsetX, offsetY, pointerType === 'touch' ? 24 : 14);

  canvas.onpointerdown = ({ pointerId, offsetX }) => {
    if (pointers.size === 0) distance = 0;
    pointers.set(pointerId, offsetX);
    canvas.setPointerCapture(pointerId);
  };
  canvas.onpointermove = pointer => {
    const { pointerId, offsetX: x } = pointer;
    if (!pointers.has(pointerId)) {
      canvas.classList.toggle('pointing', Boolean(eventUnder(pointer)));
      return;
    }
    const before = pointers.get(pointerId);
    const [, anchor] = [...pointers].find(([id]) => id !== pointerId) ?? [];
    const spread = from => Math.max(Math.abs(from - anchor), 20);
    if (anchor === undefined) diagram.moveBy(before - x);
    else diagram.zoomBy(spread(x) / spread(before), anchor);
    distance += Math.abs(x - before);
    pointers.set(pointerId, x);
  };
  canvas.onpointerup = pointer => {
    pointers.delete(pointer.pointerId);
    if (distance <= CLICK_SLACK) viewer.select(eventUnder(pointer));
  };
  canvas.onpointercancel = ({ pointerId }) => pointers.delete(pointerId);
  canvas.ondblclick = pointer => {
    const txns = eventUnder(pointer)?.txns;
    if (txns?.length === 1) viewer.follow(txns[0]);
  };
  canvas.addEventListener('wheel', wheel => {
    const { deltaX, deltaY, ctrlKey, metaKey, shiftKey, offsetX } = wheel;
    // A pinch on a touchpad arrives as Ctrl and the wheel. The wheel alone scrolls the page.
    if (ctrlKey || metaKey) diagram.zoomBy(Math.exp(-deltaY / 200), offsetX);
    else if (shiftKey || Math.abs(deltaX) > Math.abs(deltaY)) diagram.moveBy(deltaX || deltaY);
    else return;
    wheel.preventDefault();
  }, { passive: false });

  overview.onpointerdown = overview.onpointermove = ({ buttons, offsetX }) => {
    if (!buttons) return;
    const time = (offsetX / overview.clientWidth) * diagram.duration;
    const { events } = viewer.layout;
    const event = events.find(it => it.at >= time) ?? events.at(-1);
    if (event) diagram.place(event, 0.5);
  };
}

/** Each has the values of `KeyboardEvent.key`, their label, and what they do. */
export const shortcuts = viewer => {
  const { diagram, trace } = viewer;
  const isInSameLane = event => viewer.layout.laneOf(event.place) === viewer.layout.laneOf(viewer.selected.place);
  return [
    { keys: ['ArrowLeft', 'ArrowRight'], label: '← →', help: 'Previous or next event', run: second => viewer.step(second ? 1 : -1) },
    { keys: [',', '.'], help: 'Previous or next event in the same lane', run: second => viewer.step(second ? 1 : -1, isInSameLane) },
    { keys: ['Enter'], help: 'Go to the other end of a message', run: () => viewer.select(viewer.selected.other) },
    { keys: ['f'], help: "Follow the event's transaction", run: () => viewer.selected.txns.length > 0 && viewer.follow(viewer.selected.txns[0]) },
    { keys: ['Escape'], label: 'Esc', help: 'Show all transactions', run: () => viewer.txn && viewer.follow(undefined) },
    { keys: ['e'], help: 'Go to the failed check', run: () => trace.failure && viewer.visit(trace.failure) },
    { keys: ['-', '+', '='], label: '− +', help: 'Zoom out or in', run: second => diagram.zoomBy(second ? 1.5 : 1 / 1.5) },
    { keys: ['0'], help: 'Zoom to fit', run: () => diagram.fit() },
    { keys: ['/'], help: 'Search; Enter goes to the next match', run: () => document.querySelector('.find input').focus() },
    { keys: ['?'], help: 'Show this help', run: () => document.querySelector('dialog').showModal() },
  ];
};

export function listenToKeys(viewer) {
  const all = shortcuts(viewer);
  addEventListener('keydown', press => {
    const { key, target, ctrlKey, metaKey, altKey } = press;
    const isForControl = target.closest?.('input, select, dialog') || (key === 'Enter' && target.closest?.('button, summary, a'));
    const shortcut = all.find(({ keys }) => keys.includes(key));
    if (!shortcut || !viewer.selected || isForControl || ctrlKey || metaKey || altKey) return;
    press.preventDefault();
    shortcut.run(shortcut.keys.indexOf(key) > 0);
  });
}
