package cluster

import (
	"bytes"
	"errors"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
)

// diskAt returns an initiator whose only path leads to n.
func (b *testCluster) diskAt(n *lab.ClusterNode, name string) *load.Disk {
	path := load.Path{Name: n.Name, Portal: n.Portal()}
	d := load.NewDisk(load.NewLatencyLog(), lab.ClusterTarget, "iqn.2026-01.lunar.test:"+name, path)
	d.RetryPause = overwritePace
	b.t.Cleanup(d.Close)
	return d
}

func (b *testCluster) mustDo(d *load.Disk, cdb, out []byte, want int) []byte {
	b.t.Helper()
	data, err := d.Do(b.ctx, load.Direct, cdb, out, want)
	labtest.Check(b.t, err)
	return data
}

// awaitGrant overwrites a block through a node until that happens on the disk's sectors.
func (b *testCluster) awaitGrant(n *lab.ClusterNode, d *load.Disk, offset int64, data []byte) {
	b.t.Helper()
	labtest.Check(b.t, lab.Poll(time.Minute, func() error {
		before := b.counters(n)
		b.mustDo(d, load.Write(offset, load.Block, false), data, 0)
		if b.counters(n).DirectWrites == before.DirectWrites {
			return errors.New("an overwrite through " + n.Name + " is not direct")
		}
		return nil
	}))
}

const (
	overwrittenBlocks = 16
	overwritePace     = 10 * time.Millisecond
)

// overwriter writes a few blocks in turn through one node, which is granted them.
type overwriter struct {
	disk    *load.Disk
	base    int64
	content []byte // as acknowledged
	done    []load.Operation
}

func (b *testCluster) newOverwriter(n *lab.ClusterNode, base int64) *overwriter {
	w := &overwriter{disk: b.diskAt(n, "overwriter"), base: base}
	w.content = labtest.RandomBytes(overwrittenBlocks * load.Block)
	for at := 0; at < len(w.content); at += load.Block {
		b.mustDo(w.disk, load.Write(base+int64(at), load.Block, false), w.content[at:at+load.Block], 0)
	}
	for _, at := range []int{0, len(w.content) - load.Block} {
		b.awaitGrant(n, w.disk, base+int64(at), w.content[at:at+load.Block])
	}
	return w
}

func (w *overwriter) run(b *testCluster, stop <-chan struct{}) {
	defer w.disk.Close()
	for at := 0; ; at = (at + load.Block) % len(w.content) {
		select {
		case <-stop:
			return
		case <-time.After(overwritePace):
		}
		cdb, data, began := load.Write(w.base+int64(at), load.Block, false), labtest.RandomBytes(load.Block), time.Now()
		if _, err := w.disk.Do(b.ctx, load.Direct, cdb, data, 0); err != nil {
			b.t.Errorf("an overwrite: %v", err)
			return
		}
		copy(w.content[at:], data)
		w.done = append(w.done, load.Operation{Start: began, Took: time.Since(began)})
	}
}

func (w *overwriter) longest() (took time.Duration) {
	for _, o := range w.done {
		took = max(took, o.Took)
	}
	return took.Round(time.Millisecond)
}

// between counts the overwrites that lie wholly between two times.
func (w *overwriter) between(from, to time.Time) (n int) {
	for _, o := range w.done {
		if o.Start.After(from) && o.Ended().Before(to) {
			n++
		}
	}
	return n
}

func (w *overwriter) verify(b *testCluster) { b.expectEverywhere("an overwrite", w.base, w.content) }

// expectEverywhere reads a range through each node.
func (b *testCluster) expectEverywhere(what string, offset int64, want []byte) {
	b.t.Helper()
	for _, n := range b.Nodes {
		d := b.diskAt(n, "reader")
		if got := b.mustDo(d, load.Read(offset, int64(len(want))), nil, len(want)); !bytes.Equal(got, want) {
			b.t.Errorf("WRONG DATA after %s, at %d through %s: %.8x…, not %.8x…", what, offset, n.Name, got, want)
		}
		d.Close()
	}
}
