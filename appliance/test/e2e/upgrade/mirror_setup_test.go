package upgrade

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
)

const (
	mirrorSize = 384 * mib
	mirrorWait = 2 * time.Minute
	hostName   = "iqn.2026-01.lunar.test:host"
)

// oldMirror is a mirror that the previous release has made on nodes a and b. A host writes to it through any node.
type oldMirror struct {
	*mixedCluster
	a, b *lab.ClusterNode

	oldBin      string
	written     atomic.Int64 // the blocks that were acknowledged; each is written once
	stopWriting func()
}

// newOldMirror starts two servers and a witness, or three servers. Node a coordinates. prepare, if not nil, runs for
// each server before the cluster is formed.
func newOldMirror(t *testing.T, servers int, prepare func(*oldMirror, *lab.ClusterNode) error) *oldMirror {
	t.Helper()
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("`make suite NAME=mirror` runs it")
	}
	m := &oldMirror{mixedCluster: openLabFor(t, 2*testLimit, "drbdsetup")}
	m.oldBin = m.releaseDir(Previous().Commit)
	m.serve(lab.ClusterConfig{
		Mirror: true, DRBD: true, Nodes: servers, Witness: servers == 2, Size: mirrorSize, Bin: m.oldBin,
		BeforeInit: func(_ context.Context, c *lab.Cluster) (err error) {
			for i := 0; i < servers && prepare != nil && err == nil; i++ {
				err = prepare(m, c.Nodes[i])
			}
			return err
		},
	})
	m.a, m.b = m.Nodes[0], m.Nodes[1]
	m.check(m.AwaitCurrent(m.ctx, mirrorWait))
	m.move(m.a)
	m.pattern("write", m.a)
	m.startWriting()
	m.awaitWrites()
	return m
}

func (m *oldMirror) check(err error) {
	m.t.Helper()
	labtest.Check(m.t, err)
}

func (m *oldMirror) await(ready func() error) {
	m.t.Helper()
	m.check(lab.Poll(mirrorWait, func() error {
		time.Sleep(200 * time.Millisecond) // a query takes the nodes' processor time
		return ready()
	}))
}

func (m *oldMirror) newDisk(nodes ...*lab.ClusterNode) *load.Disk {
	var paths []load.Path
	for _, n := range nodes {
		paths = append(paths, load.Path{Name: n.Name, Portal: n.Portal()})
	}
	return load.NewDisk(load.NewLatencyLog(), lab.ClusterTarget, hostName, paths...)
}

func numberedBlock(i int64) []byte {
	return bytes.Repeat(binary.BigEndian.AppendUint64(nil, uint64(i+1)), load.Block/8)
}

func (m *oldMirror) startWriting() {
	ctx, cancel := context.WithCancel(m.ctx)
	var writing sync.WaitGroup
	m.stopWriting = func() { cancel(); writing.Wait() }
	m.t.Cleanup(m.stopWriting)
	d := m.newDisk(m.Nodes...)
	d.Outlast(testLimit, 50*time.Millisecond)
	writing.Go(func() {
		defer d.Close()
		for i := m.written.Load(); ctx.Err() == nil; i = m.written.Add(1) {
			_, err := d.Do(ctx, load.Direct, load.Write(i*load.Block, load.Block, false), numberedBlock(i), 0)
			if err != nil {
				if ctx.Err() == nil {
					m.t.Errorf("block %d: %v", i, err)
				}
				return
			}
		}
	})
}

func (m *oldMirror) awaitWrites() {
	m.t.Helper()
	goal := m.written.Load() + 10
	m.await(func() error {
		if m.written.Load() < goal {
			return fmt.Errorf("the host waits for block %d", m.written.Load())
		}
		return nil
	})
}

// expectWrites reads the first blocks through a node.
func (m *oldMirror) expectWrites(n *lab.ClusterNode, blocks int64) {
	m.t.Helper()
	m.awaitLUN(n)
	m.pattern("read", n)
	d := m.newDisk(n)
	defer d.Close()
	const step = 64
	for at := int64(0); at < blocks; at += step {
		got, err := d.Do(m.ctx, load.Direct, load.ReadFUA(at*load.Block, step*load.Block), nil, step*load.Block)
		m.check(err)
		for i := at; i < min(at+step, blocks); i++ {
			if !bytes.Equal(got[(i-at)*load.Block:][:load.Block], numberedBlock(i)) {
				m.t.Fatalf("node %s has lost block %d of %d", n.Name, i, blocks)
			}
		}
	}
}

// restartAs restarts lunard, as the installation of a package does.
func (m *oldMirror) restartAs(bin string, n *lab.ClusterNode) {
	m.t.Helper()
	m.t.Logf("%s: %s restarts, after %d writes", time.Now().Format(time.TimeOnly), n.Name, m.written.Load())
	m.stop(n)
	m.startAs(bin, n)
}

// awaitCopy waits until the node asked describes a copy with the given text.
func (m *oldMirror) awaitCopy(asked, of *lab.ClusterNode, text string) {
	m.t.Helper()
	m.await(func() error {
		c, err := asked.Copy(m.ctx, of)
		if err == nil && !strings.Contains(c.StateText(), text) {
			return fmt.Errorf("node %s says of the copy on %s: %s", asked.Name, of.Name, c.StateText())
		}
		return err
	})
}

// awaitWaiting waits until a node says that the conversion waits, with the given text.
func (m *oldMirror) awaitWaiting(n *lab.ClusterNode, text string) {
	m.t.Helper()
	m.await(func() error {
		v, err := n.API.Volume(m.ctx, lab.ClusterVolume)
		if err == nil && (v.Mirror == nil || !strings.Contains(v.Mirror.Waiting, text)) {
			return fmt.Errorf("node %s describes the mirror as %+v", n.Name, v.Mirror)
		}
		return err
	})
}

func (m *oldMirror) mirrorOn(n *lab.ClusterNode) api.Mirror {
	m.t.Helper()
	v, err := n.API.Volume(m.ctx, lab.ClusterVolume)
	m.check(err)
	return *v.Mirror
}

// awaitShortResync waits for two current copies, and fails if n has received much of the volume since before.
func (m *oldMirror) awaitShortResync(n *lab.ClusterNode, before int64) {
	m.t.Helper()
	m.check(m.AwaitCurrent(m.ctx, mirrorWait))
	received := n.Disks[0].Written() - before
	m.t.Logf("%s has received %d MiB", n.Name, received/mib)
	if received > mirrorSize/4 {
		m.t.Errorf("that is most of the volume's %d MiB", mirrorSize/mib)
	}
}

// verifyBothCopies reads every acknowledged write from each copy, and compares and checks the disks.
func (m *oldMirror) verifyBothCopies() {
	m.t.Helper()
	m.check(m.AwaitCurrent(m.ctx, mirrorWait))
	if m.mirrorOn(m.a).Unconverted {
		m.t.Fatal("the mirror has not been converted")
	}
	m.awaitWrites()
	m.stopWriting()
	for _, n := range []*lab.ClusterNode{m.a, m.b} {
		m.move(n)
		m.expectWrites(n, m.written.Load())
	}
	m.check(m.Eject(m.ctx))
	m.check(m.Stop())
	m.check(m.CheckFileSystem(m.ctx))
}
