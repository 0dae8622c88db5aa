'use strict';
// The script of a run's page. `Timeline` in ../mod.rs describes the data. Times are in microseconds, lanes are indexes of `run.lanes`.

const data = JSON.parse(document.getElementById('data').textContent);
const nothing = { end: 1, lanes: [], phases: [], faults: [], requests: [], lines: [], messages: [], disks: [], partitions: {} };
const run = data.timeline || nothing;
const $ = id => document.getElementById(id);

const KINDS = { faults: 'Faults', requests: 'Requests', messages: 'Messages', disks: 'Disks', details: 'Debug lines',
  others: 'Lines and disks of other partitions' };
const ROW = 18, STEPS = 90, LINE = 18;
/// More messages than this are not drawn, but counted.
const MESSAGES_MAX = 1500;
/// A message that took longer is drawn as late.
const LATE = 50_000;
/// The page of a failure opens so long before the first time that its finding names.
const LEAD = 4_000_000;
/// So few faults, as a shrunk tape has, are the likely cause of a failure: the page lists them, and opens with them in view.
const FAULTS_LISTED_MAX = 10;

run.requests.sort((a, b) => a[1] - b[1]);
/// The name of a request without its version.
const apiOf = request => request[3].split(' ')[0];

// ---- The view, which the address keeps.

const whole = () => ({ from: 0, to: run.end });
const view = { ...whole(), hidden: new Set(), off: new Set(), search: '', partition: '', api: '', at: null, lane: null };

function readAddress() {
  const kept = new URLSearchParams(location.hash.slice(1));
  const [from, to] = (kept.get('t') || '').split('-').map(Number);
  if (to > from) Object.assign(view, { from, to });
  view.hidden = new Set((kept.get('hide') || '').split(',').filter(Boolean).map(name => run.lanes.indexOf(name)));
  view.off = new Set((kept.get('off') || '').split(',').filter(Boolean));
  view.search = kept.get('find') || '';
  view.api = kept.get('operation') || '';
  view.partition = kept.get('partition') || namedPartition() || Object.keys(run.partitions)[0] || '';
  const [at, lane] = (kept.get('at') || '').split('@');
  if (at && Number(at) >= 0) Object.assign(view, { at: Number(at), lane: lane && lane in run.lanes ? Number(lane) : null });
  if (!location.hash) Object.assign(view, opening());
}

/// The view in which the page of a failure opens.
function opening() {
  const named = /verdict=(hang|crash)/.test(data.line) ? [run.end] : contradiction;
  if (!named.length) return {};
  const faultsBegan = listedFaults.map(([began]) => began);
  const [first, last] = [Math.min(...named), Math.max(...named, ...faultsBegan)];
  const from = Math.min(first - LEAD, ...faultsBegan.map(began => began - LEAD / 4));
  return { from: Math.max(0, from), to: Math.min(run.end, last + LEAD / 4), at: first };
}

function keepAddress() {
  const kept = new URLSearchParams();
  if (view.from > 0 || view.to < run.end) kept.set('t', `${Math.round(view.from)}-${Math.round(view.to)}`);
  if (view.hidden.size) kept.set('hide', [...view.hidden].map(lane => run.lanes[lane]).join());
  if (view.off.size) kept.set('off', [...view.off].join());
  if (view.search) kept.set('find', view.search);
  if (view.api) kept.set('operation', view.api);
  if (view.partition) kept.set('partition', view.partition);
  if (view.at !== null) kept.set('at', `${view.at}@${view.lane ?? ''}`);
  history.replaceState(null, '', '#' + kept);
}

// ---- What failed.

const seconds = time => (Math.round(time) / 1e6).toFixed(6) + ' s';
/// A number of seconds that is no duration.
const TIME = /(?<![\d.]|\b(?:within|for|took|take|limit is) )(\d+(?:\.\d+)?) ?s\b/g;

/// The partition that the findings name first.
function namedPartition() {
  const words = data.findings.flatMap(finding => finding.detail.split(/[\s:,[\]()]+/));
  return words.find(word => word in run.partitions);
}

/// A finding with its time and its node, as the terminal shows it.
function findingText({ checker, detail, at_ms, node }) {
  const place = at_ms === undefined ? '' : ` (at ${(at_ms / 1e3).toFixed(3)} s${node ? ` on ${node}` : ''})`;
  return `${checker}: ${detail.replace(/$/m, place)}`;
}

/// Times in the first finding.
const contradiction = [...(data.findings.map(findingText)[0] || '').matchAll(TIME)]
  .map(found => Number(found[1]) * 1e6).filter(time => time > 0 && time <= run.end);

const listedFaults = data.findings.length && run.faults.length <= FAULTS_LISTED_MAX ? run.faults : [];

const faultText = ([from, to, , text]) => `${seconds(from)} to ${seconds(to)}: ${text}`;

/// Text whose times lead to the chart.
function withLinks(text) {
  const out = document.createDocumentFragment();
  let done = 0;
  for (const found of text.matchAll(TIME)) {
    out.append(text.slice(done, found.index), link(found[0], () => select(Number(found[1]) * 1e6, null)));
    done = found.index + found[0].length;
  }
  out.append(text.slice(done));
  return out;
}

function showFindings() {
  const passed = data.line.includes('verdict=pass');
  $('verdict').textContent = passed ? 'All checks passed' : data.findings[0]?.checker || 'Not judged';
  $('verdict').className = passed ? 'good' : 'bad';
  $('run').textContent = `${data.line} · commit ${data.commit}`;
  const block = (text, kind, hasTimes = true) => {
    const pre = document.createElement('pre');
    pre.className = kind;
    pre.append(hasTimes ? withLinks(text) : text);
    $('findings').append(pre);
  };
  if (listedFaults.length) block('The faults:\n' + listedFaults.map(faultText).join('\n'), 'waits');
  data.findings.forEach(finding => block(findingText(finding), 'finding'));
  if (data.waits.length && !data.wait_graph.length) block('What the tasks waited for:\n' + data.waits.join('\n'), 'waits', false);
  if (data.errors.length) block('Errors in the logs:\n' + data.errors.join('\n'), 'waits');
}
