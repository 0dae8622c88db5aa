// ---- The wait-for graph. `Arrow` in ../../run/waits.rs describes the data.

/// The width of a column and the height of a row.
const WAIT_COLUMN = 420, WAIT_ROW = 64;

/// A line of the report without its state, its node and its place in the source.
const shortWait = ({ from, wait }) => wait.replace(/^\w+ +([\d.]+ s) +/, '$1: ').replace(`${from}: `, '').replace(/ \(task of .*/, '');

/// The nodes in columns, so that arrows lead to the right unless they close a cycle. A wait within a node leads to a node of its own.
function waitNodes(arrows) {
  const nodes = new Map(), filled = [];
  const place = (name, column, arrow) => {
    if (!nodes.has(name)) nodes.set(name, { name, arrow, column, row: (filled[column] = (filled[column] ?? -1) + 1) });
    return nodes.get(name);
  };
  const links = arrows.map((arrow, index) => {
    const from = place(arrow.from, 0);
    return { from, to: place(arrow.to ?? `within ${index}`, from.column + 1, arrow.to ? undefined : arrow), arrow };
  });
  return [[...nodes.values()], links];
}

function showWaitGraph() {
  if (!data.wait_graph.length) return;
  const [nodes, links] = waitNodes(data.wait_graph);
  const [columns, rows] = ['column', 'row'].map(side => Math.max(...nodes.map(node => node[side])) + 1);
  $('waiting').hidden = false;
  $('waits').textContent = data.waits.join('\n');
  // A scroll bar may still take some of the width.
  const width = Math.max($('graph').clientWidth - 40, columns * WAIT_COLUMN / 1.5), column = Math.min(WAIT_COLUMN, (width - 100) / columns);
  const text = { color: color.text, fontSize: 11, lineHeight: 13, overflow: 'break', lineOverflow: 'truncate', height: 39 };
  const axis = (max, inverse) => ({ show: false, type: 'value', min: 0, max, inverse });
  const graph = echarts.init($('graph'), null, { renderer: 'svg', width, height: rows * WAIT_ROW + 10 });
  graph.setOption({
    animation: false,
    grid: { left: 50, top: 35, width: columns * column, height: rows * WAIT_ROW },
    xAxis: axis(columns, false), yAxis: axis(rows, true),
    tooltip: { confine: true, formatter: ({ data: entry }) => tipText(entry.wait ?? entry.name) },
    series: [{
      type: 'graph', coordinateSystem: 'cartesian2d', edgeSymbol: ['none', 'arrow'], emphasis: { disabled: true },
      data: nodes.map(({ name, arrow, column: x, row }) => ({
        name, value: [x, row], wait: arrow?.wait, symbolSize: arrow ? 8 : 16, itemStyle: { color: arrow ? color.late : color.request },
        label: arrow ? { show: true, position: 'right', formatter: () => shortWait(arrow), width: column, ...text }
          : { show: true, position: 'bottom', formatter: () => name, color: color.text, fontWeight: 'bold' },
      })),
      links: links.map(({ from, to, arrow }) => ({
        source: from.name, target: to.name, wait: arrow.wait,
        lineStyle: { color: arrow.is_in_cycle ? color.bad : color.message, width: 1.5, opacity: 1, curveness: to.column > from.column ? 0 : 0.05 },
        label: { show: arrow.to !== null, position: to.column > from.column && to.row === from.row ? 'insideEndTop' : 'insideMiddleBottom',
          distance: [20, 3], formatter: () => shortWait(arrow), width: column - 50, ...text, height: 26 },
      })),
    }],
  });
}
