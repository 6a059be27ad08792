// The dialog that checks the cluster for what would fail when it is needed.
import { change } from '../api.js';
import { sentence } from '../prose.js';
import { dialog, fill, h, pill, plural, problem } from '../ui.js';

/** @typedef {Schema<'Check'>} Check */

export function validate() {
  const waiting = 'Checking the cluster for latent problems; this takes a few seconds …';
  const { body } = dialog('Validate cluster', () => h('p', { class: 'about', role: 'status' }, waiting), {
    wide: true,
  });
  change('POST', '/cluster/validate').then(
    (/** @type {Schema<'Validation'>} */ { checks }) => fill(body, findings(checks ?? [])),
    (/** @type {Error} */ e) => fill(body, problem(e)),
  );
}

/** @param {Check} c */
const notApplicable = (c) => Boolean(c.notApplicable);

/**
 * findings lists the checks that need attention first, and the inapplicable ones last.
 * @param {Check[]} checks
 */
function findings(checks) {
  const [failed, warned, passed] = ['FAILURE', 'WARNING', 'PASS'].map((outcome) =>
    checks.filter((c) => c.outcome === outcome && !notApplicable(c)),
  );
  const tally = `${plural(failed.length, 'failure')}, ${plural(warned.length, 'warning')}, ${passed.length} passed`;
  const sorted = [...failed, ...warned, ...passed, ...checks.filter(notApplicable)];
  return [h('p', { class: 'lead' }, tally), sorted.map(finding)];
}

/** @param {Check} c */
function finding(c) {
  const advice = c.advice && h('p', { class: 'dim' }, sentence(c.advice));
  return h(
    'div',
    { class: 'finding' },
    notApplicable(c) ? h('span', { class: 'pill' }, 'N/A') : pill(c.outcome),
    h('div', {}, h('strong', {}, c.check), h('p', {}, sentence(c.found)), advice),
  );
}
