// What an administrator can do with a replica.
import { change, get, seg } from '../api.js';
import { ask, button, bytes, h, orToast, plural, toast, when } from '../ui.js';
import { howToOffer, isHere, readOffer } from './destinations.js';
import { askBeforeForce } from './force.js';
import { generateCHAP, showLogin } from './generated-chap.js';
import { changeReplica } from './replica-form.js';
import { imagesOf, listOf, replicaPath } from './replica-words.js';

/** @typedef {Schema<'Replica'>} Replica */
/** @typedef {import('../ui.js').Values} Values */

const forceQuery = (/** @type {boolean} */ force) => (force ? '?force=true' : '');

/**
 * roleButton offers the next step in a replica's role.
 * @param {Replica} r
 */
export function roleButton(r) {
  const key = `role ${r.name}`;
  if (r.role === 'stale' || r.role === 'releasing') return button('Release …', () => release(r), { key });
  if (r.displaced || r.access === 'waiting') return button('Confirm …', () => confirmPrimary(r), { key });
  if (r.role === 'primary') return button('Run now …', () => run(r), { key });
  return button('Fail over …', () => orToast(failOver(r)), { key });
}

/**
 * replicaButtons offers all that a replica's role allows.
 * @param {Replica} r
 * @param {() => void} gone is called when it is deleted
 */
export function replicaButtons(r, gone) {
  /** @type {[unknown, string, () => unknown][]} */
  const offers = [
    [r.points?.length && !r.test, 'Test …', () => test(r, '')],
    [r.test, 'End test …', () => endTest(r)],
    [r.role === 'stale', 'Fail over …', () => orToast(failOver(r))],
    [r.role === 'primary' || r.role === 'promoting', 'Release …', () => release(r)],
    [r.role === 'standby' && !r.points?.length, 'Seed from a backup …', () => orToast(seed(r))],
    [r.role === 'primary', 'Verify …', () => verify(r)],
    [true, 'Change …', () => changeReplica(r)],
    [r.paused, 'Resume', () => orToast(setPaused(r, false).then(toast))],
    [!r.paused, 'Pause …', () => pause(r)],
  ];
  return [
    roleButton(r),
    offers.map(([offered, text, act]) => Boolean(offered) && button(text, act, { key: text })),
    button('Delete …', () => remove(r, gone), { kind: 'danger', key: 'delete' }),
  ];
}

/**
 * @param {Replica} r
 * @param {Schema<'ReplicaPoint'>} p
 */
export const pointButtons = (r, p) => [
  !r.test && button('Test …', () => test(r, p.name), { key: `test ${p.name}` }),
  button(isPinned(p) ? 'Unpin …' : 'Pin …', () => togglePin(r, p), { key: `pin ${p.name}` }),
  button('Delete …', () => removePoint(r, p), { kind: 'danger', key: `delete ${p.name}` }),
];

const isPinned = (/** @type {Schema<'ReplicaPoint'>} */ p) => Boolean(p.pins?.some(({ reason }) => reason !== 'test'));

/**
 * @param {Replica} r
 * @param {Schema<'ReplicaPoint'>} p
 */
function togglePin(r, p) {
  const pinned = isPinned(p);
  const verb = pinned ? 'Unpin' : 'Pin';
  ask({
    title: `${verb} point ${p.name}`,
    verb,
    danger: pinned,
    about: pinned ? 'The point can then expire at once.' : 'The point stays at this site until you unpin it.',
    act: async () => {
      await change(pinned ? 'DELETE' : 'PUT', `${replicaPath(r)}/points/${seg(p.name)}/pin`);
      return `Point ${p.name} is ${pinned ? 'unpinned' : 'pinned'}`;
    },
  });
}

/** @param {Replica} r */
const verify = (r) =>
  ask({
    title: `Verify ${r.name}`,
    verb: 'Verify',
    about: `Both sites read all data, and site ${r.site} is repaired. The verification continues if you close this.`,
    act: async () => {
      /** @type {Schema<'ReplicaVerification'>} */
      const v = await change('POST', `${replicaPath(r)}/verify`);
      if (v.failed) throw new Error((v.findings ?? []).join('; '));
      return `${bytes(v.bytes)} match, ${plural(v.differed, 'image')} repaired`;
    },
  });

/** @param {Replica} r */
const run = (r) =>
  ask({
    title: `Run ${r.name} now`,
    verb: 'Run',
    about:
      `This creates a recovery point and waits until site ${r.site} has received it. The transfer continues if ` +
      'you close this dialog.',
    act: async () => {
      /** @type {Schema<'ReplicaPoint'>} */
      const p = await change('POST', `${replicaPath(r)}/run`);
      return `Point ${p.name} was replicated: ${bytes(p.changed)} changed`;
    },
  });

/**
 * @param {Replica} r
 * @param {boolean} paused
 */
async function setPaused(r, paused) {
  await change('PATCH', replicaPath(r), { paused });
  return `${r.name} is ${paused ? 'paused' : 'resumed'}`;
}

/** @param {Replica} r */
const confirmPrimary = (r) =>
  ask({
    title: `Confirm this site as the only primary of ${r.name}`,
    verb: 'Confirm',
    danger: true,
    about:
      `This site then serves ${imagesOf(r)}, and sends its points. ` +
      `Make sure that site ${r.site} has not taken over, and that this site is not a copy of the primary.`,
    act: async () => roleNow(await change('PATCH', replicaPath(r), { confirm: true })),
  });

/** @param {Replica} r */
const pause = (r) =>
  ask({
    title: `Pause ${r.name}`,
    verb: 'Pause',
    about: 'Replication lag grows until you resume the replica.',
    act: () => setPaused(r, true),
  });

/**
 * @param {Replica} r
 * @param {string} value
 */
function pointField(r, value) {
  const points = (r.points ?? []).toReversed();
  const options = points.map((p) => [
    p.name,
    [p.name, when(p.taken), p.diverged && 'diverged', p.unverified && 'unverified'].filter(Boolean).join(', '),
  ]);
  return { name: 'point', label: 'Point', type: 'select', value, options: [['', 'latest'], ...options] };
}

/** @param {Replica} r */
const unverifiedField = (r) =>
  Boolean(r.points?.some((p) => p.unverified)) && {
    name: 'unverified',
    label: 'Accept an unverified point',
    type: 'check',
    hint: 'A repair may have changed its data.',
  };

/**
 * @param {Replica} r
 * @param {string} point
 */
const test = (r, point) =>
  ask({
    title: `Test ${r.name}`,
    verb: 'Start test',
    about:
      'Clones of the images are mapped to a separate target. Hosts can write to the clones, and replication ' +
      'continues.',
    fields: [
      pointField(r, point),
      unverifiedField(r),
      { name: 'allow', label: 'Initiators', type: 'textarea', hint: 'Initiators allowed to log in, one per line' },
    ],
    act: async (v) => {
      const order = { point: v.point, allow: listOf(v.allow), unverified: v.unverified, chap: generateCHAP() };
      /** @type {Schema<'ReplicaTest'>} */
      const begun = await change('POST', `${replicaPath(r)}/test`, order);
      showLogin(`Target ${begun.target} has clones of point ${begun.point}`, begun.target, order.chap);
    },
  });

/**
 * askToDelete asks, and asks again if the node wants force.
 * @param {{title: string, verb: string, about: string, path: string}} what
 * @param {() => string} done returns the message
 */
const askToDelete = ({ title, verb, about, path }, done) =>
  ask({
    title,
    verb,
    about,
    danger: true,
    act: (_, form) =>
      askBeforeForce({ title, verb: `${verb} anyway`, form }, async (force) => {
        await change('DELETE', path + forceQuery(force));
        return done();
      }),
  });

/** @param {Replica} r */
function endTest(r) {
  const about = 'The test target and its clones are deleted, including all data written to them.';
  const what = { title: `End the test of ${r.name}`, verb: 'End test', about, path: `${replicaPath(r)}/test` };
  askToDelete(what, () => 'The test has ended');
}

/**
 * @param {Replica} r
 * @param {() => void} gone
 */
function remove(r, gone) {
  const about = `The replica’s points at this site are deleted. The images, and all data at site ${r.site}, are kept.`;
  askToDelete({ title: `Delete ${r.name}`, verb: 'Delete', about, path: replicaPath(r) }, () => {
    gone();
    return `Replica ${r.name} is deleted at this site`;
  });
}

/**
 * @param {Replica} r
 * @param {Schema<'ReplicaPoint'>} p
 */
function removePoint(r, p) {
  const about = `The images as they were at ${when(p.taken)} are lost at this site.`;
  const path = `${replicaPath(r)}/points/${seg(p.name)}`;
  askToDelete({ title: `Delete point ${p.name}`, verb: 'Delete', about, path }, () => `Point ${p.name} is deleted`);
}

/**
 * failoverEffects says what a failover stops and what it loses.
 * @param {Replica} r
 * @param {Values} v
 */
function failoverEffects(r, v) {
  const other = `site ${r.site}`;
  if (r.role === 'promoting') return h('p', { class: 'about' }, 'This site resumes the failover that it started.');
  if (v.kind === 'planned') {
    const text = `Site ${r.site} stops serving the images, sends their last changes and becomes the standby.`;
    return h('p', { class: 'about' }, `${text} Its hosts must be logged out. No write is lost.`);
  }
  const newest = r.points?.findLast((p) => p.name === r.newest || p.unverified);
  const chosen = v.unverified && !v.point ? newest : r.points?.find((p) => p.name === (v.point || r.newest));
  const newer = newest?.unverified && newest !== chosen ? ` The newer point ${newest.name} is unverified.` : '';
  let since = chosen ? `since ${when(chosen.taken)}` : 'so far';
  if (r.role === 'stale') since = 'since it took over';
  const loss = `Data that ${other} has written ${since} will be missing here.${newer}`;
  const renewed =
    'With new identities, no host can confuse the sites, but you must update whatever names a disk by its WWID.';
  const kept =
    'If the disks keep their identities, a host that reaches both sites can write to either and corrupt its data: ' +
    `first remove ${other}'s portals from every host.`;
  const choices = r.role === 'stale' ? `${kept} For new identities, release this site first.` : `${renewed} ${kept}`;
  const merging = new Map(Object.entries({ new: renewed, keep: kept })).get(v.identity) ?? choices;
  return h(
    'p',
    { class: 'notice' },
    `${loss} If that site is still running, its hosts continue to write there (split brain): stop them. ` +
      `${merging}`,
  );
}

/**
 * withIdentityField rethrows a refusal. If that needs a choice of identities, its hint names the form's field.
 * @param {import('../api.js').Refusal} e
 * @returns {never}
 */
function withIdentityField(e) {
  if (e.reason === 'needs-identity') e.hint = 'under “Disk identities”, choose how to continue';
  throw e;
}

/** @param {Replica} listed */
async function failOver(listed) {
  /** @type {Replica} */
  const r = await get(replicaPath(listed));
  const isUnplanned = (/** @type {Values} */ v) => v.kind === 'unplanned';
  const planned = ['planned', `planned: site ${r.site} hands over`];
  const unplanned = ['unplanned', `unplanned: without site ${r.site}`];
  const identities = [
    ['', `Keep them only if site ${r.site} confirms that it has stopped`],
    ['new', 'Give the disks new identities'],
    ['keep', 'Keep them, although the other site may serve the disks'],
  ];
  const stale = r.role === 'stale';
  const unverified = !stale && unverifiedField(r);
  ask({
    title: `Fail ${r.name} over to this site`,
    verb: 'Fail over',
    danger: true,
    about: `This site ${stale ? 'keeps its images' : 'then serves the images'}: ${imagesOf(r)}.`,
    fields: [
      { name: 'kind', label: 'Kind', type: 'select', options: stale ? [unplanned] : [planned, unplanned] },
      r.role === 'standby' && { ...pointField(r, ''), shown: isUnplanned },
      unverified && { ...unverified, shown: isUnplanned },
      r.role !== 'promoting' && {
        name: 'identity',
        label: 'Disk identities',
        type: 'select',
        options: identities.filter(([value]) => !stale || value !== 'new'),
        shown: isUnplanned,
      },
      { name: 'confirm', label: `Type ${r.name} to confirm`, required: true, shown: isUnplanned },
    ],
    preview: (v) => failoverEffects(r, v),
    act: async (v) => {
      if (isUnplanned(v) && v.confirm !== r.name)
        throw new Error(`the entry does not match ${r.name}; nothing was changed`);
      const identity = { newIdentity: v.identity === 'new', ...(v.identity === 'keep' && { keepIdentity: true }) };
      const choices = { point: v.point, unverified: v.unverified, ...identity };
      const order = isUnplanned(v) ? { unplanned: true, ...choices } : {};
      return roleNow(await change('POST', `${replicaPath(r)}/failover`, order).catch(withIdentityField));
    },
  });
}

/** @param {Replica} r */
function roleNow(r) {
  for (const warning of r.warnings ?? []) toast(warning);
  return `This site is the ${r.role} of ${r.name}`;
}

/** @param {Replica} r */
function release(r) {
  const title = `Release ${r.name}`;
  const after = r.role === 'primary' ? ' Neither site serves the images until you fail over to one of the sites.' : '';
  const stops = `This site stops serving ${imagesOf(r)}. The current data is kept as a recovery point.${after}`;
  const aborts = 'This aborts the failover. Images created so far are kept, unmapped and with new identities.';
  ask({
    title,
    verb: 'Release',
    danger: true,
    about: r.role === 'promoting' ? aborts : stops,
    act: (_, form) =>
      askBeforeForce({ title, verb: 'Release anyway', form }, async (force) =>
        roleNow(await change('POST', `${replicaPath(r)}/release`, { force })),
      ),
  });
}

/** @param {Replica} r */
async function seed(r) {
  const offer = await readOffer();
  const here = offer.destinations.filter(isHere);
  if (!here.length) throw new Error(howToOffer(offer.root));
  ask({
    title: `Seed ${r.name}`,
    verb: 'Seed',
    about:
      `This reads the images from a backup, so that site ${r.site} sends only the differences. Afterwards, ` +
      'resume the replica at that site.',
    fields: [
      { name: 'from', label: 'Backup location', type: 'select', options: here.map(({ key }) => [key, key]) },
      { name: 'volume', label: 'Volume', hint: `Name in the backup. Default: the same as at site ${r.site}` },
      { name: 'point', label: 'Restore point', hint: 'Default: the latest' },
    ],
    act: async (v) => {
      const { to, envFile } = here.find(({ key }) => key === v.from) ?? here[0];
      /** @type {Schema<'SeededReplica'>} */
      const seeded = await change('POST', `${replicaPath(r)}/seed`, { ...v, from: to, envFile });
      for (const warning of seeded.warnings ?? []) toast(warning);
      return `${r.name} is seeded with ${plural(seeded.images?.length ?? 0, 'image')}`;
    },
  });
}
