// The calls of this node's control API, the session, and whether the node can be reached.

export const session = { user: '', role: '', csrf: '', node: '' };
export const admin = () => session.role === 'admin';

// Refusal is an error response of the node: message gives the cause, hint the remedy.
export class Refusal extends Error {
  constructor(e, status) {
    super(e.message || `the node answered ${status}`);
    this.hint = e.hint || '';
    this.code = e.code || '';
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

// onSignedOut is called when the session has ended on the node.
let onSignedOut = () => {};
export const whenSignedOut = (fn) => { onSignedOut = fn; };

// renewal resolves once the session is replaced after a password change. Calls wait for it.
let renewal = null;

async function ask(method, path, body, { signal, unattended } = {}) {
  if (!path.startsWith('/session')) await renewal;
  const headers = {};
  if (body !== undefined) headers['Content-Type'] = 'application/json';
  if (method !== 'GET' && session.csrf) headers['Lunar-CSRF'] = session.csrf;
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
      throw new Slow('the node did not answer in time');
    }
    link.lost();
    throw new Lost('the node cannot be reached');
  }
}

async function read(r) {
  const text = await r.text().catch((e) => { throw e instanceof TypeError ? new Lost('the connection ended') : e; });
  let out = null;
  try { out = text ? JSON.parse(text) : null; } catch { out = { message: `the answer is not the console's (HTTP ${r.status})`, hint: 'check the reverse proxy' }; }
  if (r.ok) return out;
  if (r.status === 401 && session.user && !renewal) {
    forget();
    onSignedOut();
  }
  throw new Refusal(out || {}, r.status);
}

function forget() {
  session.user = session.role = session.csrf = '';
}

// get fetches data for a page.
export async function get(path, { signal } = {}) {
  const limit = AbortSignal.timeout(answerLimit);
  return read(await ask('GET', '/api/v1' + path, undefined, { signal: signal ? AbortSignal.any([signal, limit]) : limit, unattended: true }));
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

// change sends a request on the user's behalf. It may take long.
export const change = (method, path, body) => attended(async () => read(await ask(method, '/api/v1' + path, body)));

// changeInSteps is change for a call that answers with a line per step; the last has the result.
export const changeInSteps = (path, body, signal, step) => attended(async () => {
  const r = await ask('POST', '/api/v1' + path, body, { signal });
  if (!r.ok) return read(r);
  let last = {};
  await readLines(r, signal, (steps) => steps.forEach((s) => { last = s; step(s); }));
  if (last.error) throw new Refusal(last.error);
  if (!last.result) throw new Lost('the connection ended before the result; the events have it');
  return last.result;
});

// upload makes an image of a file. A browser does not read a refusal while it sends, so the node
// sees the file's beginning first.
export const upload = (volume, path, file, signal, sent) => attended(async () => {
  const url = `/api/v1/uploads/${seg(volume)}/${seg(path)}?size=${file.size}&file=${seg(file.name)}`;
  await read(await put(`${url}&dry-run`, file.slice(0, 65536), signal, () => {}));
  return read(await put(url, file, signal, sent));
});

// put uses XMLHttpRequest, since fetch does not report how much was sent.
const put = (url, blob, signal, sent) => new Promise((resolve, reject) => {
  signal.throwIfAborted();
  const x = new XMLHttpRequest();
  x.open('PUT', url);
  x.setRequestHeader('Lunar-CSRF', session.csrf);
  x.upload.onprogress = (e) => sent(e.loaded);
  x.onload = () => resolve(new Response(x.responseText, { status: x.status }));
  x.onerror = () => reject(new Lost('the upload broke off: check the connection and the volume\'s free space'));
  x.onabort = () => reject(signal.reason);
  signal.addEventListener('abort', () => x.abort());
  x.send(blob);
});

export function changePassword(current, password) {
  const work = ask('PUT', '/session/password', { current, password }).then(read)
    .then(() => signIn(session.user, password));
  renewal = work.catch(() => {}).then(() => { renewal = null; });
  return work;
}

export async function signIn(user, password) {
  Object.assign(session, await read(await ask('POST', '/session', { user, password })));
}

// signInOptions returns where a sign-in by OpenID Connect starts, and why the last one failed.
export const signInOptions = async () => read(await ask('GET', '/oidc'));

export async function signOut() {
  try { await ask('DELETE', '/session'); } finally { forget(); }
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
    throw new Lost('the connection ended');
  }
}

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

// poll runs fn periodically while the page is visible, until signal aborts. fail gets each error,
// and null after recovery.
export async function poll(every, signal, fn, fail = () => {}) {
  while (!signal.aborted) {
    await visible();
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
