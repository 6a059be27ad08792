package datapath

import (
	"context"
	"os/exec"
	"testing"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
	"lunar/internal/eventually"
)

// overTheWire makes a node remote. Without a kernel of its own it may only read from the device.
func overTheWire(n *node) { n.remote = true }

// neighbour is a further node that has an image open and redirects all its I/O.
type neighbour struct {
	n      *node
	call   protocol.Call
	holder protocol.HolderID
}

// openAsNeighbour opens an image on a neighbour, until close or the test's end.
func (n *node) openAsNeighbour(path string) *neighbour {
	n.t.Helper()
	b := &neighbour{n: n}
	g, holder, err := n.coord.Attach(ctx, "n3", path, b)
	if err != nil {
		n.t.Fatal(err)
	}
	b.call, b.holder = g.Call, holder
	n.t.Cleanup(b.close)
	return b
}

func (*neighbour) Recall(context.Context, protocol.Recall) error { return nil }
func (*neighbour) Publish(protocol.Grant)                        {}

func (b *neighbour) close() {
	if b.holder != 0 {
		_ = b.n.coord.Detach(ctx, b.call, b.holder)
	}
	b.holder = 0
}

// write writes with FUA.
func (b *neighbour) write(p []byte, off int64) {
	b.n.t.Helper()
	if err := b.n.coord.Write(ctx, b.call, p, off, true); err != nil {
		b.n.t.Fatal(err)
	}
}

// awaitGrant reads at off until the node is granted it, and returns what it is granted.
func (n *node) awaitGrant(im *volume.Image, off int64) (e layout.Extent) {
	n.t.Helper()
	eventually.True(n.t, "a grant", func() bool {
		other := inBackground(func() error { _, err := im.ReadAt(make([]byte, 512), off); return err })
		read(n.t, im, off, 512)
		if err := <-other; err != nil {
			n.t.Fatal(err)
		}
		e, _ = im.Layout().At(off)
		return e.State != layout.Withheld
	})
	return e
}

// prepareFiles runs a shell script in the root of a volume that no node has mounted.
func prepareFiles(t *testing.T, device, script string) {
	t.Helper()
	script = `mount "$0" "$1"; (cd "$1"; ` + script + `); umount "$1"`
	out, err := exec.Command("unshare", "-m", "sh", "-ec", script, device, t.TempDir()).CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	waitUnused(t, device)
}
