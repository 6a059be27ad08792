package outages

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/config"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
	"lunar/internal/bars"
	"lunar/internal/clock"
)

const (
	roomVolumes     = 6
	roomImageSize   = 200 << 20
	roomBlocks      = 512         // of each writer, at the start of its image
	roomProbeStep   = 1 << 20     // between two probes, so that each is a first write
	roomRestartWait = time.Second // RestartSec of lunard.service
)

// room is three nodes with six volumes, an iSCSI array with two paths, and verifying writers on each volume.
type room struct {
	*lab.Cluster
	t      *testing.T
	ctx    context.Context //nolint:containedctx // of the test, whose helpers all need it
	lab    *lab.Lab
	random *rand.Rand
	array  *roomArray

	services map[*lab.ClusterNode]func() // ends the service manager of a node
	record   *load.LatencyLog
	writers  []*load.BlockWriter
	stopLoad func()
	probes   int64

	hosts       *hosts
	nodesFail   atomic.Bool // the present fault may take a guest's only node away
	guestErrors atomic.Int64
	guestPower  atomic.Pointer[context.Context] // QEMU processes end with it
	stopGuests  func()
}

func roomVolume(i int) string { return fmt.Sprintf("Volume%d", i+1) }

func roomTarget(i int) string { return fmt.Sprintf("%s%d", lab.ClusterTarget, i+1) }

// newRoom starts a room whose volumes have the given fencing method.
func newRoom(t *testing.T, method string) *room {
	t.Helper()
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("make suite NAME=outages runs it")
	}
	ctx, l := labtest.Open(t, 40*time.Minute, "mkfs.xfs", "ip", "qemu-io")
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv("LUNAR_SEED"), "1"), 10, 64)
	labtest.Check(t, err)
	r := &room{t: t, ctx: ctx, lab: l, random: rand.New(rand.NewPCG(seed, 47)), services: map[*lab.ClusterNode]func(){}}
	c := lab.ClusterConfig{OwnKernels: true, Second: true, Front: true, Size: 320 << 20, StateSize: 512 << 20}
	product := config.Default()
	labtest.Timings{Lease: time.Duration(product.Cluster.Lease), InFlight: time.Duration(product.Fence.InFlight)}.Apply(&c)
	c.Lease, c.Devices = cmp.Or(os.Getenv("LUNAR_LEASE"), c.Lease), "/dev/dm-*"
	if method == "agent" {
		c.Agent = lab.PowerSwitch
	}
	r.Cluster, err = l.Cluster(ctx, c)
	labtest.Check(t, err)
	t.Cleanup(r.stopServices)
	labtest.Check(t, r.Stop()) // udev is slow in these kernels, and needs the processors
	r.startArray(method == "reservations")
	r.onAll(func(n *lab.ClusterNode) error { return n.Start(ctx) })
	for _, n := range r.Nodes {
		r.startService(n)
	}
	for i := range roomVolumes {
		r.addVolume(i, method)
	}
	r.startLoad()
	r.startHosts()
	r.expectService(time.Now())
	return r
}

func (r *room) addVolume(i int, method string) {
	n := r.Nodes[i%len(r.Nodes)]
	disk := r.arrayDisk(n, i)
	_, err := n.API.AddVolume(r.ctx,
		api.AddVolume{Device: disk, Name: roomVolume(i), Format: "xfs", AllowUnfenced: method == "lease"})
	labtest.Check(r.t, err)
	labtest.Check(r.t, lab.Poll(time.Minute, func() error {
		_, _, err := r.Nodes[0].StateOf(r.ctx, roomVolume(i))
		return err
	}))
	labtest.Check(r.t, r.Export(r.ctx, roomVolume(i)+"/disk.img", roomTarget(i), roomImageSize))
	v, err := n.API.Volume(r.ctx, roomVolume(i))
	labtest.Check(r.t, err)
	if v.Nodes[0].FencingMethod != method {
		r.t.Fatalf("%s is fenced by %s", v.Name, v.Fencing)
	}
}

// startService does what systemd does for lunard.service: it starts a daemon that has ended. It boots no machine.
func (r *room) startService(n *lab.ClusterNode) {
	ctx, cancel := context.WithCancel(r.ctx)
	var running sync.WaitGroup
	r.services[n] = func() { cancel(); running.Wait() }
	running.Go(func() {
		for pause := time.Duration(0); ; pause = roomRestartWait {
			select {
			case <-n.Exited():
			case <-ctx.Done():
				return
			}
			if clock.Sleep(ctx, pause) != nil || n.Host.Kernel().Off() {
				return
			}
			_ = n.Start(ctx) // a daemon without quorum exits, and is started again
		}
	})
}

func (r *room) stopServices() {
	for _, stop := range r.services {
		stop()
	}
}

func (r *room) disk(volume, first int) *load.Disk {
	var paths []load.Path
	for k := range r.Nodes {
		n := r.Nodes[(first+k)%len(r.Nodes)]
		paths = append(paths, load.Path{Name: n.Name, Portal: n.Portal()})
	}
	d := load.NewDisk(r.record, roomTarget(volume), lab.InitiatorPrefix+"writer", paths...)
	d.RetryPause = 200 * time.Millisecond
	return d
}

func (r *room) startLoad() {
	r.record = load.NewLatencyLog()
	ctx, cancel := context.WithCancel(r.ctx)
	stop := make(chan struct{})
	var running sync.WaitGroup
	for i := range roomVolumes {
		home, other := r.disk(i, i+1), r.disk(i, i+2)
		home.Outlast(10*time.Minute, 200*time.Millisecond)
		other.Outlast(10*time.Minute, 200*time.Millisecond)
		w := load.NewBlockWriter(r.record, uint32(i+1), load.Direct, home, other, 0, roomBlocks)
		r.writers = append(r.writers, w)
		running.Go(func() {
			defer home.Close()
			defer other.Close()
			w.Run(ctx, stop)
		})
	}
	r.stopLoad = sync.OnceFunc(func() { close(stop); running.Wait() })
	r.t.Cleanup(func() { cancel(); r.stopLoad() })
}

// expectService checks that each node takes a first write to each volume soon after back, that the writers go on, and
// that the fence agent has spared every node. The absent nodes are left out.
func (r *room) expectService(back time.Time, absent ...*lab.ClusterNode) {
	r.t.Helper()
	errs := make([]error, len(r.Nodes)*roomVolumes)
	var probing sync.WaitGroup
	for i, n := range r.Nodes {
		r.probes++
		at := roomBlocks*load.Block + r.probes*roomProbeStep
		for volume := range roomVolumes {
			if len(absent) == 0 || absent[0] != n {
				probing.Go(func() { errs[i*roomVolumes+volume] = r.awaitFirstWrite(n, volume, at) })
			}
		}
	}
	probing.Wait()
	took := time.Since(back)
	if off := r.PowerOffs(); len(off) > 0 {
		r.t.Errorf("the fence agent has powered off %v", off)
	}
	labtest.Check(r.t, errors.Join(errs...))
	r.t.Logf("all volumes take first writes through all nodes after %v", took.Round(100*time.Millisecond))
	bars.Promise(r.t, "I/O resumes", took, resumeLimit)
	r.expectHostsContinue(back, absent)
	for _, w := range r.writers {
		before := w.Acknowledged.Load()
		labtest.Check(r.t, lab.Poll(time.Minute, func() error {
			labtest.Check(r.t, errors.Join(r.record.Errors()...))
			if w.Acknowledged.Load() == before {
				return fmt.Errorf("writer %d stands still", w.ID)
			}
			return nil
		}))
	}
}

func (r *room) awaitFirstWrite(n *lab.ClusterNode, volume int, at int64) error {
	return lab.Poll(time.Minute, func() error {
		err := r.write(n, volume, at)
		if err != nil {
			time.Sleep(500 * time.Millisecond)
			return fmt.Errorf("%s through %s: %w", roomVolume(volume), n.Name, err)
		}
		return nil
	})
}

func (r *room) write(n *lab.ClusterNode, volume int, at int64) error {
	const unitAttention = 6
	s, err := load.TryLogin(r.ctx, n.Portal(), roomTarget(volume), lab.InitiatorPrefix+"probe", 1, 5*time.Second)
	if err != nil {
		return err
	}
	defer s.Close()
	a := load.CommandResult{Sense: unitAttention << 16}
	for err == nil && a.Key() == unitAttention {
		a, err = s.Do(load.Write(at, load.Block, true), labtest.RandomBytes(load.Block), 0)
	}
	return errors.Join(err, a.Err())
}

// finish verifies every acknowledged write through every node.
func (r *room) finish() {
	r.verifyHosts()
	r.stopLoad()
	labtest.Check(r.t, errors.Join(r.record.Errors()...))
	for i := range r.Nodes {
		for volume, w := range r.writers {
			d := r.disk(volume, i)
			labtest.Check(r.t, w.Verify(r.ctx, d))
			d.Close()
		}
	}
	logs, _ := filepath.Glob(r.lab.Path("*.log"))
	for _, path := range logs {
		text, err := os.ReadFile(path)
		labtest.Check(r.t, err)
		if log := string(text); strings.Contains(log, "\npanic: ") || strings.Contains(log, "\nfatal error: ") {
			r.t.Errorf("a daemon has crashed: see %s", filepath.Base(path))
		}
	}
	r.stopServices()
	labtest.Check(r.t, r.Stop())
}

// onAll does something to all nodes at the same time.
func (r *room) onAll(do func(*lab.ClusterNode) error) {
	r.t.Helper()
	onNodes(r.t, r.Nodes, do)
}

// onNodes calls do for the nodes in parallel, and fails the test if a call fails.
func onNodes(t *testing.T, nodes []*lab.ClusterNode, do func(*lab.ClusterNode) error) {
	t.Helper()
	errs := make([]error, len(nodes))
	var all sync.WaitGroup
	for i, n := range nodes {
		all.Go(func() { errs[i] = do(n) })
	}
	all.Wait()
	labtest.Check(t, errors.Join(errs...))
}
