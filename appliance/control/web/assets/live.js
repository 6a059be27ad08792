// The current IOPS, bandwidth and latency of the cluster, and their sources.
import { get, poll } from './api.js';
import { h, fill, refill, count, rate, nanos, table, section, problem } from './ui.js';
import { historyCharts } from './history.js';

const windowMS = 2000; // duration of one measurement

export function show(main, signal) {
  const notes = h('div', { class: 'footnotes' });
  const body = h('div', { class: 'panels' });
  main.append(historyCharts(['iops', 'throughput', 'latency', 'path'], signal), body, notes);
  poll(100, signal, async () => {
    const t = await get(`/top?window=${windowMS}ms&limit=20`, { signal });
    fill(notes, [...(t.notes || []), ...(t.silent?.length ? [`No response from ${t.silent.join(', ')}: their I/O is not included.`] : [])].map((n) => h('p', { class: 'notice' }, n)));
    refill(body, section('Nodes', null, rates('Nodes', t.nodes, [['Node', (n) => h('strong', {}, n.node)], ['Sessions', (n) => String(n.sessions)]], true)),
      section('Volumes', null, rates('Volumes', t.volumes, [['Volume', (v) => h('strong', {}, v.volume)], ['Coordinator', (v) => v.coordinator || '–']], true)),
      section(`Busiest LUNs · ${t.lunsActive} active`, null, rates('LUNs', t.luns, [['LUN', (l) => h('strong', {}, l.image || `${l.target} LUN ${l.lun}`)], ['Via', (l) => (l.nodes || []).join(', ')]])),
      section(`Busiest initiators · ${t.initiatorsActive} active`, null, rates('Initiators', t.initiators, [['Initiator', (i) => h('strong', {}, i.initiator)], ['Network round trip', (i) => nanos(i.rttNs)]])));
  }, (e) => { if (e) fill(notes, problem(e)); });
}

function rates(caption, rows, own, split) {
  const cols = [...own, ['Read IOPS', (r) => count(r.read.iops)], ['Write IOPS', (r) => count(r.write.iops)], ['Read', (r) => rate(r.read.bytesPerSecond)], ['Write', (r) => rate(r.write.bytesPerSecond)],
    ['p50', (r) => nanos(r.all.p50Ns)], ['p99', (r) => nanos(r.all.p99Ns)], ['Slowest', (r) => nanos(r.all.maxNs)]];
  if (split) cols.push(['Redirected', (r) => share(r.split)], ['Cached reads', (r) => cachedShare(r.split)]);
  return table(caption, cols.map(([n]) => n), (rows || []).map((r) => cols.map(([, f]) => f(r))), 'No I/O at the moment.');
}

function share(s) {
  const redirected = s.redirectedRead + s.redirectedWrite;
  return percent(redirected, redirected + s.directRead + s.directWrite);
}

const cachedShare = (s) => percent(s.cachedRead, s.directRead + s.redirectedRead);
const percent = (part, all) => (all ? `${Math.round((part / all) * 100)} %` : '–');
