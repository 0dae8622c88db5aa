// ---- The log lines, of which only those on the screen are in the document.

let shownLines = [];

function list() {
  const matches = matcherWithPartition();
  shownLines = run.lines.filter(([at, lane, level, target, text]) => at >= view.from && at <= view.to && !view.hidden.has(lane) &&
    !(level === 'DEBUG' && view.off.has('details')) && matches(`${target} ${text}`));
  $('space').style.height = shownLines.length * LINE + 'px';
  if (view.at !== null) {
    const at = shownLines.findIndex(line => line[0] >= view.at);
    $('log').scrollTop = Math.max(0, (at < 0 ? shownLines.length : at) * LINE - $('log').clientHeight / 3);
  }
  scrolled();
}

const lineText = ([at, lane, level, target, text]) =>
  `${(at / 1e6).toFixed(6).padStart(11)} ${run.lanes[lane].padEnd(10)} ${level.padEnd(5)} ${target.replace('norn_', '')} ${text}`;

function lineElement(line) {
  const element = document.createElement('div');
  const isChosen = line[0] === view.at && (view.lane === null || line[1] === view.lane);
  element.className = `${line[2]} ${isChosen ? 'chosen' : ''}`;
  element.textContent = lineText(line);
  element.onclick = () => select(line[0], line[1], line[4]);
  return element;
}

function scrolled() {
  const first = Math.floor($('log').scrollTop / LINE);
  const count = Math.ceil($('log').clientHeight / LINE) + 1;
  $('rows').style.top = first * LINE + 'px';
  $('rows').replaceChildren(...shownLines.slice(first, first + count).map(lineElement));
}
$('log').addEventListener('scroll', scrolled);

// ---- One event: its node's log lines, and its causes.

/// A simulated node computes in next to no time. So an input that it got at most so long before an event has caused the event.
const CAUSED_WITHIN = 3;
const CAUSES_MAX = 12;

function select(at, lane, text = '') {
  Object.assign(view, { at, lane });
  const span = view.to - view.from;
  if (at < view.from || at > view.to || span > 5e6) {
    const width = Math.min(span, 1e6);
    go(at - width / 2, at + width / 2);
  }
  showDetail(text);
  drawSoon();
}

function paragraph(...content) {
  const element = document.createElement('p');
  element.append(...content);
  return element;
}

function link(text, onclick) {
  return Object.assign(document.createElement('a'), { textContent: text, onclick });
}

/// What had last reached a node by this time, from each other node and from its disks; the newest first. Each has the lane and the time
/// from which it came.
function inputs(at, lane) {
  const last = new Map();
  const note = (source, input) => {
    if (input.arrived <= at && input.arrived >= (last.get(source)?.arrived ?? 0)) last.set(source, input);
  };
  for (const [src, dst, sent, arrived, bytes] of run.messages) {
    if (dst === lane && arrived !== null) note(src, { lane: src, sent, arrived, bytes });
  }
  for (const [of, sent, arrived, operation] of run.disks) if (of === lane) note('disks', { lane, sent, arrived, operation });
  return [...last.values()].sort((a, b) => b.arrived - a.arrived);
}

/// The inputs that led to an event, backwards in time, and whether the first of them had no cause but a timer.
function causes(at, lane) {
  const chain = [];
  while (chain.length < CAUSES_MAX) {
    const [input] = inputs(at, lane);
    if (!input || at - input.arrived > CAUSED_WITHIN) return [chain, true];
    chain.push(input);
    // An operation without a duration would be its own cause.
    [at, lane] = [Math.min(input.sent, input.arrived - 1), input.lane];
  }
  return [chain, false];
}

function inputParagraph({ lane, sent, arrived, bytes, operation }) {
  const what = operation ?? `sent ${bytes} bytes`, took = `${((arrived - sent) / 1e3).toFixed(3)} ms`;
  const text = `${what}, which ${operation ? 'ended' : 'arrived'} after ${took}`;
  return paragraph(link(`${run.lanes[lane]} at ${seconds(sent)}`, () => select(sent, lane, text)), `: ${text}`);
}

function heading(text) {
  return Object.assign(document.createElement('h2'), { textContent: text });
}

function showDetail(text) {
  const { at, lane } = view;
  if (at === null) return $('detail').replaceChildren(paragraph('Click an event to see its causes.'));
  const parts = [paragraph(`${seconds(at)} ${lane === null ? '' : run.lanes[lane]}`), paragraph(withLinks(text))];
  // A history of real processes has no messages.
  if (lane !== null && run.messages.length) {
    const [chain, isWhole] = causes(at, lane);
    const origin = `A timer, a fault or the start of ${run.lanes[chain.at(-1)?.lane ?? lane]}.`;
    parts.push(heading('Its causes, backwards:'), ...chain.map(inputParagraph), paragraph(isWhole ? origin : 'The last link leads further.'),
      heading('The last input from each source:'), ...inputs(at, lane).map(inputParagraph));
  }
  if (lane !== null) {
    const own = run.lines.filter(line => line[1] === lane);
    const next = own.findIndex(line => line[0] > at);
    const place = next < 0 ? own.length : next;
    parts.push(heading('Its log:'), ...own.slice(Math.max(0, place - 15), place + 5).map(lineElement));
  }
  $('detail').replaceChildren(...parts);
}
