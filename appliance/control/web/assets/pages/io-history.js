// The recorded I/O of images, volumes and hosts.
import { get, poll } from '../api.js';
import { Chart } from '../chart.js';
import { chartKinds } from '../history.js';
import { bar, button, count, fill, h, nanos, parameter, problem, rate, refill, section, table, tabs } from '../ui.js';
import { capacityChart } from './forecast.js';
import { notices } from './replica-words.js';
import { minute } from './times.js';

/** @typedef {Schema<'IOHistory'>} History */

const spans = [
  ['3h', '3 hours'],
  ['24h', '24 hours'],
  ['168h', '7 days'],
  ['720h', '30 days'],
];
const kinds = [
  ['image', 'Images'],
  ['volume', 'Volumes'],
  ['host', 'Hosts'],
];
const orders = [
  ['', 'I/O time'],
  ['latency', 'Latency'],
  ['iops', 'IOPS'],
  ['bandwidth', 'Throughput'],
];

/** @param {Record<string, string>} values */
const queryOf = (values) => new URLSearchParams(Object.entries(values).filter(([, value]) => value));

/** @param {Record<string, string>} query */
export const historyLink = (query) => `#/history?${queryOf(query)}`;

/** @param {Schema<'IOTotal'>} object */
const labelOf = ({ name, host }) => (host ? `${host} (${name})` : name);

class HistoryView {
  query = {
    kind: parameter('kind') || 'image',
    name: parameter('name'),
    span: parameter('span') || '24h',
    order: parameter('order'),
  };
  /** @type {{span: string, until: string} | null} the step that the list is narrowed to */
  picked = null;
  stepMs = 0;
  reading = new AbortController();
  notes = h('div', {});
  list = h('div', {}, h('p', { class: 'empty' }, 'Reading …'));
  /** Hits of the read cache are not recorded for single images and hosts. */
  iops = !this.query.name || this.query.kind === 'volume' ? chartKinds.iopsAndHits : chartKinds.iops;
  charts = [chartKinds.meanLatency, this.iops, chartKinds.throughput].map(
    (kind) => new Chart(kind, (/** @type {number} */ at) => this.pick(at)),
  );

  /** @param {AbortSignal} signal */
  constructor(signal) {
    this.signal = signal;
  }

  /**
   * @param {string} label
   * @param {'kind' | 'span' | 'order'} key
   * @param {string[][]} choices
   */
  choice(label, key, choices) {
    const made = tabs(label, choices, (value) => {
      this.query[key] = value;
      history.replaceState(null, '', historyLink(this.query));
      if (key === 'span') this.pick(0);
      else this.restart();
    });
    made.select(this.query[key]);
    return made.el;
  }

  /** @param {number} at the start of a step, or 0 for the whole period */
  pick(at) {
    this.picked = at ? { span: `${this.stepMs / 1000}s`, until: new Date(at + this.stepMs).toISOString() } : null;
    for (const chart of this.charts) chart.select(at);
    if (at && this.list.getBoundingClientRect().top > innerHeight - 160)
      this.list.querySelector('header')?.scrollIntoView({ block: 'center' });
    this.restart();
  }

  restart() {
    this.reading.abort();
    this.reading = new AbortController();
    const signal = AbortSignal.any([this.signal, this.reading.signal]);
    poll(
      60000,
      signal,
      () => this.load(signal),
      (e) => e && fill(this.notes, problem(e)),
    );
  }

  /** @param {AbortSignal} signal */
  async load(signal) {
    const read = (more = {}) => get(`/history/io?${queryOf({ ...this.query, ...more })}`, { signal });
    /** @type {[History, History | null]} */
    const [whole, part] = await Promise.all([read(), this.picked && read(this.picked)]);
    const silent = whole.silent?.join(', ');
    fill(
      this.notes,
      notices([...(whole.notes ?? []), silent && `the I/O through ${silent} is missing: down or unreachable`]),
    );
    this.stepMs = whole.stepNs / 1e6;
    const now = Date.parse(whole.until);
    const samples = (whole.samples ?? []).map((s) => ({ ...s, at: Date.parse(s.start) }));
    for (const chart of this.charts)
      chart.show({ samples, now, span: now - Date.parse(whole.from), gap: 1.5 * this.stepMs });
    refill(this.list, this.ranking(part ?? whole));
  }

  /** @param {History} history */
  ranking({ from, until, objects, active }) {
    const rows = (objects ?? []).map((o) => [
      h('a', { href: historyLink({ ...this.query, name: o.name }), 'data-key': o.name }, labelOf(o)),
      [bar(o.waitShare, 1, '', { neutral: true }), ` ${Math.round(100 * o.waitShare)} %`],
      nanos(o.latencyNs),
      nanos(o.peakLatencyNs),
      count(o.readIOPS + o.writeIOPS),
      rate(Math.round(o.readBytes + o.writeBytes)),
    ]);
    const heads = ['Name', 'Share of I/O time', 'Mean latency', 'Worst minute', 'IOPS', 'Throughput'];
    return section(
      `${minute(from)} to ${minute(until)}`,
      this.picked && button('Whole period', () => this.pick(0)),
      table('Busiest', heads, rows, 'No I/O was recorded in this period.'),
      active > rows.length && h('p', { class: 'empty' }, `The first ${rows.length} of ${active}.`),
    );
  }
}

/** @type {import('./index.js').Page} */
export const page = {
  path: 'history',
  name: 'History',
  key: 'y',
  icon: 'M4 4v16h16M8 15l4-6 3 3 5-7',
  after: 'live',
  show(main, signal) {
    const view = new HistoryView(signal);
    const { kind, name } = view.query;
    const space = () => h('span', { class: 'space' });
    const subject = name
      ? [h('h2', {}, name), h('a', { href: historyLink({ ...view.query, name: '' }) }, 'Show all')]
      : h('span', { class: 'dim' }, 'Click a peak in a chart to see what caused it.');
    main.append(
      h(
        'div',
        { class: 'io-history' },
        h('div', { class: 'tools' }, subject, space(), view.choice('Period', 'span', spans)),
        view.notes,
        h(
          'div',
          { class: 'charts' },
          view.charts.map((c) => c.el),
          kind === 'volume' && name && capacityChart(name, signal),
        ),
        !name &&
          h(
            'div',
            { class: 'tools' },
            view.choice('Objects', 'kind', kinds),
            space(),
            view.choice('Sort by', 'order', orders),
          ),
        view.list,
      ),
    );
    view.restart();
  },
};
