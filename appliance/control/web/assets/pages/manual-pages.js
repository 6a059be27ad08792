// The pages of the manual, and a search over their sections.
import { matches } from '../list.js';
import { h } from '../ui.js';

/** @typedef {{tag: string, attributes?: Record<string, string>, children?: (Tree | string)[]}} Tree */
/** @typedef {Map<string, Tree>} Manual has an article for each file */
/** @typedef {{title: string, text: string, address: string, guide: boolean}} Section */

/**
 * @param {AbortSignal} signal
 * @returns {Promise<Manual>}
 */
export async function loadManual(signal) {
  const response = await fetch(new URL('manual/pages.json', location.origin), { signal });
  if (!response.ok) throw new Error(`cannot load the manual: HTTP status ${response.status}`);
  return new Map(Object.entries(await response.json()));
}

/**
 * @param {Tree | string} tree
 * @returns {Element | string}
 */
export const render = (tree) =>
  typeof tree === 'string' ? tree : h(tree.tag, tree.attributes, tree.children?.map(render));

/**
 * @param {Tree | string} tree
 * @returns {string}
 */
const textOf = (tree) => (typeof tree === 'string' ? tree : (tree.children ?? []).map(textOf).join(''));

/** @param {Tree} article */
export const titleOf = (article) => textOf(article.children?.[0] ?? '');

/** @param {string} file */
export const inGuide = (file) => !file.includes('/');

/** @param {string} page */
export const addressOf = (page, section = '') => `manual?${new URLSearchParams({ page, section })}`;

/**
 * sectionsOf splits the pages at their headings. The guide's sections come first.
 * @param {Manual} manual
 */
export function sectionsOf(manual) {
  /** @type {Section[]} */
  const sections = [];
  for (const [file, article] of manual) {
    for (const block of article.children ?? []) {
      if (typeof block !== 'string' && block.attributes?.id) {
        const title = block.tag === 'h1' ? textOf(block) : `${titleOf(article)}: ${textOf(block)}`;
        sections.push({ title, text: '', address: addressOf(file, block.attributes.id), guide: inGuide(file) });
      } else {
        sections[sections.length - 1].text += textOf(block).replace(/\s+/g, ' ');
      }
    }
  }
  return sections.sort((a, b) => Number(b.guide) - Number(a.guide));
}

/**
 * findSections returns the sections that contain all words. Matching titles come first.
 * @param {Section[]} sections
 * @param {string[]} words in lower case
 */
export function findSections(sections, words) {
  /** @param {Section} s */
  const rank = (s) => words.filter((word) => s.title.toLowerCase().includes(word)).length;
  const found = sections.filter((s) => matches(`${s.title} ${s.text}`.toLowerCase(), words));
  return found.sort((a, b) => rank(b) - rank(a));
}

/**
 * problemLink returns the first link in the row that describes a kind of problem.
 * @param {Manual} manual
 * @param {string} kind
 */
export function problemLink(manual, kind) {
  const file = 'reference/problems.md';
  const rows = h('div', {}, render(manual.get(file) ?? '')).querySelectorAll('tr');
  const row = [...rows].find((r) => r.cells[0].textContent === kind);
  return row?.querySelector('a')?.hash ?? `#/${addressOf(file)}`;
}
