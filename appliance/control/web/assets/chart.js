// Lines over time, as SVG.
import { h, fill, clock, when } from './ui.js';

const W = 600, H = 150, bottom = 20, top = 10;
const day = 864e5;
const snapPixels = 12; // a click picks the highest sample within this distance

// The distances between the labels of the time axis.
const tickSteps = [1, 10, 30, 240, 2 * 1440, 7 * 1440].map((minutes) => minutes * 6e4);

// nice is the next of 1, 2, 3, 4, 6, 8 × 10ⁿ that is not below x.
function nice(x) {
  if (!(x > 0)) return 1;
  const k = 10 ** Math.floor(Math.log10(x));
  for (const m of [1, 2, 3, 4, 6, 8]) if (m * k >= x * 0.9999) return m * k;
  return 10 * k;
}

// niceBytes is nice in KiB, MiB and so on.
function niceBytes(x) {
  const unit = 1024 ** Math.floor(Math.log2(x) / 10);
  return Math.min(nice(x / unit), 1024) * unit;
}

// ticks are round local times within span before now.
function ticks(now, span) {
  const step = tickSteps.find((s) => span / s < 7) ?? span;
  const local = now - new Date(now).getTimezoneOffset() * 6e4;
  const out = [];
  for (let t = now - (local % step); t > now - span; t -= step) out.push(t);
  return out;
}

// Chart shows series [{name, class, of(sample)}] of samples {at, …}, at in ms. A line breaks where
// samples are more than gap apart. pick, if given, gets the time of a sample that the user clicks.
export class Chart {
  constructor({ title, series, format, floor, binary = false }, pick) {
    Object.assign(this, { title, series, format, floor, binary });
    this.svg = h('svg', { viewBox: `0 0 ${W} ${H}`, class: 'chart', role: 'img', preserveAspectRatio: 'none' });
    this.marks = h('div', { class: 'marks', 'aria-hidden': 'true' });
    this.legend = h('div', { class: 'legend' });
    this.plot = h('div', { class: 'plot' }, this.svg, this.marks);
    this.el = h('figure', { class: 'figure' }, h('figcaption', {}, h('span', {}, title), this.legend), this.plot);
    this.samples = [];
    this.plot.addEventListener('pointermove', (e) => this.point(e));
    this.plot.addEventListener('pointerleave', () => { this.at = null; this.draw(); });
    if (pick) this.offerPicking(pick);
  }
  offerPicking(pick) {
    const height = (s) => Math.max(...this.series.map((l) => l.of(s)));
    const pickHighest = (samples) => samples.length && pick(samples.reduce((a, b) => (height(b) > height(a) ? b : a)).at);
    this.plot.tabIndex = 0;
    this.plot.role = 'button';
    this.plot.ariaLabel = `Select the peak of ${this.title}`;
    this.plot.addEventListener('keydown', (e) => e.key === 'Enter' && pickHighest(this.samples));
    this.plot.addEventListener('click', (e) => {
      this.point(e);
      const reach = (this.span * snapPixels) / this.plot.clientWidth;
      if (this.at) pickHighest([this.at, ...this.samples.filter((s) => Math.abs(s.at - this.at.at) <= reach)]);
    });
  }
  select(at) {
    this.selected = at;
    this.draw();
  }
  point(e) {
    const r = this.plot.getBoundingClientRect();
    const x = ((e.clientX - r.left) / r.width) * W;
    const t = this.now - this.span * (1 - x / W);
    this.at = this.samples.reduce((best, s) => (best === null || Math.abs(s.at - t) < Math.abs(best.at - t) ? s : best), null);
    this.draw();
  }
  show({ samples, now, span, gap }) {
    Object.assign(this, { samples, now, span, gap });
    this.draw();
  }
  draw() {
    const { samples, now } = this;
    if (!now) return;
    const seen = samples.filter((s) => s.at >= now - this.span);
    const max = (this.binary ? niceBytes : nice)(Math.max(this.floor, ...seen.flatMap((s) => this.series.map((l) => l.of(s)))));
    const x = (t) => W * (1 - (now - t) / this.span);
    const y = (v) => top + (H - top - bottom) * (1 - v / max);
    const shapes = [];
    const marks = [];
    for (const k of [0, 0.5, 1]) {
      shapes.push(h('line', { x1: 0, x2: W, y1: y(max * k), y2: y(max * k), class: 'grid' }));
      marks.push(mark('y', k ? this.format(max * k) : '0', 0, y(max * k)));
    }
    const label = (t) => (this.span > 2 * day ? when(t).slice(5, 10) : clock(t).slice(0, 5));
    const picked = seen.find((s) => s.at === this.selected);
    if (picked) shapes.push(h('line', { x1: x(picked.at), x2: x(picked.at), y1: top, y2: H - bottom, class: 'picked' }));
    for (const t of ticks(now, this.span)) marks.push(mark('x', label(t), x(t), H - bottom / 2));
    for (const l of this.series) for (const run of this.runs(seen)) shapes.push(...line(run, l, x, y));
    const shown = seen.find((s) => s.at === this.at?.at) ?? picked ?? seen.at(-1);
    if (this.at && shown) shapes.push(h('line', { x1: x(shown.at), x2: x(shown.at), y1: top, y2: H - bottom, class: 'cross' }));
    fill(this.svg, shapes);
    fill(this.marks, marks);
    const values = this.series.map((l) => [l, shown ? this.format(l.of(shown)) : '–']);
    fill(this.legend, values.map(([l, v]) => h('span', { class: l.class }, h('i', {}), `${l.name} `, h('b', {}, v))), this.at && shown ? h('span', {}, when(shown.at)) : null);
    this.svg.setAttribute('aria-label', `${this.title}: ${values.map(([l, v]) => `${l.name} ${v}`).join(', ')}`);
  }
  runs(samples) {
    const out = [];
    let last = null;
    for (const s of samples) {
      if (!last || s.at - last.at > this.gap) out.push([]);
      out[out.length - 1].push(s);
      last = s;
    }
    return out;
  }
}

function mark(axis, text, x, y) {
  const el = h('span', { class: axis }, text);
  el.style.left = `${(x / W) * 100}%`;
  el.style.top = `${(y / H) * 100}%`;
  return el;
}

function line(run, l, x, y) {
  const points = run.map((s) => `${x(s.at).toFixed(1)} ${y(l.of(s)).toFixed(1)}`);
  const d = `M${points.join('L')}`;
  const area = `${d}L${x(run[run.length - 1].at).toFixed(1)} ${y(0)}L${x(run[0].at).toFixed(1)} ${y(0)}Z`;
  return [h('path', { d: area, class: `area ${l.class}` }), h('path', { d: run.length > 1 ? d : `${d}h1`, class: `line ${l.class}` })];
}
