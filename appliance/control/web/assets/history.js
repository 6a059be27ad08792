// Charts of the load that the node has recorded, with a choice of the time that they show.
import { get, poll } from './api.js';
import { h, fill, bytes, count, rate, nanos, tabs, problem } from './ui.js';
import { Chart } from './chart.js';

const minute = 60000, hour = 60 * minute;
const spans = [[5 * minute, '5 minutes'], [hour, '1 hour'], [24 * hour, '24 hours']];
const line = (name, style, field) => ({ name, class: style, of: (s) => s[field] });
const cached = (style) => ({ name: 'read from cache', class: style, of: (s) => s.cachedIOPS ?? 0 });

export const chartKinds = {
  iops: { title: 'IOPS', format: count, floor: 10,
    series: [line('read', 's1', 'readIOPS'), line('write', 's2', 'writeIOPS')] },
  iopsAndHits: { title: 'IOPS', format: count, floor: 10,
    series: [line('read', 's1', 'readIOPS'), line('write', 's2', 'writeIOPS'), cached('s3')] },
  throughput: { title: 'Throughput', format: rate, floor: 2048, binary: true,
    series: [line('read', 's1', 'readBytes'), line('write', 's2', 'writeBytes')] },
  latency: { title: 'Latency', format: nanos, floor: 1e5,
    series: [line('p50', 's1', 'p50Ns'), line('p99', 's3', 'p99Ns')] },
  meanLatency: { title: 'Latency', format: nanos, floor: 1e5,
    series: [line('worst minute', 's3', 'peakLatencyNs'), line('mean', 's1', 'latencyNs')] },
  capacity: { title: 'Capacity, 30 days', format: bytes, floor: 2048, binary: true,
    series: [line('used', 's1', 'used'), line('size', 's2', 'size')] },
  path: { title: 'IOPS by path', format: count, floor: 10,
    series: [line('direct', 's1', 'direct'), line('redirected', 's3', 'redirected'), cached('s2')] },
};

let chosen = 0; // the span that the user picked; until then the shortest that shows everything

function fitting(history) {
  const age = history.now - (history.day.samples[0]?.at ?? history.now);
  return (spans.find(([span]) => span >= age) ?? spans.at(-1))[0];
}

export function historyCharts(names, signal) {
  const charts = names.map((name) => new Chart(chartKinds[name]));
  const notes = h('div', {});
  let history = null;
  const draw = () => {
    if (!history) return;
    const span = chosen || fitting(history);
    const { samples, stepNs } = span > hour ? history.day : history.hour;
    choice.select(span);
    for (const c of charts) c.show({ samples, span, now: history.now, gap: 2.5 * stepNs / 1e6 });
  };
  const choice = tabs('Time range', spans, (span) => { chosen = span; draw(); });
  poll(5000, signal, async () => {
    history = await get('/history', { signal });
    draw();
  }, (e) => fill(notes, e && problem(e)));
  return h('section', {}, h('div', { class: 'subhead' }, h('h2', {}, 'Load'), choice.el), notes,
    h('div', { class: 'charts' }, charts.map((c) => c.el)));
}
