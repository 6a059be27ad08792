package web

import (
	"testing"

	"lunar/appliance/test/lab/labtest"
)

// mirrorNodeScript answers in the place of a cluster of n1 and n2, because DRBD needs a kernel for each node. The
// volume has the copies in window.copies, and window.sent has the changes that the console has requested.
const mirrorNodeScript = `((real) => {
	window.sent = [];
	window.copies = null;
	const disk = (node) => ({ path: '/dev/nvme1n1', size: 2 ** 40, wwid: node, state: 'Free' });
	const volume = () => ({ name: 'Volume1', state: 'Redirected', reason: 'Mirror', coordinator: 'n2', fileSystem: 'xfs',
		size: 2 ** 40, free: 2 ** 39, mirror: { copies: window.copies.map((c) => ({ device: '/dev/nvme1n1', ...c })) } });
	const reads = {
		'/nodes': () => ['n1', 'n2'].map((name) => ({ name, role: 'node', state: 'Up', present: true })),
		'/nodes/n1/san': () => ({}),
		'/nodes/n1/disks': () => [disk('n1')],
		'/nodes/n2/disks': () => [disk('n2')],
		'/volumes': () => (window.copies ? [volume()] : []),
	};
	window.fetch = async (url, options) => {
		const path = String(url).replace('/api/v1', '');
		if (options.method === 'GET') return reads[path] ? Response.json(reads[path]()) : real(url, options);
		window.sent.push([options.method, path, options.body].join(' ').trim());
		if (path.endsWith('/use') && !JSON.parse(options.body).acceptLoss) {
			const refusal = { code: 'refused', message: 'writes since noon may be lost', hint: 'use --accept-loss' };
			return Response.json(refusal, { status: 412 });
		}
		return Response.json({ name: 'Volume1' });
	};
})(window.fetch.bind(window))`

func (s *singleNode) setCopies(copies string) {
	s.t.Helper()
	labtest.Check(s.t, s.eval("void (window.copies = "+copies+")", nil))
}

// awaitRequest waits until the console has sent a request, and has closed its dialogs.
func (s *singleNode) awaitRequest(request string) {
	s.t.Helper()
	s.waitFor(request, "window.sent.includes('"+request+"') && !document.querySelector('dialog')")
}

// TestMirrorPages checks what the console shows of a mirror's copies, and which requests its dialogs send.
func TestMirrorPages(t *testing.T) {
	const mirror = " /volumes/Volume1/mirror/"
	s := newSingleNode(t)
	s.signIn("operator", password)
	s.awaitText("First steps")
	labtest.Check(t, s.eval(mirrorNodeScript, nil))

	s.navigate("setup?step=cluster")
	s.awaitText("Storage without a SAN")
	s.screenshotVariants("mirror-setup")
	s.clickButtons("New mirrored volume …")
	s.awaitText("Second disk")
	s.screenshotVariants("mirror-new")
	s.clickButtons("Create")
	s.awaitRequest(`POST /volumes {"name":"","format":"xfs","force":false,` +
		`"mirror":[{"node":"n1","device":"/dev/nvme1n1"},{"node":"n2","device":"/dev/nvme1n1"}]}`)

	s.setCopies(`[{ node: 'n1', state: 'resyncing', percent: 62, remaining: 1800, rate: 10 },
		{ node: 'n2', state: 'current' }]`)
	s.navigate("volumes")
	s.awaitText("62 %, 3 min left")
	s.waitFor("no warning for the secondary", "document.querySelector('.card header .pill.good')")
	s.screenshotVariants("mirror-resync")
	s.clickButtons("Resync limit …")
	s.typeInto("bandwidth", "100")
	s.clickButtons("Set")
	s.awaitRequest("PUT" + mirror + `limit {"bandwidth":104857600}`)
	s.clickButtons("Remove a copy …", "Remove")
	s.awaitRequest("DELETE" + mirror + "copies/n1")

	s.setCopies(`[{ node: 'n2', state: 'current' }]`)
	s.clickButtons("Add a copy …", "Add")
	s.awaitRequest("POST" + mirror + `copies {"node":"n1","device":"/dev/nvme1n1","force":false}`)

	s.setCopies(`[{ node: 'n1', state: 'current' }, { node: 'n2', state: 'current' }]`)
	s.clickButtons("Verify …", "Start")
	s.awaitRequest("POST" + mirror + "verify")

	s.setCopies(`[{ node: 'n1', state: 'stale', staleSince: '2026-01-02T12:00:00Z' }, { node: 'n2', state: 'offline' }]`)
	s.clickButtons("Use a copy …", "Continue")
	s.awaitText("since noon may be lost")
	s.screenshotVariants("mirror-use")
	s.typeInto("confirm", "Volume1")
	s.clickButtons("Accept the loss")
	s.awaitRequest("POST" + mirror + `use {"node":"n1","acceptLoss":true}`)
	s.checkNoErrors()
}
