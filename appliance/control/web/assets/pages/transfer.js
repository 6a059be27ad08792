// Uploads and downloads of images.
import { get, headersOf, imagePath, poll, seg, upload } from '../api.js';
import { withOvercommit } from '../capacity.js';
import { sentence } from '../prose.js';
import { ask, button, bytes, dialog, fill, h, problem, rate } from '../ui.js';
import { rootCommand } from './command.js';

/** @typedef {(text: string, done?: number, total?: number) => void} Progress */

/** The bytes of a file by which the node tells its format. */
const headSize = 65536;

/**
 * volumeField returns a form's choice of a volume.
 * @param {string} value
 */
export async function volumeField(value) {
  /** @type {Schema<'Volume'>[]} */
  const volumes = await get('/volumes');
  if (!volumes.length) throw new Error('an image needs a volume: create a volume on the Volumes page first');
  const options = volumes.map((v) => [v.name, `${v.name} (${bytes(v.free)} free)`]);
  return { name: 'volume', label: 'Volume', type: 'select', value, options };
}

/**
 * imageName returns the name of the raw image that is made of files. A descriptor has the shortest name.
 * @param {File[]} files
 */
function imageName(files) {
  const [name] = files.map((f) => f.name).sort((a, b) => a.length - b.length);
  return name.replace(/\.(gz|xz|zst|bz2)$/i, '').replace(/\.(qcow2?|vhdx?|vdi|vmdk(\.\d+)?|ov[af]|mf)$/i, '.img');
}

/**
 * sendProgress returns a function that shows how much of total is sent.
 * @param {number} total
 * @param {Progress} progress
 */
function sendProgress(total, progress) {
  const begun = performance.now();
  return (/** @type {number} */ sent) => {
    const speed = sent / ((performance.now() - begun) / 1000);
    const left = Math.ceil((total - sent) / speed);
    const time = left > 90 ? `${Math.round(left / 60)} min` : `${left} s`;
    progress(`${bytes(sent)} of ${bytes(total)} · ${rate(speed)} · ${time} left`, sent, total);
  };
}

/**
 * followImport shows the node's work on an image until signal aborts.
 * @param {string} image
 * @param {AbortSignal} signal
 * @param {Progress} progress
 */
function followImport(image, signal, progress) {
  progress('Checking the file …');
  poll(1000, signal, async () => {
    /** @type {Schema<'Job'>[]} */
    const jobs = await get('/jobs', { signal });
    const job = jobs.find((j) => j.kind === 'image.import' && j.object === image && j.done !== j.total);
    if (job && !signal.aborted) progress('Writing the image …', job.done, job.total);
  });
}

/**
 * send uploads files as one image.
 * @param {{files: File[], volume: string, path: string, raw: boolean}} values
 * @param {AbortSignal} signal
 * @param {Progress} progress
 * @returns {Promise<Schema<'Image'>>}
 */
async function send({ files, volume, path, raw }, signal, progress) {
  const name = path || (raw ? files[0].name : imageName(files));
  const several = files.length > 1;
  const list = several ? `${JSON.stringify(files.map((f) => ({ name: f.name, size: f.size })))}\n` : '';
  const size = files.reduce((sum, f) => sum + f.size, 0);
  const options = `${several ? 'several' : `file=${seg(files[0].name)}`}${raw ? '&format=raw' : ''}`;
  const url = `/uploads/${seg(volume)}/${seg(name)}?size=${size}&${options}`;
  const body = new Blob([list, ...files]);
  const show = sendProgress(body.size, progress);
  const ended = new AbortController();
  /** @param {number} sent */
  const onSent = (sent) => (sent < body.size ? show(sent) : followImport(`${volume}/${name}`, ended.signal, progress));
  try {
    return await upload(url, new Blob([list, files[0].slice(0, headSize)]), body, signal, onSent);
  } finally {
    ended.abort();
  }
}

/**
 * showWarnings keeps them on the screen until the user has read them.
 * @param {string} title
 * @param {string[]} warnings
 */
function showWarnings(title, warnings) {
  dialog(title, (/** @type {() => void} */ close) => [
    warnings.map((w) => h('p', { class: 'notice', role: 'alert' }, sentence(w))),
    h('div', { class: 'buttons' }, button('Close', close, { kind: 'primary' })),
  ]);
}

/**
 * uploadImage asks for files and makes an image of them.
 * @param {string} volume the one that is chosen at first
 */
export async function uploadImage(volume) {
  const formats = 'Raw, ISO, qcow2, VHD, VHDX, VDI, VMDK or OVA, also compressed. Choose a VMDK with its extents.';
  return ask({
    title: 'Upload an image',
    verb: 'Upload',
    about: 'The image appears when it is complete. Closing this dialog cancels the upload.',
    fields: [
      { name: 'file', label: 'File', type: 'file', multiple: true, required: true, hint: formats },
      await volumeField(volume),
      { name: 'path', label: 'Name', hint: 'Default: the file name, with .img if the file is converted' },
      {
        name: 'raw',
        label: 'Import as raw',
        type: 'check',
        hint: 'for a raw disk whose guest may have made it look like another format',
      },
    ],
    act: async ({ file, volume, path, raw }, { signal, progress }) => {
      const image = await send({ files: file, volume, path, raw }, signal, progress).catch((e) => {
        e.hint = e.hint?.replace(/`?--format raw`?/g, '“Import as raw”');
        throw e;
      });
      const done = `${image.volume}/${image.path} is uploaded`;
      const said = await withOvercommit(volume, done);
      if (image.warnings?.length) showWarnings(done, image.warnings);
      return said;
    },
  });
}

export const unverifiedNotice =
  'The snapshot is unverified: its data may have changed. Check the copy before you use it.';

/**
 * download offers an image or a snapshot's image as a raw file. The browser fetches it, and marks it
 * as failed if it is shorter than announced.
 * @param {string} name VOLUME/PATH or VOLUME/PATH@SNAPSHOT
 * @param {boolean} [unverified] the snapshot is unverified
 */
export function download(name, unverified = false) {
  const path = imagePath(name).replace('/images/', '/downloads/');
  const command = ['lunarctl', 'image', 'export', name, 'disk.qcow2', ...(unverified ? ['--unverified'] : [])];
  /**
   * @param {Headers} headers of the dry run, since a browser would not show a refusal's words
   * @param {() => void} close
   */
  const offer = (headers, close) => {
    const warning = unverified ? unverifiedNotice : headers.get('Lunar-Warning');
    const href = `/api/v1${path}${unverified ? '?unverified=true' : ''}`;
    const instant = name.includes('@')
      ? 'as of the snapshot'
      : 'as of the start of the download, while hosts continue to write';
    return [
      warning
        ? h('p', { class: 'notice', role: 'alert' }, sentence(warning))
        : h('p', { class: 'about' }, `The file contains the image ${instant}.`),
      h('p', { class: 'about' }, 'The file is raw and has the full size of the image, with zeroes for unused blocks.'),
      rootCommand(command, 'For a smaller file, or another format:'),
      h(
        'div',
        { class: 'buttons' },
        button('Cancel', close),
        h('a', { class: 'button primary', href, download: true, onclick: close }, 'Download'),
      ),
    ];
  };
  dialog(`Download ${name}`, (/** @type {() => void} */ close, /** @type {HTMLElement} */ body) => {
    headersOf(`${path}?dry-run${unverified ? '&unverified=true' : ''}`).then(
      (headers) => fill(body, offer(headers, close)),
      (e) => fill(body, problem(e)),
    );
    return h('p', { class: 'about' }, 'Checking …');
  });
}
