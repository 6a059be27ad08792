// The selected rows of a List, and the bar with their actions.
import { h, refill, button } from './ui.js';

export class Selection {
  keys = new Set();
  anchor = null; // the key from which Shift extends the selection
  bar = h('div', { class: 'tools selection', hidden: true });

  constructor(list, actions) {
    this.list = list;
    this.actions = actions;
  }

  checkbox(item) {
    const key = this.list.key(item);
    return h('input', {
      type: 'checkbox', tabindex: -1, checked: this.keys.has(key), 'aria-label': `Select ${key}`,
      onclick: (e) => this.toggle(key, e.shiftKey),
    });
  }

  toggle(key, extend) {
    const all = this.list.items.map(this.list.key);
    const ends = [all.indexOf(key), all.indexOf(extend && all.includes(this.anchor) ? this.anchor : key)];
    const on = !this.keys.has(key);
    for (const k of all.slice(Math.min(...ends), Math.max(...ends) + 1)) {
      if (on) this.keys.add(k);
      else this.keys.delete(k);
    }
    this.anchor = key;
    this.set(this.keys);
  }

  set(keys) {
    this.keys = new Set(keys);
    this.update();
    this.list.draw();
    this.list.el.focus({ preventScroll: true });
  }

  // update deselects the rows that are gone or filtered out, so that no action reaches a hidden row.
  update() {
    const { items, key } = this.list;
    const selected = items.filter((item) => this.keys.has(key(item)));
    this.keys = new Set(selected.map(key));
    this.bar.hidden = !selected.length;
    refill(this.bar, selected.length > 0 && [
      h('strong', { role: 'status' }, `${selected.length} selected`),
      button(`Select all ${items.length}`, () => this.set(items.map(key)), { key: 'select all' }),
      button('Clear', () => this.set([]), { key: 'clear' }),
      h('span', { class: 'space' }), this.actions(selected),
    ]);
  }
}
