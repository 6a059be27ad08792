package clusterfs

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// changeLimit bounds the wait for a layout change to take effect.
const changeLimit = 20 * time.Second

// TestUnderChange writes and verifies on one node at depth 32 through every kind of layout change:
// redirect on and off, a cut path, a new coordinator, and a snapshot of each
// format. No I/O may fail, and all nodes must read the same bytes.
func TestUnderChange(t *testing.T) {
	b := newTestCluster(t)
	user, others := b.roles()
	w := b.startLoad(user, "disk.img")
	b.awaitMoreIO(user, directWrites)
	labtest.Check(t, user.API.RedirectVolume(b.ctx, lab.ClusterVolume, true))
	b.awaitMoreIO(user, redirectedWrites)
	labtest.Check(t, user.API.RedirectVolume(b.ctx, lab.ClusterVolume, false))
	b.awaitMoreIO(user, directWrites)
	labtest.Check(t, user.Path.Limit(uint64(mib)))
	b.awaitMoreIO(user, redirectedWrites)
	labtest.Check(t, user.Path.Limit(0))
	labtest.Check(t, user.AwaitState(b.ctx, api.Direct, changeLimit))
	labtest.Check(t, lab.Poll(changeLimit, func() error { return b.Move(b.ctx, user) }))
	b.awaitMoreIO(user, directWrites)
	snapshot := func(name string) {
		_, err := others[0].API.CreateSnapshot(b.ctx, api.CreateSnapshot{Images: []string{lab.ClusterImage}, Name: name})
		labtest.Check(t, err)
	}
	snapshot("saving")
	b.awaitMoreIO(user, directWrites) // a unit that is saved is overwritten in place
	labtest.Check(t, user.UseReflinks(b.ctx, lab.ClusterVolume))
	snapshot("sharing")
	b.awaitMoreIO(user, redirectedWrites) // partial blocks now go through the coordinator
	want := w.stop()
	for _, n := range b.Nodes {
		got := make([]byte, len(want))
		fd, err := unix.Open(b.pathOn(n, "disk.img"), unix.O_RDONLY|unix.O_DIRECT|unix.O_CLOEXEC, 0)
		labtest.Check(t, err)
		read, err := unix.Pread(fd, got, 0)
		labtest.Check(t, err)
		labtest.Check(t, unix.Close(fd))
		if !bytes.Equal(got[:read], want) {
			t.Errorf("node %s has other bytes", n.Name)
		}
	}
	b.ejectAndCheck()
}

func directWrites(c *api.Counters) uint64     { return c.DirectWrite.IOs }
func redirectedWrites(c *api.Counters) uint64 { return c.RedirectedWrite.IOs }

// counter returns one of a node's counters for the volume.
func (b *testCluster) counter(n *lab.ClusterNode, of func(*api.Counters) uint64) (uint64, error) {
	v, err := n.API.Volume(b.ctx, lab.ClusterVolume)
	for i := range v.Nodes {
		if v.Nodes[i].Node == n.Name {
			return of(&v.Nodes[i].Counters), err
		}
	}
	return 0, fmt.Errorf("node %s is not listed: %w", n.Name, err)
}

// awaitMoreIO waits until a node has done more I/O of a kind than when it was called.
func (b *testCluster) awaitMoreIO(n *lab.ClusterNode, of func(*api.Counters) uint64) {
	b.t.Helper()
	const more = 200
	count := func() (uint64, error) { return b.counter(n, of) }
	first, err := count()
	labtest.Check(b.t, err)
	labtest.Check(b.t, lab.Poll(changeLimit, func() error {
		now, err := count()
		if err == nil && now < first+more {
			err = fmt.Errorf("%d writes, %d before", now, first)
		}
		return err
	}))
}

// fileLoad is a set of jobs, each of which writes and verifies its own part of an image.
type fileLoad struct {
	t     *testing.T
	fd    int
	bytes []byte // the expected content
	ended atomic.Bool
	all   sync.WaitGroup
}

const (
	loadJobs = 32
	loadPart = 16 << 10 // bytes of one job
	loadUnit = 512
)

func (b *testCluster) startLoad(n *lab.ClusterNode, path string) *fileLoad {
	b.t.Helper()
	fd, err := unix.Open(b.pathOn(n, path), unix.O_RDWR|unix.O_DIRECT|unix.O_CLOEXEC, 0)
	labtest.Check(b.t, err)
	w := &fileLoad{t: b.t, fd: fd, bytes: make([]byte, loadJobs*loadPart)}
	b.t.Cleanup(func() { w.ended.Store(true); w.all.Wait() })
	for i := range loadJobs {
		w.all.Go(func() { w.job(i) })
	}
	return w
}

// job writes some sectors, and reads its whole part.
func (w *fileLoad) job(i int) {
	random := rand.New(rand.NewPCG(uint64(i), 1))
	part, got := w.bytes[i*loadPart:][:loadPart], make([]byte, loadPart)
	for !w.ended.Load() {
		from := random.IntN(loadPart/loadUnit) * loadUnit
		data := part[from:][:loadUnit+random.IntN((loadPart-from)/loadUnit)*loadUnit]
		for j := range data {
			data[j] = byte(random.Uint32())
		}
		if n, err := unix.Pwrite(w.fd, data, int64(i*loadPart+from)); n != len(data) || err != nil {
			w.t.Errorf("job %d: wrote %d of %d bytes: %v", i, n, len(data), err)
			return
		}
		if n, err := unix.Pread(w.fd, got, int64(i*loadPart)); n != len(got) || err != nil {
			w.t.Errorf("job %d: read %d bytes: %v", i, n, err)
			return
		}
		if !bytes.Equal(got, part) {
			w.t.Errorf("job %d: read other bytes than it wrote", i)
			return
		}
	}
}

// stop ends the jobs and returns the expected content of the start of the image.
func (w *fileLoad) stop() []byte {
	w.ended.Store(true)
	w.all.Wait()
	labtest.Check(w.t, unix.Close(w.fd))
	return w.bytes
}
