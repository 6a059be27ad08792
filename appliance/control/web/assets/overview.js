// The first page: health, capacity and load.
import { session, get, poll, seg } from './api.js';
import {
  h, fill, refill, bytes, count, rate, nanos, plural, bar, pill, table, section, problem,
} from './ui.js';
import { gapsOfStatus } from './pages/partial.js';
import { sentence } from './prose.js';
import { health, summary, toneOf } from './health.js';
import { historyCharts } from './history.js';
import { guide, stepsSection } from './pages/guide.js';
import { forecastText } from './pages/forecast.js';
import { historyLink } from './pages/io-history.js';
import { silenceControls } from './pages/silences.js';
import { backupSummary, replicationSummary } from './pages/summaries.js';

export function show(main, signal) {
  const head = h('div', { class: 'panels' }, h('p', { class: 'empty' }, 'Reading …'));
  const space = h('div', {});
  let schedules = null;
  const draw = () => {
    const s = health.status;
    if (health.error) fill(head, problem(health.error));
    else if (s) refill(head, tiles(s, schedules), gapsOfStatus(s), s.health !== 'critical' && stepsSection(), problems(s));
  };
  health.addEventListener('change', draw, { signal });
  guide.addEventListener('change', draw, { signal });
  main.append(head, historyCharts(['iops', 'throughput', 'latency'], signal), space);
  draw();
  poll(5000, signal, async () => {
    const [volumes, forecasts] = await Promise.all([get('/volumes', { signal }), get('/history/capacity', { signal })]);
    refill(space, volumes.length ? capacity(volumes, forecasts) : null);
  }, (e) => { if (e) fill(space, problem(e)); });
  poll(15000, signal, async () => { schedules = await get('/schedules', { signal }); }, (e) => {
    if (e) schedules = null;
    draw();
  });
}

const tile = (name, page, value, about, tone = '') => h('a',
  { class: `tile ${tone}`, href: `#/${page}`, 'data-key': name },
  h('span', {}, name), h('strong', {}, value), h('small', {}, about));

function tiles(s, schedules) {
  const { text, tone } = summary();
  const io = s.io?.all;
  const used = s.size - s.free;
  return h('div', { class: 'tiles' },
    tile('Health', 'map', text, s.nodes === 1 ? 'single node' : `${s.nodesUp} of ${s.nodes} nodes up`, tone),
    tile('Capacity', 'volumes', s.size ? `${bytes(s.free)} free` : '–',
      s.size ? [bar(used, s.size), ` ${bytes(used)} of ${bytes(s.size)} used`] : 'no volume online'),
    tile('Load', 'live', io ? `${count(io.iops)} IOPS` : '–',
      io?.iops ? rate(io.bytesPerSecond) : io ? 'idle' : 'unknown'),
    tile('Latency', 'history', nanos(io?.p50Ns),
      io?.iops ? `median · p99 ${nanos(io.p99Ns)}` : io ? 'idle' : 'unknown'),
    tile('Hosts', 'targets?view=sessions', plural(s.sessions, 'session'),
      `${plural(s.luns, 'LUN')} in ${plural(s.targets, 'target')}`),
    tile('Backups', 'protection', ...backupSummary(s, schedules)),
    tile('Replication', 'replication', ...replicationSummary(s)));
}

// The words of the link to each page that a problem can name.
const pageNames = {
  protection: 'Protection',
  map: 'Cluster', volumes: 'Volumes', images: 'Images', targets: 'Targets', target: 'Open target',
  events: 'Events', settings: 'Settings', alerts: 'Alerts',
  replication: 'Replication', tokens: 'Tokens',
};

// placeOf returns the address and name of a problem's page. A later release may name one that is not here.
function placeOf({ page, about }) {
  if (!pageNames[page]) return ['map', pageNames.map];
  return [page === 'target' ? `targets?open=${seg(about)}` : page, pageNames[page]];
}

// The kinds whose advice is only a command for which their page has a button.
const hasButton = new Set(['no-volume', 'target-open', 'target-allows-all']);

function problems(s) {
  const inFirstSteps = (p) => guide.steps.length && p.kind === 'no-volume';
  const all = s.problems.filter((p) => !inFirstSteps(p));
  if (!all.length) return null;
  return section(s.health === 'ok' ? 'Notices' : 'Needs attention', null, all.map((p, i) => {
    const [page, name] = placeOf(p);
    return h('div', { class: 'finding' }, h('span', { class: `pill ${toneOf[p.health]}` }, p.health),
      h('div', {}, h('p', {}, sentence(p.text.replace(/^it /, () => `${p.about} `)), ' ',
        h('a', { href: `#/manual?problem=${seg(p.kind)}`, 'data-key': `manual ${i}` }, 'Learn more')),
        p.impact ? h('p', { class: 'dim' }, sentence(`Impact: ${p.impact}`)) : null,
        p.advice && !hasButton.has(p.kind) ? h('p', { class: 'dim' }, sentence(p.advice)) : null,
        silenceControls(p, s.silenced?.[p.key])),
      h('a', { href: `#/${page}`, 'data-key': `problem ${i}` }, name));
  }));
}

const capacity = (volumes, forecasts) => section('Volumes', null,
  table('Volumes', ['Volume', `State on ${session.node}`, 'Used', 'Free', 'Size', 'Forecast'], volumes.map((v) => [
    h('strong', {}, v.name), pill(v.state, v.reason),
    ...(v.size ? [[bar(v.size - v.free, v.size), ` ${bytes(v.size - v.free)}`], bytes(v.free), bytes(v.size)]
      : ['–', '–', '–']),
    h('a', { href: historyLink({ kind: 'volume', name: v.name }), 'data-key': `forecast ${v.name}` },
      forecastText(forecasts.find((f) => f.volume === v.name)))])));
