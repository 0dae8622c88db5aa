// ---- The chart.

const dark = matchMedia('(prefers-color-scheme: dark)').matches;
const color = dark
  ? { fault: '#ff7b7238', late: '#e3a341', bad: '#ff7b72', request: '#5b9bd5', disk: '#8f7fc9', message: '#7f8b99', fact: '#7ac77f', debug: '#7b8591', info: '#9aa3ad', line: '#343a42', text: '#9aa3ad' }
  : { fault: '#c6282824', late: '#b26a00', bad: '#c62828', request: '#2b6cb0', disk: '#7e6bb8', message: '#8a94a0', fact: '#2e7d32', debug: '#8a94a0', info: '#667', line: '#d8dbe0', text: '#556' };
const lineColor = { ERROR: color.bad, WARN: color.late, INFO: color.info, FACT: color.fact, DEBUG: color.debug, TRACE: color.debug };
const chart = echarts.init($('chart'), null, { renderer: 'canvas', height: 100 });
let rows = [];

/// The rows of the visible nodes: one for the node, and one for its disks.
function arrange() {
  const withDisk = new Set(run.disks.map(use => use[0]));
  rows = run.lanes.flatMap((name, lane) => {
    if (view.hidden.has(lane)) return [];
    const disk = withDisk.has(lane) && !view.off.has('disks') ? [{ lane, disk: true, name: 'its disks' }] : [];
    return [{ lane, disk: false, name }, ...disk];
  });
}

const rowOf = (lane, disk = false) => rows.findIndex(row => row.lane === lane && row.disk === disk);

function matcher() {
  const expression = view.search.match(/^\/(.+)\/$/);
  if (expression) {
    try {
      const wanted = new RegExp(expression[1], 'i');
      return text => wanted.test(text);
    } catch { return () => false; }
  }
  const wanted = view.search.toLowerCase();
  return wanted ? text => text.toLowerCase().includes(wanted) : () => true;
}

/// The same for log lines and disk operations, which name their partitions.
function matcherWithPartition() {
  const matches = matcher();
  if (!view.off.has('others')) return matches;
  const named = new RegExp(`(?<![\\w.-])${view.partition.replaceAll('.', '\\.')}(?!\\w)`, 'i');
  return text => named.test(text) && matches(text);
}

/// The events of a sorted list that the view shows. Those that would share a pixel of one row become one, with their number.
function condensed(list, describe) {
  const pixel = 1.5 * (view.to - view.from) / Math.max(chart.getWidth() - 150, 100);
  const last = new Map(), shown = [];
  for (const event of list) {
    const found = describe(event);
    if (!found || found.to < view.from || found.from > view.to || found.row < 0) continue;
    const key = found.row + found.color;
    const before = last.get(key);
    const isSmall = found.to - found.from < pixel;
    if (before && isSmall && before.isSmall && found.from - before.to < pixel) {
      before.to = Math.max(before.to, found.to);
      before.count += 1;
      continue;
    }
    shown.push(Object.assign(found, { isSmall, count: 1 }));
    last.set(key, found);
  }
  return shown.map(item => ({ value: [item.row, item.from / 1e6, item.to / 1e6], item, itemStyle: { color: item.color } }));
}

/// Draws a bar of this height, as a share of the row's, at this place in it.
const bar = (height, place) => (params, api) => {
  const [row, from, to] = [api.value(0), api.value(1), api.value(2)];
  const [start, end] = [api.coord([from, row]), api.coord([to, row])];
  const full = api.size([0, 1])[1];
  const shape = echarts.graphic.clipRectByRect(
    { x: start[0], y: start[1] + full * (place - height / 2), width: Math.max(end[0] - start[0], 1.5), height: full * height },
    params.coordSys);
  return shape && { type: 'rect', shape, style: { fill: api.visual('color') } };
};

/// Draws a message from row to row. One that was lost ends half way.
function arrow(params, api) {
  const [from, to] = [api.coord([api.value(1), api.value(0)]), api.coord([api.value(3), api.value(2)])];
  const isLost = api.value(4) === 1, stroke = api.visual('color');
  const tip = isLost ? [(from[0] + to[0]) / 2, (from[1] + to[1]) / 2] : to;
  const up = Math.sign(from[1] - to[1]);
  return { type: 'group', children: [
    { type: 'line', shape: { x1: from[0], y1: from[1], x2: tip[0], y2: tip[1] }, style: { stroke, lineWidth: 1, lineDash: isLost ? [4, 3] : null } },
    { type: 'polygon', shape: { points: isLost ? [] : [tip, [tip[0] - 3, tip[1] + 6 * up], [tip[0] + 3, tip[1] + 6 * up]] }, style: { fill: stroke } },
  ] };
}

function events() {
  const on = kind => !view.off.has(kind), matches = matcher(), concerns = matcherWithPartition();
  const faults = !on('faults') ? [] : run.faults.flatMap(([from, to, lane, text]) =>
    (lane === null ? rows.map((_, row) => row) : rows.flatMap((row, at) => row.lane === lane ? [at] : []))
      .map(row => ({ row, from, to, color: color.fault, lane, text })));
  const requests = !on('requests') ? [] : run.requests.filter(request => !view.api || apiOf(request) === view.api);
  const disks = !on('disks') ? [] : run.disks;
  const lines = run.lines.filter(line => on('details') || line[2] !== 'DEBUG');
  return {
    faults: condensed(faults, fault => ({ ...fault })).map(entry => Object.assign(entry, { value: [...entry.value] })),
    requests: condensed(requests, ([lane, from, to, api, ended, broker]) => {
      const text = api + (broker === null ? '' : ` to ${run.lanes[broker]}`) + (ended && `: ${ended}`);
      return matches(text) && { row: rowOf(lane), from, to, chosen: to, lane, color: ended ? color.bad : color.request, text };
    }),
    disks: condensed(disks, ([lane, from, to, text, ended]) => concerns(text) &&
      ({ row: rowOf(lane, true), from, to, lane, color: ended ? color.bad : color.disk, text: ended ? `${text}: ${ended}` : text })),
    lines: condensed(lines, ([at, lane, level, , text]) => concerns(text) &&
      ({ row: rowOf(lane), from: at, to: at, lane, color: lineColor[level], text })),
  };
}

/// The messages to draw, and a remark if they are too many.
function messages() {
  if (view.off.has('messages')) return [[], ''];
  const isShown = run.lanes.map((_, lane) => rowOf(lane) >= 0);
  const seen = run.messages.filter(([src, dst, sent, arrived]) => sent <= view.to && (arrived ?? sent) >= view.from && isShown[src] && isShown[dst]);
  const isOdd = ([, , sent, arrived]) => arrived === null || arrived - sent > LATE;
  const isCrowded = seen.length > MESSAGES_MAX, wanted = isCrowded ? seen.filter(isOdd) : seen;
  const oneIn = Math.ceil(wanted.length / MESSAGES_MAX);
  const drawn = wanted.filter((_, at) => at % oneIn === 0).map(message => {
    const [src, dst, sent, arrived, bytes] = message;
    const [from, to] = [rowOf(src), rowOf(dst)], isLost = arrived === null;
    const end = arrived ?? sent + (view.to - view.from) / 50;
    const text = `${bytes} bytes to ${run.lanes[dst]}` + (isLost ? ', lost' : `, arrived after ${((arrived - sent) / 1e3).toFixed(3)} ms`);
    return { value: [from, sent / 1e6, to, end / 1e6, isLost ? 1 : 0], item: { from: sent, to: end, lane: src, text, count: 1 },
      itemStyle: { color: isLost ? color.bad : isOdd(message) ? color.late : color.message } };
  });
  const remark = `${seen.length.toLocaleString('en')} messages in this span: ` +
    `${oneIn > 1 ? `one in ${oneIn} of ` : ''}those that were lost or late are drawn, the others when you come nearer`;
  return [drawn, isCrowded ? remark : ''];
}

const palette = ['#4e79a7', '#f28e2b', '#59a14f', '#b07aa1', '#e15759', '#76b7b2', '#9c755f'];

/// The changes of a partition as lines of steps: offsets in the first grid below the nodes, epochs and members in the second.
function steps() {
  const found = new Map();
  const byAll = new Set(['leader', 'leader epoch', 'ISR']);
  for (const [at, lane, kind, value] of run.partitions[view.partition] || []) {
    // What the metadata say is the same for all replicas.
    const name = byAll.has(kind) ? kind : `${kind}, ${run.lanes[lane]}`;
    const points = found.get(name) || found.set(name, []).get(name);
    const number = kind === 'ISR' ? value.split(',').filter(Boolean).length : Number(value);
    points.push({ value: [at / 1e6, Number.isNaN(number) ? null : number], text: value });
  }
  return [...found].map(([name, points], index) => {
    const grid = /^(high watermark|flushed|commit index|tier start|tiered end|local start)/.test(name) ? 1 : 2;
    const last = points.at(-1);
    return {
      id: 'steps ' + index, name, type: 'line', step: 'end', xAxisIndex: grid, yAxisIndex: grid, showSymbol: points.length < 200, symbolSize: 4,
      sampling: 'max', lineStyle: { width: 1.5 }, color: palette[index % palette.length], emphasis: { disabled: true },
      data: [...points, { value: [run.end / 1e6, last.value[1]], text: last.text }],
    };
  });
}

/// The least and the largest value that the view shows of the steps in a grid.
function extent(grid) {
  const values = steps().filter(line => line.yAxisIndex === grid).flatMap(({ data }) => {
    const first = data.findLastIndex(point => point.value[0] * 1e6 <= view.from);
    return data.slice(Math.max(first, 0)).filter(point => point.value[0] * 1e6 <= view.to).map(point => point.value[1]);
  }).filter(value => value !== null);
  const [min, max] = values.reduce(([min, max], value) => [Math.min(min, value), Math.max(max, value)], [Infinity, -Infinity]);
  return min > max ? { min: 0, max: 1 } : { min: min === max ? min - 1 : min, max: max === min ? max + 1 : max };
}

const axisTime = value => +value.toFixed(6) + ' s';

/// Builds the chart anew: after a change of its rows or of the partition.
function build() {
  arrange();
  const top = 10, height = rows.length * ROW;
  const below = [top + height + 34, top + height + 34 + STEPS + 26];
  const grid = (top, height) => ({ left: 120, right: 20, top, height });
  const x = index => ({ gridIndex: index, type: 'value', min: 0, max: run.end / 1e6, axisLabel: { formatter: axisTime, color: color.text },
    splitLine: { lineStyle: { color: color.line } }, position: 'bottom' });
  const y = (index, name) => ({ gridIndex: index, type: 'value', name, nameLocation: 'middle', nameGap: 70, scale: true, minInterval: 1,
    axisLabel: { color: color.text }, nameTextStyle: { color: color.text }, splitLine: { lineStyle: { color: color.line } } });
  const custom = (id, renderItem, z) => ({ id, type: 'custom', renderItem, z, data: [], clip: true, encode: { x: [1, 2], y: 0 } });
  const marks = contradiction.map(time => ({ xAxis: time / 1e6 }));
  const zoom = { xAxisIndex: [0, 1, 2], filterMode: 'none', startValue: view.from / 1e6, endValue: view.to / 1e6, minValueSpan: 5e-5 };
  chart.resize({ height: below[1] + STEPS + 66 });
  chart.setOption({
    animation: false,
    grid: [grid(top, height), grid(below[0], STEPS), grid(below[1], STEPS)],
    xAxis: [x(0), x(1), x(2)],
    yAxis: [
      { type: 'category', inverse: true, data: rows.map(row => row.name), axisTick: { show: false }, splitLine: { show: true, lineStyle: { color: color.line } },
        axisLabel: { interval: 0, color: (_, at) => rows[at]?.disk ? color.disk : color.text } },
      y(1, 'offsets'), y(2, 'epochs, ISR')],
    dataZoom: [{ type: 'inside', ...zoom }, { type: 'slider', height: 18, bottom: 8, labelFormatter: axisTime, ...zoom }],
    legend: { top: below[0] - 16, left: 120, type: 'scroll', itemHeight: 8, textStyle: { color: color.text, fontSize: 11 }, data: steps().map(line => line.name) },
    tooltip: { trigger: 'item', confine: true, formatter: tip },
    series: [
      custom('faults', bar(1, 0), 1), custom('requests', bar(0.4, -0.15), 3), custom('disks', bar(0.5, 0), 3), custom('lines', bar(0.35, 0.27), 4),
      { ...custom('messages', arrow, 2), encode: { x: [1, 3], y: [0, 2] } },
      { id: 'marks', type: 'line', data: [], markLine: { silent: true, symbol: 'none', label: { show: false }, lineStyle: { color: color.bad, type: 'dashed' }, data: marks } },
      { id: 'cursor', type: 'line', data: [], markLine: { silent: true, symbol: 'none', label: { show: false }, lineStyle: { color: color.late, type: 'solid' }, data: [] } },
      ...steps(),
    ],
  }, { notMerge: true });
  draw();
}

function tip({ data: entry, seriesName }) {
  return tipText(entry.item
    ? `${seconds(entry.item.from)} ${entry.item.text}${entry.item.count > 1 ? `, and ${entry.item.count - 1} like it` : ''}`
    : `${axisTime(entry.value[0])} ${seriesName}: ${entry.text}`);
}

function tipText(textContent) {
  const text = Object.assign(document.createElement('span'), { textContent });
  text.style.cssText = 'white-space: normal; display: block; max-width: 520px; overflow-wrap: anywhere';
  return text;
}

/// Fills the chart and the list with what the view shows.
function draw() {
  const shown = events(), [arrows, remark] = messages();
  const phases = run.phases.filter(([at]) => at <= view.to).at(-1);
  chart.setOption({ yAxis: [{}, extent(1), extent(2)], series: [
    ...Object.entries(shown).map(([id, entries]) => ({ id, data: entries })),
    { id: 'messages', data: arrows },
    { id: 'cursor', markLine: { data: view.at === null ? [] : [{ xAxis: view.at / 1e6 }] } },
  ] });
  $('note').textContent = [`${seconds(view.from)} to ${seconds(view.to)}`, phases && `phase ${phases[1]}`, remark].filter(Boolean).join(' · ');
  list();
  keepAddress();
}

let pending = 0;
function drawSoon() {
  cancelAnimationFrame(pending);
  pending = requestAnimationFrame(draw);
}

function go(from, to) {
  const span = Math.min(Math.max(to - from, 50), run.end);
  const start = Math.min(Math.max(from, 0), run.end - span);
  chart.dispatchAction({ type: 'dataZoom', startValue: start / 1e6, endValue: (start + span) / 1e6 });
}

chart.on('datazoom', () => {
  const { startValue, endValue } = chart.getOption().dataZoom[0];
  Object.assign(view, { from: startValue * 1e6, to: endValue * 1e6 });
  drawSoon();
});
chart.on('click', ({ data: entry }) => {
  if (entry?.item) select(entry.item.chosen ?? entry.item.from, entry.item.lane, entry.item.text);
  else if (entry?.value) select(entry.value[0] * 1e6, null, entry.text);
});
