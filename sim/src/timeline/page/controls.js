// ---- Controls.

function choice(parent, name, isOn, change) {
  const label = document.createElement('label'), box = document.createElement('input');
  Object.assign(box, { type: 'checkbox', checked: isOn, onchange: () => change(box.checked) });
  label.append(box, ' ' + name);
  parent.append(label);
}

function controls() {
  const toggle = (set, value) => isOn => {
    if (isOn) set.delete(value); else set.add(value);
    build();
  };
  Object.entries(KINDS).forEach(([kind, name]) => choice($('kinds'), name, !view.off.has(kind), toggle(view.off, kind)));
  run.lanes.forEach((name, lane) => choice($('lanes'), name, !view.hidden.has(lane), toggle(view.hidden, lane)));
  $('partition').append(...Object.keys(run.partitions).map(name => new Option(name, name, false, name === view.partition)));
  $('partition').onchange = () => { view.partition = $('partition').value; build(); };
  $('operation').append(...[...new Set(run.requests.map(apiOf))].sort().map(name => new Option(name, name, false, name === view.api)));
  $('operation').onchange = () => { view.api = $('operation').value; drawSoon(); };
  $('search').value = view.search;
  $('search').oninput = () => { view.search = $('search').value; drawSoon(); };
  $('all').onclick = () => go(0, run.end);
  $('help').onclick = () => $('keys').showModal();
}

/// Selects the line before or after the selected time.
function step(by) {
  const at = view.at ?? view.from;
  const line = by > 0 ? shownLines.find(line => line[0] > at) : shownLines.findLast(line => line[0] < at);
  if (line) select(line[0], line[1], line[4]);
}

document.addEventListener('keydown', event => {
  if (event.target.matches('input[type=search], select') || event.ctrlKey || event.metaKey || event.altKey) {
    if (event.key === 'Escape') event.target.blur();
    return;
  }
  const { from, to } = view, span = to - from;
  const keys = {
    ArrowLeft: () => go(from - span / 4, to - span / 4), ArrowRight: () => go(from + span / 4, to + span / 4),
    '+': () => go(from + span / 4, to - span / 4), '=': () => go(from + span / 4, to - span / 4), '-': () => go(from - span / 2, to + span / 2),
    0: () => go(0, run.end), '/': () => $('search').focus(), n: () => step(1), p: () => step(-1), '?': () => $('keys').showModal(),
    Escape: () => { Object.assign(view, { at: null, lane: null }); showDetail(''); drawSoon(); },
  };
  if (keys[event.key]) {
    event.preventDefault();
    keys[event.key]();
  }
});
addEventListener('resize', () => { chart.resize({ width: 'auto' }); drawSoon(); });

readAddress();
showFindings();
showWaitGraph();
controls();
build();
showDetail('');
document.body.dataset.ready = 'yes';
