// Number formatting, small components, dialogs and messages.
import { h, fill, refill } from './dom.js';
import { unanswered } from './api.js';
import { isQuantity, quantityControl, quantityOf } from './pages/quantities.js';
import { sentence, explained } from './prose.js';

export { h, fill, refill };

// parameter reads the query of the page's address: #/images?volume=NAME.
export const parameter = (name) => new URLSearchParams(location.hash.split('?')[1]).get(name) || '';

const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];
export function bytes(n) {
  if (!n) return '0 B';
  let i = 0;
  while (n >= 1024 && i < units.length - 1) { n /= 1024; i++; }
  return `${n < 10 && i > 0 && n % 1 ? n.toFixed(1) : Math.round(n)} ${units[i]}`;
}

export const rate = (n) => `${bytes(n)}/s`;
export const plural = (n, noun) => `${n} ${noun}${n === 1 ? '' : 's'}`;

// tallyOf describes how many items of a list match a search.
export const tallyOf = (seen, all, noun) => (seen === all ? '' : `${seen} of `) + plural(all, noun);

export function count(n) {
  if (n < 10 && n % 1) return n.toFixed(1);
  if (n < 10000) return String(Math.round(n));
  if (n < 1e6) return `${Number((n / 1e3).toFixed(n < 1e5 ? 1 : 0))} k`;
  return `${(n / 1e6).toFixed(1)} M`;
}

export function nanos(n) {
  if (!n) return '–';
  if (n < 1e6) return `${Math.round(n / 1e3)} µs`;
  if (n < 1e9) return `${(n / 1e6).toFixed(n < 1e7 ? 1 : 0)} ms`;
  return `${(n / 1e9).toFixed(1)} s`;
}

export function clock(t) {
  return new Date(t).toTimeString().slice(0, 8);
}

export function when(t) {
  const d = new Date(t);
  if (Number.isNaN(d.getTime()) || d.getFullYear() < 1971) return '–';
  return `${d.getFullYear()}-${two(d.getMonth() + 1)}-${two(d.getDate())} ${clock(d)}`;
}
const two = (n) => String(n).padStart(2, '0');

// The severity of each state. Its name is always shown beside the colour.
const good = new Set(['Up', 'Direct', 'Online', 'up', 'healthy', 'PASS', 'No damage', 'Repaired']);
const soft = new Set(['Redirected', 'Paused', 'Draining', 'Drained', 'Leaving', 'Partitioned', 'suspect', 'new', 'Silent', 'daemon stalled', 'WARNING']);
// Every node but the coordinator redirects the I/O of a mirrored volume, so that reason alone is no warning.
const usual = (s, reason) => s === 'Redirected' && reason === 'Mirror';
export const tone = (s, reason = '') => (good.has(s) || usual(s, reason) ? 'good' : soft.has(s) ? 'warn' : s ? 'bad' : 'none');
export function pill(state, title = '') {
  return h('span', { class: `pill ${tone(state, title)}`, title: title && explained(title) }, state || '–');
}

// bar turns amber and red as it fills, unless it is neutral.
export function bar(part, whole, label, { neutral } = {}) {
  const share = whole > 0 ? Math.min(1, part / whole) : 0;
  const inner = h('span', { class: neutral ? '' : share > 0.9 ? 'bad' : share > 0.75 ? 'warn' : '' });
  inner.style.width = `${(share * 100).toFixed(1)}%`;
  return h('span', { class: 'bar', role: 'img', 'aria-label': label || `${Math.round(share * 100)} %` }, inner);
}

export function facts(...pairs) {
  const out = [];
  for (let i = 0; i < pairs.length; i += 2) {
    if (pairs[i + 1] === '' || pairs[i + 1] === null || pairs[i + 1] === undefined) continue;
    out.push(h('div', {}, h('dt', {}, pairs[i]), h('dd', {}, pairs[i + 1])));
  }
  return h('dl', { class: 'facts' }, out);
}

// table makes a table that becomes cards on a phone: each cell carries its column's name.
export function table(caption, heads, rows, empty) {
  if (!rows.length) return h('p', { class: 'empty' }, empty);
  return h('table', { class: 'table' }, h('caption', { class: 'hidden' }, caption),
    h('thead', {}, h('tr', {}, heads.map((t) => h('th', { scope: 'col' }, t)))),
    h('tbody', {}, rows.map((cells) => h('tr', {}, cells.map((c, i) => h('td', { 'data-head': heads[i] }, h('span', {}, c)))))));
}

/**
 * @param {unknown} text
 * @param {(e: MouseEvent) => unknown} onclick
 * @param {{kind?: string, key?: string, title?: string, disabled?: boolean}} [options]
 */
export function button(text, onclick, { kind = '', key, title, disabled } = {}) {
  return h('button', { type: 'button', class: `button ${kind}`, onclick, 'data-key': key, title, disabled }, text);
}

/**
 * tabs is a choice of one among [value, text]. select marks one without calling pick.
 * @param {string} label
 * @param {unknown[][]} choices
 * @param {(value: any) => void} pick
 */
export function tabs(label, choices, pick) {
  const select = (value) => buttons.forEach((b, i) => b.setAttribute('aria-pressed', choices[i][0] === value));
  const buttons = choices.map(([value, text]) =>
    h('button', { type: 'button', onclick: () => { select(value); pick(value); } }, text));
  return { select, el: h('div', { class: 'tabs', role: 'group', 'aria-label': label }, buttons) };
}

export function section(title, actions, ...body) {
  return h('section', { class: 'panel' }, h('header', {}, h('h2', {}, title), h('div', { class: 'actions' }, actions)), body);
}

// problem shows an error from the node.
export function problem(e) {
  return h('p', { class: 'problem', role: 'alert' }, h('strong', {}, sentence(e.message)), ' ', e.hint ? sentence(e.hint) : '');
}

let toasts;
export function toast(text, kind = '') {
  if (!toasts?.isConnected) toasts = document.body.appendChild(h('div', { class: 'toasts', role: 'status', 'aria-live': 'polite', popover: 'manual' }));
  const one = h('div', { class: `toast ${kind}` }, text);
  toasts.append(one);
  if (toasts.children.length > 3) toasts.firstChild.remove();
  if (toasts.matches(':popover-open')) toasts.hidePopover();
  toasts.showPopover(); // above a dialog that was opened since
  setTimeout(() => one.remove(), 6000);
}

// orToast tells of the failure of work that has no form to show it in.
export const orToast = (work) => work.catch((e) => toast(e.message));

/**
 * dialog shows content with a title. Escape, the button, or the function passed to content closes
 * it. The browser keeps the focus inside and restores it afterwards.
 * @param {string} title
 * @param {(close: () => void, body: HTMLElement) => unknown} content
 * @param {{wide?: boolean, kind?: string, onclose?: () => void}} [options]
 */
export function dialog(title, content, { wide, kind, onclose } = {}) {
  const before = document.activeElement;
  const close = () => box.close();
  const name = `d${Math.random().toString(36).slice(2)}`;
  const box = h('dialog', { class: wide ? 'wide' : kind, 'aria-labelledby': name },
    h('header', {}, h('h2', { id: name }, title), h('button', { type: 'button', class: 'close', 'aria-label': 'Close', onclick: close }, '×')));
  const body = h('div', { class: 'body' });
  box.append(body);
  fill(body, content(close, body));
  box.addEventListener('close', () => {
    box.remove();
    onclose?.();
    if (before?.isConnected) before.focus();
  });
  box.addEventListener('click', (e) => { // a stray click beside a form must not end its work
    if (e.target === box && !box.querySelector('form')) close();
  });
  document.body.append(box);
  box.showModal();
  box.querySelector(':is(input, select, textarea):enabled')?.focus();
  return { close, body };
}

function control(f, id) {
  const common = { id, name: f.name, required: f.required, 'data-key': f.name, autocomplete: f.autocomplete || 'off', 'aria-describedby': f.hint ? `${id}h` : undefined };
  if (isQuantity(f)) return quantityControl(f, common);
  switch (f.type) {
    case 'select':
      return h('select', common, f.options.map(([v, text]) => h('option', { value: v, selected: v === f.value }, text)));
    case 'textarea':
      return h('textarea', { ...common, rows: 3, value: f.value ?? '', spellcheck: 'false', autocapitalize: 'none' });
    case 'check':
      return h('input', { ...common, type: 'checkbox', checked: f.value });
    default: {
      const list = f.options ? h('datalist', { id: `${id}l` }, f.options.slice(0, 500).map((o) => h('option', { value: o }))) : null;
      return [h('input', { ...common, type: f.type || 'text', value: f.value ?? '', multiple: f.multiple, pattern: f.pattern, title: f.title, spellcheck: 'false', autocapitalize: 'none', list: list ? `${id}l` : undefined }), list];
    }
  }
}

function valueOf(form, f) {
  const el = form.elements[f.name];
  if (f.type === 'check') return el.checked;
  if (isQuantity(f)) return quantityOf(f, el.value, form.elements[`${f.name}.unit`].value);
  if (f.type === 'file') return f.multiple ? [...el.files] : el.files[0];
  return f.type === 'password' ? el.value : el.value.trim();
}

// newSecret returns the two fields in which a new password is typed.
export function newSecret(name, label, hint) {
  const common = { type: 'password', required: true, autocomplete: 'new-password' };
  return [{ ...common, name, label, hint }, { ...common, name: 'again', label: `${label} again`, repeats: name }];
}

// inFormWords replaces lunarctl's flags in an error by the labels of the matching fields.
function inFormWords(e, fields) {
  if (e.code === 'sign-in') return { message: 'the session has ended', hint: 'submit the form again' };
  const relabel = (text) => text?.replace(/`[^`]* --([a-z-]+)`|--([a-z-]+)/g, (all, quoted, bare) => {
    const field = fields.find((f) => f.name.toLowerCase() === (quoted || bare).replaceAll('-', ''));
    return field ? `“${field.label}”` : all;
  });
  return { message: relabel(e.message), hint: relabel(e.hint) };
}

/** @typedef {Record<string, any>} Values a form's, by the names of its fields */

/**
 * @typedef {object} Field
 * @property {string} name
 * @property {string} label
 * @property {string} [type] select, check, size, rate, duration, textarea, or that of an input
 * @property {any} [value]
 * @property {unknown} [hint]
 * @property {boolean} [required]
 * @property {boolean} [multiple] a field for files takes several, and its value is a list
 * @property {(string | string[])[]} [options] of a select [value, text]; otherwise suggestions
 * @property {string} [pattern]
 * @property {string} [title]
 * @property {string} [autocomplete]
 * @property {string} [repeats] the field that it must equal
 * @property {(values: any) => unknown} [shown] it is there only while this is true
 */

/**
 * ask shows a form in a dialog, without the fields that are false. act gets the values, a signal
 * that aborts with the dialog, and a progress callback. The form is disabled while act runs; an
 * error's `detail` is shown below it. preview draws the values below the fields.
 * @param {{title: string, about?: unknown, fields?: (Field | false | '' | null | undefined)[], verb: string,
 *   danger?: boolean, wide?: boolean, kind?: string, preview?: (values: any) => unknown,
 *   act: (values: any, form: import('./pages/force.js').Form) => unknown}} form
 */
export function ask({ title, about, fields = [], verb, danger, wide, kind, preview, act }) {
  fields = fields.filter(Boolean);
  const end = new AbortController();
  return dialog(title, (close) => {
    const problems = h('div', { 'aria-live': 'assertive' });
    const go = h('button', { type: 'submit', class: `button ${danger ? 'danger' : 'primary'}` }, verb);
    const rows = fields.map((f, i) => {
      const id = `f${i}${f.name}`;
      return h('div', { class: `field ${f.type || ''}` }, h('label', { for: id }, f.label), control(f, id), f.hint ? h('small', { id: `${id}h` }, f.hint) : null);
    });
    const progress = (text, done, total) => fill(problems, h('div', { class: 'space-left about', 'aria-live': 'off' },
      total ? bar(done || 0, total, '', { neutral: true }) : null, text));
    const set = h('fieldset', {}, rows);
    const previewed = h('div', {});
    const form = h('form', { novalidate: false }, about ? h('p', { class: 'about' }, about) : null, set, previewed, problems,
      h('div', { class: 'buttons' }, h('button', { type: 'button', class: 'button', onclick: close }, 'Cancel'), go));
    const entered = () => Object.fromEntries(fields.map((f) => [f.name, valueOf(form, f)]));
    const adapt = () => {
      const values = entered();
      fields.forEach((f, i) => {
        if (f.shown) rows[i].hidden = form.elements[f.name].disabled = !f.shown(values);
      });
      if (preview) refill(previewed, preview(values));
    };
    form.addEventListener('input', adapt);
    form.addEventListener('change', adapt);
    adapt();
    form.addEventListener('submit', async (e) => {
      e.preventDefault();
      if (go.disabled) return;
      const values = entered();
      set.disabled = go.disabled = true;
      const begun = Date.now();
      const ticker = setInterval(() => { go.textContent = `${verb} … ${Math.round((Date.now() - begun) / 1000)} s`; }, 1000);
      try {
        fill(problems);
        if (fields.some((f) => f.repeats && values[f.name] !== values[f.repeats])) throw new Error('the two entries do not match');
        const done = await act(values, { signal: end.signal, progress });
        if (done) toast(done);
        close();
      } catch (err) {
        if (form.isConnected) fill(problems, problem(inFormWords(err, fields)), err.detail);
        else if (err.name !== 'AbortError') toast(`${title}: ${err.message}`);
        problems.scrollIntoView({ block: 'nearest' });
      } finally {
        clearInterval(ticker);
        go.textContent = verb;
        set.disabled = go.disabled = false;
      }
    });
    return form;
  }, { wide, kind, onclose: () => {
    end.abort();
    if (!document.querySelector('dialog form')) unanswered.clear(); // from now on, the same request is a new wish
  } });
}
