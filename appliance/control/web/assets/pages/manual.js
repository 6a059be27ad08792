// The manual: contents, search results and pages.
import { search } from '../list.js';
import { fill, h, parameter, problem, section } from '../ui.js';
import {
  addressOf,
  findSections,
  inGuide,
  loadManual,
  problemLink,
  render,
  sectionsOf,
  titleOf,
} from './manual-pages.js';

/** @typedef {import('./manual-pages.js').Manual} Manual */

const firstPages = ['overview.md', 'planning.md', 'install.md', 'first-hour.md'];
const excerptLength = 220;

/** @type {import('./index.js').Page} */
export const page = {
  path: 'manual',
  name: 'Manual',
  key: 'm',
  icon: 'M12 6c-2-2-6-2-9-2v14c3 0 7 0 9 2 2-2 6-2 9-2V4c-3 0-7 0-9 2v14',
  after: 'help',
  minor: true,
  show(main, signal) {
    loadManual(signal).then(
      (manual) => signal.aborted || draw(main, manual),
      (error) => signal.aborted || main.append(problem(error)),
    );
  },
};

/**
 * @param {HTMLElement} main
 * @param {Manual} manual
 */
function draw(main, manual) {
  if (parameter('problem')) history.replaceState(null, '', problemLink(manual, parameter('problem')));
  const article = manual.get(parameter('page'));
  const content = article ? render(article) : contents(manual);
  const body = h('div', { class: 'manual' }, content);
  const sections = sectionsOf(manual);
  const address = location.hash;
  /** @param {string[]} words */
  const filter = (words) => {
    // The Back button returns to the results.
    history.replaceState(null, '', words.length ? `#/manual?${new URLSearchParams({ q: words.join(' ') })}` : address);
    fill(body, words.length ? results(findSections(sections, words), words[0]) : content);
    window.scrollTo(0, 0);
  };
  const field = search('the manual', filter, parameter('q'));
  main.append(h('div', { class: 'tools manual-tools' }, field, h('a', { href: '#/manual' }, 'Contents')), body);
  const heading = body.querySelector(`:not(h1)[id="${CSS.escape(parameter('section'))}"]`);
  heading?.classList.add('linked');
  heading?.scrollIntoView();
}

/** @param {Manual} manual */
function contents(manual) {
  /** @param {string} file */
  const title = (file) => titleOf(manual.get(file) ?? { tag: 'article' });
  /** @param {string} file */
  const item = (file) => h('li', {}, h('a', { href: `#/${addressOf(file)}` }, title(file)));
  const others = [...manual.keys()].filter((file) => !firstPages.includes(file));
  others.sort((a, b) => title(a).localeCompare(title(b)));
  return [
    section('Getting started', null, h('ul', {}, firstPages.map(item))),
    section('Guide', null, h('ul', {}, others.filter(inGuide).map(item))),
    section('Reference', null, h('ul', {}, others.filter((file) => !inGuide(file)).map(item))),
  ];
}

/**
 * @param {import('./manual-pages.js').Section[]} found
 * @param {string} word the word near which each excerpt starts
 */
function results(found, word) {
  const items = found.map(({ title, text, address }) => {
    const start = text.lastIndexOf(' ', text.toLowerCase().indexOf(word) - excerptLength / 4) + 1;
    const end = start + excerptLength;
    const excerpt = [start > 1 && '… ', text.slice(start, end), end < text.length && ' …'];
    return h('div', { class: 'hit' }, h('a', { href: `#/${address}` }, title), h('p', { class: 'dim' }, excerpt));
  });
  return [h('p', { class: 'dim', role: 'status' }, `Matching sections: ${found.length}`), items];
}
