// A log that is followed as it is written: the newest entry first, each with its whole text.
import { Lost, lines, link, Refusal, sleep } from '../api.js';
import { matches, search } from '../list.js';
import { button, fill, h, parameter, problem, refill, when } from '../ui.js';

const kept = 50000; // entries in memory; the cluster keeps fewer
const step = 100; // rows that are drawn at first, and for each request for more
const drawDelay = 30; // ms in which the parts of a stream are collected
const hour = 3600 * 1000;

const periods = [
  ['', 'Any time'],
  ['1', 'Last hour'],
  ['24', 'Last 24 hours'],
  ['168', 'Last 7 days'],
  ['range', 'Custom range …'],
];

/**
 * @template T
 * @typedef {object} Filter
 * @property {HTMLElement} el
 * @property {() => (entry: T) => boolean} test returns the present choice
 */

/**
 * @template T
 * @typedef {object} Source
 * @property {string} path of the stream
 * @property {[string, string]} nouns for one entry and for several
 * @property {string[]} heads the names of the columns after the time
 * @property {(entry: T) => HTMLElement[]} cells
 * @property {(entry: T) => string} text what the search looks at
 * @property {(changed: () => void) => Filter<T>[]} filters
 * @property {(entry: T) => void} [open]
 */

/**
 * choice makes a menu, which starts at the value of that name in the page's address.
 * @param {string} name
 * @param {string} label
 * @param {string[][]} options each a value and its text
 * @param {() => void} onchange
 */
export function choice(name, label, options, onchange) {
  const items = options.map(([value, text]) => h('option', { value, selected: value === parameter(name) }, text));
  return h('select', { name, 'aria-label': label, onchange }, items);
}

/**
 * @param {() => void} changed
 * @returns {Filter<{time: string}>}
 */
function timeFilter(changed) {
  const [from, to] = ['From', 'To'].map((label) =>
    h('input', { type: 'datetime-local', name: label.toLowerCase(), 'aria-label': label, oninput: changed }),
  );
  const range = h('span', { class: 'range' }, from, 'to', to);
  const period = choice('period', 'Time', periods, changed);
  const test = () => {
    range.hidden = period.value !== 'range';
    let [first, end] = [-Infinity, Infinity];
    if (!range.hidden) {
      first = Date.parse(from.value) || first;
      end = Date.parse(to.value) + 60000 || end; // the whole of that minute
    } else if (period.value) {
      first = Date.now() - Number(period.value) * hour;
    }
    return (/** @type {{time: string}} */ { time }) => Date.parse(time) >= first && Date.parse(time) < end;
  };
  return { el: h('span', { class: 'place' }, period, range), test };
}

/** @template {{time: string}} T */
class Feed {
  /** @type {{entry: T, key: string, lower: string}[]} the oldest first */
  items = [];
  /** @type {string[]} */
  words = [];
  limit = step;
  received = 0;
  state = 'reading';
  drawing = 0; // the timer of the next draw
  tally = h('span', { class: 'tally', role: 'status' });
  rows = h('div', { role: 'rowgroup' });
  foot = h('div', {});

  /** @param {Source<T>} source */
  constructor(source) {
    this.source = source;
    const changed = () => {
      this.limit = step;
      this.drawSoon();
    };
    /** @param {string[]} words */
    const searched = (words) => {
      this.words = words;
      changed();
    };
    this.filters = [...source.filters(changed), timeFilter(changed)];
    const field = search(source.nouns[1], searched, parameter('q'));
    const controls = this.filters.map((f) => f.el);
    this.tools = h('div', { class: 'tools' }, field, controls, this.tally);
    const heads = ['Time', ...source.heads].map((name) => h('span', { role: 'columnheader' }, name));
    const head = h('div', { class: 'head', role: 'row' }, heads);
    this.table = h('div', { role: 'table', 'aria-label': source.nouns[1] }, head, this.rows);
  }

  /** @param {T[]} entries */
  add(entries) {
    for (const entry of entries) {
      const lower = `${when(entry.time)} ${this.source.text(entry)}`.toLowerCase();
      this.items.push({ entry, key: `entry ${this.received++}`, lower });
    }
    this.items.splice(0, this.items.length - kept);
    this.drawSoon();
  }

  drawSoon() {
    this.drawing ||= setTimeout(() => this.draw(), drawDelay);
  }

  draw() {
    this.drawing = 0;
    if (this.table.matches(':active')) return this.drawSoon(); // the click would be lost
    const tests = this.filters.map((f) => f.test());
    const seen = this.items.filter((i) => matches(i.lower, this.words) && tests.every((test) => test(i.entry)));
    const all = `${this.items.length} ${this.source.nouns[this.items.length === 1 ? 0 : 1]}`;
    const part = seen.length === this.items.length ? '' : `${seen.length} of `;
    this.tally.textContent = this.state === 'reading' ? 'Reading …' : `${part}${all}, ${this.state}`;
    const shown = seen.slice(-this.limit).reverse();
    refill(
      this.rows,
      shown.map(({ entry, key }) => this.row(entry, key)),
    );
    refill(this.foot, this.footer(seen.length));
  }

  /** @param {number} seen */
  footer(seen) {
    const more = () => {
      this.limit += step;
      this.drawSoon();
    };
    if (seen > this.limit) return h('p', { class: 'empty' }, button('Show older', more, { key: 'older' }));
    if (seen > 0 || this.state === 'reading') return null;
    const [one, several] = this.source.nouns;
    return h('p', { class: 'empty' }, this.items.length ? `No ${one} matches.` : `No ${several}.`);
  }

  /**
   * @param {T} entry
   * @param {string} key
   */
  row(entry, key) {
    const cells = [h('span', { class: 'time' }, when(entry.time)), ...this.source.cells(entry)];
    for (const cell of cells) cell.role = 'cell';
    const row = h('div', { class: 'row', role: 'row', 'data-key': key }, cells);
    const { open } = this.source;
    if (!open) return row;
    row.tabIndex = 0;
    row.addEventListener('keydown', (e) => {
      if (e.key !== 'Enter' || e.target !== row) return;
      e.preventDefault(); // it would press the dialog's first button
      open(entry);
    });
    row.addEventListener('click', (e) => {
      const onLink = e.target instanceof Element && e.target.closest('a');
      if (!onLink && getSelection()?.isCollapsed) open(entry);
    });
    return row;
  }
}

/**
 * showFeed fills main with a log and its filters, until signal aborts. It reconnects when the node ends the stream.
 * @template {{time: string}} T
 * @param {HTMLElement} main
 * @param {AbortSignal} signal
 * @param {Source<T>} source
 */
export async function showFeed(main, signal, source) {
  const feed = new Feed(source);
  const notes = h('div', {});
  main.append(notes, feed.tools, h('div', { class: `panel feed ${source.nouns[1]}` }, feed.table, feed.foot));
  feed.draw();
  const opened = () => {
    Object.assign(feed, { items: [], received: 0, state: 'following' }); // each stream begins with the oldest entry
    fill(notes);
    feed.drawSoon();
  };
  while (!signal.aborted) {
    try {
      await lines(source.path, signal, opened, (/** @type {T[]} */ entries) => feed.add(entries));
    } catch (e) {
      if (signal.aborted) return;
      feed.state = 'not following';
      feed.drawSoon();
      if (e instanceof Refusal) fill(notes, problem(e));
      if (e instanceof Lost) link.lost();
      await sleep(link.delay(), signal);
    }
  }
}
