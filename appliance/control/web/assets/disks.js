// The node's disks, and the dialogs that make, repair and eject a volume.
import { get, change, changeInSteps, session, volumePath } from './api.js';
import {
  h, fill, refill, pill, bytes, nanos, facts, table, section, button, ask, dialog, problem,
} from './ui.js';
import { askBeforeForce, askBeforeTakeOver } from './pages/force.js';
import { newMirrorButton } from './pages/mirror.js';
import { bandwidthField } from './pages/quantities.js';
import { rescanSAN } from './pages/node-san.js';

const states = {
  Free: ['good', 'Free'], HasData: ['warn', 'Holds data'], Volume: ['accent', 'Volume'],
  InUse: ['none', 'In use'], Unusable: ['none', 'Unusable'],
};
const rank = (d) => Object.keys(states).indexOf(d.state);

// diskPanel lists the disks. Each scan reads them, so it is not repeated by itself.
export function diskPanel(signal) {
  const body = h('div', {}, h('p', { class: 'empty' }, 'Reading …'));
  const scan = async () => {
    try {
      const disks = await get('/disks', { signal });
      disks.sort((a, b) => rank(a) - rank(b) || a.path.localeCompare(b.path, 'en', { numeric: true }));
      refill(body, table('Disks', ['Disk', 'Size', 'State', 'Content or use', ''], disks.map(diskRow),
        'No disks were found on this node. Attach a disk, or check storage.devices in the node’s configuration.'));
    } catch (e) {
      fill(body, problem(e));
    }
  };
  const failure = h('div', {});
  const again = button('Scan again', async () => {
    again.disabled = true;
    fill(failure);
    await rescanSAN(session.node)
      .catch((e) => fill(failure, problem({ message: `the SAN rescan has failed: ${e.message}`, hint: e.hint })));
    await scan();
    again.disabled = false;
  });
  const mirror = newMirrorButton();
  const offerMirror = (possible) => { mirror.hidden = !possible; };
  offerMirror(false);
  return { scan, offerMirror, el: section(`Disks of ${session.node}`, [mirror, again], failure, body) };
}

function diskRow(d) {
  const [tone, state] = states[d.state];
  const action = (text, format, kind, key) => button(text, () => addVolume(d, format), { kind, key });
  return [[h('strong', {}, d.path), ' ', d.model, h('div', {}, h('code', {}, d.wwid))], bytes(d.size),
    h('span', { class: `pill ${tone}` }, state), d.detail || 'empty', [
      d.state === 'Free' && action('New volume …', true, 'primary', 'new'),
      d.fileSystem && action('Add existing volume …', false),
      d.state === 'HasData' && action('Erase …', true, 'danger')]];
}

function addVolume(d, format) {
  const erases = format && d.state !== 'Free';
  const fate = erases ? `holds ${d.detail}. All of this data will be lost, including for other machines that use this disk`
    : format ? 'is empty and will be formatted' : 'keeps its files';
  ask({
    title: `New volume on ${d.path}`, about: `${d.path} (${bytes(d.size)}) ${fate}.`,
    verb: format ? 'Create' : 'Add', danger: erases,
    fields: [
      { name: 'name', label: 'Name', hint: 'Default: Volume1, Volume2, …' },
      format && { name: 'format', label: 'File system', type: 'select',
        options: [['xfs', 'XFS, with snapshots and clones'], ['ext4', 'ext4']] },
      { name: 'allowUnfenced', label: 'Allow a disk without SCSI reservations', type: 'check',
        hint: 'In a cluster, a failed node is then fenced only by a lease.' }],
    act: (v, form) => {
      const add = (force, sent) => askBeforeTakeOver(d.path, sent, async (takeOver) => {
        if (force || takeOver) await checkUnchanged(d);
        const made = await change('POST', '/volumes', { ...v, device: d.path, force, takeOver });
        return `${made.name} is online`;
      });
      const question = { title: `Erase ${d.path}`, verb: 'Erase and create', form,
        loss: 'all of this data will be lost, including for other machines that use this disk' };
      if (!format) return askBeforeForce({ title: `Add ${d.path}`, verb: 'Add anyway', form }, add);
      if (!erases) return add(false, form);
      return askBeforeForce({ ...question, confirm: d.path, unconfirmed: 'nothing was erased' }, add);
    },
  });
}

// checkUnchanged makes sure that the path still names what the page shows: the list may be old.
async function checkUnchanged(d) {
  const now = (await get('/disks')).find((other) => other.path === d.path);
  if (now?.wwid !== d.wwid || now?.detail !== d.detail) {
    throw new Error(`${d.path} has changed since it was listed; scan the disks again`);
  }
}

export const eject = (v) => ask({
  title: `Eject ${v.name}`, verb: 'Eject', danger: true,
  about: 'All nodes stop using the disk. Its images stay on it, and it can be added again. '
    + 'A volume with mapped images cannot be ejected.'
    + (v.needsCopyBeforeWrite ? ' Its copy-before-write snapshots are converted to plain files first.' : ''),
  act: (_, form) => askBeforeForce({ title: `Eject ${v.name}`, verb: 'Eject anyway', form }, async (force) => {
    await change('DELETE', volumePath(v.name) + (force ? '?force=true' : ''));
    return `${v.name} is ejected`;
  }),
});

const tasks = { check: { checkOnly: true }, offline: { checkOnly: true }, repair: {}, trim: { noCheck: true, trim: true } };

export const repair = (v) => ask({
  title: `Check or repair ${v.name}`, verb: 'Start',
  about: 'Hosts stay connected. Their I/O waits while the file system is checked, unless the kernel can check it online.'
    + (v.needsCopyBeforeWrite ? ' After a repair, Lunar validates the copy-before-write snapshots.' : ''),
  fields: [
    { name: 'task', label: 'Task', type: 'select', options: [['check', 'Check only'],
      ['offline', 'Check only, offline (more thorough)'],
      ['repair', 'Check and repair'], ['trim', 'Trim: release unused blocks to the disk']] },
    { ...bandwidthField(), shown: (values) => values.task === 'trim' },
    { name: 'wait', label: 'Pause I/O for as long as needed', type: 'check', hint: 'Hosts may time out.' }],
  act: ({ task, wait, ...values }, form) => {
    const request = { ...tasks[task], wait, bandwidth: (task === 'trim' && values.bandwidth) || undefined };
    const run = async (force, { signal, progress }) => {
      const online = (task === 'check' && !wait) || undefined;
      showRepair(await changeInSteps(`${volumePath(v.name)}/repair`, { ...request, online, force }, signal,
        (step) => progress(step.text || step.phase, step.done, step.total)));
    };
    return task === 'repair' ? askBeforeForce({ title: `Repair ${v.name}`, verb: 'Repair anyway', form }, run) : run(false, form);
  },
});

function showRepair(r) {
  const outcome = r.repaired ? 'Repaired' : r.damaged ? 'Damaged' : 'No damage';
  dialog(`Result for ${r.volume}`, () => [
    facts('File system', r.checked ? pill(outcome) : 'not checked', 'Trimmed', r.trimmed && bytes(r.trimmed),
      'Images in lost+found', r.recoveredImages && h('a', { href: '#/images' }, `${r.recoveredImages}, to be put back`),
      'Damaged snapshots', r.damagedSnapshots, 'Unverified snapshots', r.unverifiedSnapshots,
      'Not checked online', r.online?.notCovered.join(', '), 'Longest lock', r.online && nanos(r.online.longestLockNs),
      'Estimated check', r.estimate && `${nanos(r.estimate.checkNs)} for ${r.estimate.extents} extents`,
      'Duration', nanos(r.tookNs), 'I/O paused', r.waitedNs && `${nanos(r.waitedNs)} at most`),
    r.findings && h('pre', {}, r.findings.join('\n'), r.more ? `\n… and ${r.more} more` : '')],
  { wide: Boolean(r.findings) });
}
