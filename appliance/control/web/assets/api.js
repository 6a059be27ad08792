// The calls of this node's control API, the session, and whether the node can be reached.

export const session = { user: '', role: '', csrf: '', node: '', totp: false };
export const admin = () => session.role === 'admin';

// Refusal is an error response of the node: message gives the cause, hint the remedy.
export class Refusal extends Error {
  constructor(e, status) {
    super(e.message || `the node returned HTTP status ${status}`);
    this.hint = e.hint || '';
    this.code = e.code || '';
    this.reason = e.reason || '';
    this.status = status;
  }
}

// Lost: the node cannot be reached. Slow: it did not answer in time.
export class Lost extends Error {}
export class Slow extends Error {}

const answerLimit = 15000; // ms, for a page's background requests
const retries = [1000, 2000, 3000, 5000];

// link is the state of the connection to the node. It dispatches "change" events.
class Link extends EventTarget {
  up = true;
  since = Date.now(); // when the current state began
  last = Date.now(); // time of the last response
  tries = 0;
  wake = new EventTarget();
  answered() {
    this.last = Date.now();
    this.tries = 0;
    if (!this.up) this.turn(true);
  }
  lost() {
    if (this.up) this.turn(false);
  }
  turn(up) {
    this.up = up;
    this.since = up ? Date.now() : this.last;
    this.dispatchEvent(new Event('change'));
  }
  delay() {
    return retries[Math.min(this.tries++, retries.length - 1)];
  }
  now() {
    this.wake.dispatchEvent(new Event('now'));
  }
}
export const link = new Link();

// onSignedOut is called with the user whose session has ended on the node, or with the reason for a planned end.
let onSignedOut = () => {};
export const whenSignedOut = (fn) => { onSignedOut = fn; };

// renewal resolves once work that ends or replaces the session is done. Calls of the control API wait for it.
let renewal = null;

// onReauthenticate asks the user to prove their identity again, and reports whether they have.
let onReauthenticate = async () => false;
export const whenAskedToReauthenticate = (fn) => { onReauthenticate = fn; };

async function ask(method, path, body, options) {
  if (path.startsWith('/api/')) await renewal;
  await finishSignOut();
  const r = await send(method, path, body, options);
  const refusal = r.status === 403 ? await r.clone().json().catch(() => null) : null;
  if (refusal?.code !== 'reauthenticate') return r;
  if (await onReauthenticate()) return send(method, path, body, options);
  return Response.json({ code: refusal.code, message: 'nothing was changed, because you did not confirm your identity' }, { status: 403 });
}

async function send(method, path, body, { signal, unattended, key, csrf = session.csrf } = {}) {
  const headers = {};
  if (body !== undefined) headers['Content-Type'] = 'application/json';
  if (method !== 'GET' && csrf) headers['Lunar-CSRF'] = csrf;
  if (key) headers['Idempotency-Key'] = key;
  if (unattended) headers['Lunar-Unattended'] = '1';
  try {
    const r = await fetch(path, { method, headers, signal, cache: 'no-store', body: body === undefined ? undefined : JSON.stringify(body) });
    if (r.status === 502 || r.status === 504) throw new Lost(); // a reverse proxy's answer
    link.answered();
    return r;
  } catch (e) {
    if (e.name === 'AbortError') throw e;
    if (e.name === 'TimeoutError') {
      if (Date.now() - link.last > answerLimit) link.lost();
      throw new Slow('the node did not respond in time');
    }
    link.lost();
    throw new Lost('the node cannot be reached');
  }
}

async function read(r) {
  const text = await r.text().catch((e) => { throw e instanceof TypeError ? new Lost('the connection was closed') : e; });
  let out = null;
  try { out = text ? JSON.parse(text) : null; } catch { out = { message: `the response did not come from the console (HTTP ${r.status})`, hint: 'check the reverse proxy' }; }
  if (r.ok) return out;
  if (r.status === 401 && session.user && !renewal) {
    const { user } = session;
    forget();
    onSignedOut(user);
  }
  throw new Refusal(out || {}, r.status);
}

function forget() {
  session.user = session.role = session.csrf = '';
}

/**
 * get fetches data for a page. A patient call has no time limit but the node's own.
 * @param {string} path
 * @param {{signal?: AbortSignal, patient?: boolean}} [options]
 * @returns {Promise<any>}
 */
export async function get(path, { signal, patient } = {}) {
  const ends = AbortSignal.any([signal, !patient && AbortSignal.timeout(answerLimit)].filter(Boolean));
  return read(await ask('GET', '/api/v1' + path, undefined, { signal: ends, unattended: true }));
}

// attended keeps the session from idling out during work, and refreshes the pages afterwards.
async function attended(work) {
  const timer = setInterval(() => ask('GET', '/session').catch(() => {}), 60000);
  try {
    return await work();
  } finally {
    clearInterval(timer);
    link.now();
  }
}

// unanswered has the idempotency keys of the open forms' requests that the node may have carried out.
// Sent again with its key, such a request gets the first one's answer.
export const unanswered = new Map();

// A key needs the cluster's database. These calls must work without it, and do no harm twice.
const keyless = /^\/cluster\/(validate|init|join|token)$|\/(test|redirect)$|\/reboot\?force=true$|\/san\/rescan\b/;

async function postOnce(path, body) {
  const request = JSON.stringify([path, body]);
  const repeat = unanswered.has(request);
  const key = unanswered.get(request) ?? crypto.getRandomValues(new Uint32Array(4)).join('-');
  unanswered.set(request, key);
  try {
    const r = await ask('POST', '/api/v1' + path, body, { key });
    const settled = !repeat || r.ok || r.headers.has('Idempotent-Replayed');
    const result = await read(r).catch((e) => {
      if (settled && e instanceof Refusal) unanswered.delete(request);
      throw e;
    });
    unanswered.delete(request);
    return result;
  } catch (e) {
    if (e instanceof Lost) e.hint = 'the operation may have completed; submitting this form again does not repeat it';
    throw e;
  }
}

/**
 * change sends a request on the user's behalf. It may take long.
 * @type {(method: string, path: string, body?: unknown) => Promise<any>}
 */
export const change = (method, path, body) => attended(async () => (method === 'POST' && !keyless.test(path) && !body?.dryRun
  ? postOnce(path, body) : read(await ask(method, '/api/v1' + path, body))));

// changeInSteps is change for a call that answers with a line per step; the last has the result.
export const changeInSteps = (path, body, signal, step) => attended(async () => {
  const r = await ask('POST', '/api/v1' + path, body, { signal });
  if (!r.ok) return read(r);
  let last = {};
  await readLines(r, signal, (steps) => steps.forEach((s) => { last = s; step(s); }));
  if (last.error) throw new Refusal(last.error);
  if (!last.result) throw new Lost('the connection was closed before the result arrived; see the Events page');
  return last.result;
});

// upload sends body to the route of uploads. A browser does not read a refusal while it sends, so
// the node first sees head, which is its beginning.
export const upload = (url, head, body, signal, sent) => attended(async () => {
  await read(await put(`/api/v1${url}&dry-run`, head, signal, () => {}));
  return read(await put(`/api/v1${url}`, body, signal, sent));
});

// headersOf returns the headers of a call's answer.
export async function headersOf(path) {
  const r = await ask('GET', '/api/v1' + path);
  await read(r);
  return r.headers;
}

// put uses XMLHttpRequest, since fetch does not report how much was sent.
const put = (url, blob, signal, sent) => new Promise((resolve, reject) => {
  signal.throwIfAborted();
  const x = new XMLHttpRequest();
  x.open('PUT', url);
  x.setRequestHeader('Lunar-CSRF', session.csrf);
  x.upload.onprogress = (e) => sent(e.loaded);
  x.onload = () => resolve(new Response(x.responseText, { status: x.status }));
  x.onerror = () => reject(new Lost('the upload was interrupted: check the connection and the free space'));
  x.onabort = () => reject(signal.reason);
  signal.addEventListener('abort', () => x.abort());
  x.send(blob);
});

export function changePassword(current, password, code) {
  const changed = ask('PUT', '/session/password', { current, password, code }).then(read);
  if (session.totp) return endingSession(changed, 'Your password is changed. Sign in again.');
  const work = changed.then(() => signIn(session.user, password));
  renewal = work.catch(() => {}).then(() => { renewal = null; });
  return work;
}

/**
 * endingSession holds other calls during work whose success ends the session, and then asks for a sign-in.
 * @param {Promise<unknown>} work
 * @param {string} why
 */
export async function endingSession(work, why) {
  renewal = work.catch(() => {}).then(() => { renewal = null; });
  await work;
  forget();
  onSignedOut('', why);
}

/** @returns {Promise<{node: string, first: boolean}>} first: the node awaits its first administrator */
export const oneTimeState = async () => read(await ask('GET', '/session/one-time', undefined, { signal: AbortSignal.timeout(answerLimit) }));

/** @type {(oneTime: string, user: string, password: string) => Promise<void>} */
export const redeemOneTime = async (oneTime, user, password) => read(await ask('POST', '/session/one-time', { oneTime, user, password }));

export const totpCall = async (method, body) => read(await ask(method, '/session/totp', body));

export async function signIn(user, password, code = '') {
  Object.assign(session, await read(await ask('POST', '/session', { user, password, code: code || undefined })));
}

/** @type {(password: string, code: string) => Promise<void>} */
export const reauthenticate = async (password, code) => read(await ask('POST', '/session/reauthenticate', { password, code }));

/** @type {() => Promise<boolean>} */
export const isReauthenticated = async () => (await read(await ask('GET', '/session', undefined, { unattended: true }))).reauthenticated;

// signInOptions returns where a sign-in by OpenID Connect starts, and why the last one failed.
export const signInOptions = async () => read(await ask('GET', '/oidc'));

// Only the node can delete the session's cookie. So a sign-out is stored, by the session's CSRF token, until the node
// has confirmed it, and no tab sends anything else before: neither a reload nor a later visit resumes the session.
const signOutKey = 'sign-out';
const signOutLimit = 5000; // ms
let unstoredSignOut = null; // for a browser without storage
let signingOut = null;

function pendingSignOut() {
  try { return localStorage.getItem(signOutKey) ?? unstoredSignOut; } catch { return unstoredSignOut; }
}

function setPendingSignOut(csrf) {
  unstoredSignOut = null;
  try {
    if (csrf) localStorage.setItem(signOutKey, csrf);
    else localStorage.removeItem(signOutKey);
  } catch { unstoredSignOut = csrf; }
}

// endSession returns the node's answer. If another tab has signed in since, it ends that session instead.
async function endSession(csrf) {
  const signal = AbortSignal.timeout(signOutLimit);
  const r = await send('DELETE', '/session', undefined, { csrf, signal });
  if (r.status !== 403) return r;
  const current = await send('GET', '/session', undefined, { signal });
  return current.ok ? send('DELETE', '/session', undefined, { csrf: (await read(current)).csrf, signal }) : current;
}

// finishSignOut sends a pending sign-out. It throws until the node has answered it.
export async function finishSignOut() {
  const csrf = pendingSignOut();
  if (!csrf) return;
  signingOut ??= endSession(csrf).finally(() => { signingOut = null; });
  if (![204, 401, 403].includes((await signingOut).status)) throw new Lost('the node cannot be reached');
  setPendingSignOut(null);
}

export async function signOut() {
  setPendingSignOut(session.csrf);
  try { await finishSignOut(); } finally { forget(); }
}

// resume restores the session after a reload. It returns false if there is none.
export async function resume() {
  try {
    Object.assign(session, await read(await ask('GET', '/session')));
    return true;
  } catch (e) {
    if (e instanceof Refusal && e.status === 401) return false;
    throw e;
  }
}

// lines calls each with every JSON line of a stream, until it ends or signal aborts.
export async function lines(path, signal, opened, each) {
  const r = await ask('GET', '/api/v1' + path, undefined, { signal, unattended: true });
  if (!r.ok) return read(r);
  opened();
  return readLines(r, signal, each);
}

async function readLines(r, signal, each) {
  const reader = r.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  try {
    for (;;) {
      const { value, done } = await reader.read();
      if (done) return undefined;
      link.answered();
      const parts = (rest + value).split('\n');
      rest = parts.pop();
      const all = [];
      for (const p of parts) if (p) all.push(JSON.parse(p));
      each(all);
    }
  } catch (e) {
    if (signal.aborted) throw e;
    throw new Lost('the connection was closed');
  }
}

/**
 * @param {number} ms
 * @param {AbortSignal} [signal]
 */
export function sleep(ms, signal) {
  return new Promise((done) => {
    const end = () => {
      clearTimeout(timer);
      link.wake.removeEventListener('now', end);
      signal?.removeEventListener('abort', end);
      done();
    };
    const timer = setTimeout(end, ms);
    link.wake.addEventListener('now', end);
    signal?.addEventListener('abort', end);
  });
}

const visible = () => new Promise((done) => {
  if (!document.hidden) { done(); return; }
  document.addEventListener('visibilitychange', done, { once: true });
});

let pause = null;

// pausePolls holds all polls until signal aborts.
export function pausePolls(signal) {
  pause = new Promise((done) => signal.addEventListener('abort', done)).then(() => link.now());
}

/**
 * poll runs fn periodically while the page is visible, until signal aborts. fail gets each error,
 * and null after recovery.
 * @param {number} every
 * @param {AbortSignal} signal
 * @param {() => unknown} fn
 * @param {(e: Error | null) => void} [fail]
 */
export async function poll(every, signal, fn, fail = () => {}) {
  while (!signal.aborted) {
    await visible();
    await pause;
    if (signal.aborted) return;
    let wait = every;
    try {
      await fn();
      if (signal.aborted) return;
      fail(null);
    } catch (e) {
      if (signal.aborted) return;
      if (e instanceof Lost) wait = link.delay();
      else fail(e);
    }
    await sleep(wait, signal);
  }
}

// URL paths of objects, whose names may contain any character.
const seg = encodeURIComponent;
export const volumePath = (v) => `/volumes/${seg(v)}`;
export const imagePath = (name) => {
  const i = name.indexOf('/');
  return `/images/${seg(name.slice(0, i))}/${seg(name.slice(i + 1))}`;
};
export const snapshotPath = (v, s) => `/snapshots/${seg(v)}/${seg(s)}`;
export const targetPath = (t) => `/targets/${seg(t)}`;
export const nodePath = (n) => `/nodes/${seg(n)}`;
export const networkPath = (n) => `/networks/${seg(n)}`;
export { seg };
