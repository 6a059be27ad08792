package san

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
)

func TestMain(m *testing.M) { labtest.Main(m) }

// waitLimit bounds each wait in the emulated machine.
const waitLimit = 3 * time.Minute

// sanSite is a storage array and its nodes.
type sanSite struct {
	t       *testing.T
	ctx     context.Context //nolint:containedctx // of the test, whose helpers all need it
	lab     *lab.Lab
	network *lab.Network
	nodes   []*node
	writers []*recordWriter
}

type node struct {
	*lab.Lunard
	api  *api.Client
	name string
}

func newSite(t *testing.T) *sanSite {
	if os.Getenv(loopdev.OwnKernelEnv) == "" {
		t.Skip("make suite NAME=san runs it in a virtual machine")
	}
	ctx, l := labtest.Open(t, time.Hour)
	s := &sanSite{t: t, ctx: ctx, lab: l}
	s.sh(`[ -d ` + lioRoot + ` ] || { mkdir -p /etc/target/pr /var/target/pr &&
		modprobe -a sd_mod iscsi_tcp iscsi_target_mod target_core_file dm_multipath dm_round_robin xfs && mount -t configfs config /sys/kernel/config; }`)
	var err error
	s.network, err = l.Network(ctx)
	s.must(err)
	return s
}

func (s *sanSite) must(err error) {
	s.t.Helper()
	labtest.Check(s.t, err)
}

func (s *sanSite) sh(script string) string {
	s.t.Helper()
	out, err := lab.Run(s.ctx, "sh", "-c", script)
	s.must(err)
	return strings.TrimSpace(out)
}

func (s *sanSite) await(what string, is func() error) {
	s.t.Helper()
	for began := time.Now(); ; time.Sleep(time.Second) {
		err := is()
		if err == nil {
			return
		}
		if time.Since(began) > waitLimit {
			s.t.Fatalf("not within %v: %s: %v\n%s", waitLimit, what, err, s.sh("dmesg | tail -n 30"))
		}
	}
}

// step runs do and checks that the writers still make progress.
func (s *sanSite) step(what string, do func()) {
	s.t.Helper()
	began := time.Now()
	do()
	var slowest []time.Duration
	for _, w := range s.writers {
		w.awaitProgress()
		slowest = append(slowest, time.Duration(w.slowest.Swap(0)).Round(time.Millisecond))
	}
	s.t.Logf("%s: %v; each writer's slowest record: %v", what, time.Since(began).Round(time.Second), slowest)
}

const nodeConfig = `
[cluster]
address = %q
lease = "45s"
[storage]
devices = [%q]
[engine]
rings = 1
buffer_pool_mib = 32
[network]
period = "5s"
missed = 6
bpf = "off"
[trace]
bpf = "off"
`

// start starts a node that may use the devices of a pattern.
func (s *sanSite) start(devices string) *node {
	number := len(s.nodes) + 1
	n := &node{name: fmt.Sprint("n", number)}
	host, err := s.lab.Host(s.ctx, n.name)
	s.must(err)
	address, err := host.Join(s.ctx, s.network, byte(number))
	s.must(err)
	n.Lunard, err = s.lab.Lunard(s.ctx, lab.Config{Name: n.name, Host: host, Address: address.String(), Port: 3260,
		Extra: fmt.Sprintf(nodeConfig, address, devices)})
	s.must(err)
	n.api = api.NewClient(n.Socket)
	s.nodes = append(s.nodes, n)
	return n
}

// createCluster starts the first node of a cluster, which stays its only voter.
func (s *sanSite) createCluster(devices string) *node {
	n := s.start(devices)
	_, err := n.api.InitCluster(s.ctx)
	s.must(err)
	return n
}

// join starts the second node and joins it to the cluster.
func (s *sanSite) join(devices string) *node {
	first, n := s.nodes[0], s.start(devices)
	s.await("n2 joins", func() error {
		token, err := first.api.NewToken(s.ctx, api.NewToken{})
		if err == nil {
			_, err = n.api.JoinCluster(s.ctx, api.Join{Address: first.Address, Token: token.Token})
		}
		return err
	})
	s.awaitLUN(n, "one")
	return n
}

func targetOf(volume string) string { return "iqn.2026-01.test.lunar:" + volume }

// serve makes a volume of a device of the first node, with an image that a target exports.
func (s *sanSite) serve(volume, dev, format string) {
	c := s.nodes[0].api
	s.await("volume add", func() error { // the database of an emulated machine may answer late
		_, err := c.AddVolume(s.ctx, api.AddVolume{Device: dev, Name: volume, Format: format, Force: true})
		return err
	})
	s.t.Logf("%s on %s: %s", volume, dev, s.volume(s.nodes[0], volume).Fencing)
	_, err := c.CreateImage(s.ctx, api.CreateImage{Image: volume + "/disk.img", Size: 16 << 20})
	s.must(err)
	_, err = c.CreateTargetFor(s.ctx, targetOf(volume), api.AllInitiators)
	s.must(err)
	_, err = c.Map(s.ctx, targetOf(volume), api.Map{Image: volume + "/disk.img"})
	s.must(err)
}

func (s *sanSite) awaitLUN(n *node, volume string) {
	s.t.Helper()
	s.await(n.name+" exports "+volume, func() error {
		return (&lab.ClusterNode{API: n.api, Name: n.name}).AwaitLUN(s.ctx, targetOf(volume))
	})
}

// volume returns a volume from the node's local state.
func (s *sanSite) volume(n *node, name string) api.Volume {
	all, _ := n.api.Volumes(s.ctx)
	for i := range all {
		if all[i].Name == name {
			return all[i]
		}
	}
	return api.Volume{}
}

// awaitState waits for a state whose reason contains the given text. An empty state matches any.
func (s *sanSite) awaitState(n *node, volume string, state api.State, reason string) {
	s.t.Helper()
	s.await(fmt.Sprintf("%s has %s %s (%s)", n.name, volume, state, reason), func() error {
		if v := s.volume(n, volume); state != "" && v.State != state || !strings.Contains(v.Reason, reason) {
			return fmt.Errorf("%+v", v)
		}
		return nil
	})
}

func (s *sanSite) move(volume string, to *node) {
	s.t.Helper()
	s.await(to.name+" coordinates "+volume, func() error {
		if s.volume(to, volume).Coordinator == to.name {
			return nil
		}
		_, err := to.api.MoveVolume(s.ctx, volume, to.name)
		return err
	})
}

// withReservations calls do with the device's reservations and registered keys.
func (s *sanSite) withReservations(dev string, do func(*device.Reservations, []device.ReservationKey) error) error {
	r, err := device.OpenReservations(dev)
	if err != nil {
		return err
	}
	defer r.Close()
	keys, err := r.ReadKeys(s.ctx)
	if err != nil {
		return err
	}
	return do(r, keys.Keys)
}

// awaitKey waits until the LUN is reserved and each path has the given node's key. It tests a path
// by replacing the key with itself, which only a registered path can do.
func (s *sanSite) awaitKey(number uint16, paths ...string) {
	s.t.Helper()
	has := func(r *device.Reservations, keys []device.ReservationKey) error {
		held, _ := r.ReadReservation(s.ctx)
		for _, k := range keys {
			if k.Node() != number || !held.Held() {
				continue
			}
			if _, err := r.Register(s.ctx, k, k); err == nil {
				return nil
			}
		}
		return fmt.Errorf("keys %v, reservation %+v", keys, held)
	}
	for _, dev := range paths {
		s.await(fmt.Sprintf("%s has the key of node %d", dev, number), func() error { return s.withReservations(dev, has) })
	}
}

// eject stops the writers, ejects the volume and checks that an unregistered host can write to it.
func (s *sanSite) eject(volume, stranger string) {
	s.finish()
	c := s.nodes[0].api
	s.must(c.DeleteTarget(s.ctx, targetOf(volume), true))
	s.await("eject", func() error { return c.EjectVolume(s.ctx, volume) })
	s.must(s.withReservations(stranger, func(_ *device.Reservations, keys []device.ReservationKey) error {
		if len(keys) > 0 {
			return fmt.Errorf("keys after eject: %v", keys)
		}
		return nil
	}))
	s.sh("mount " + stranger + " /mnt && test -s /mnt/disk.img && touch /mnt/new && sync -f /mnt && umount /mnt")
	// The clean-up removes the disks, and a node without them waits to flush its images.
	for _, n := range slices.Backward(s.nodes) {
		s.must(n.Stop())
	}
}

// slots is the number of records per writer. It is small, so that a late write is noticed.
const slots = 4

// recordWriter writes numbered records through one node and verifies each before overwriting it.
type recordWriter struct {
	s                *sanSite
	disk             *load.Disk
	base             int64
	written, slowest atomic.Int64
	stop             func()
}

func (s *sanSite) disk(n *node, volume string) *load.Disk {
	d := load.NewDisk(load.NewLatencyLog(), targetOf(volume), "iqn.2026-01.test.lunar:host",
		load.Path{Name: n.name, Portal: n.Address + ":3260"})
	d.RetryPause = 2 * time.Second // as open-iscsi; logins without a pause starve the emulated nodes
	return d
}

func (s *sanSite) startWriter(n *node, volume string) *recordWriter {
	w := &recordWriter{s: s, disk: s.disk(n, volume), base: int64(len(s.writers)) << 20}
	var stopped atomic.Bool
	var running sync.WaitGroup
	running.Go(func() {
		for !stopped.Load() {
			if err := w.writeNext(); err != nil && s.ctx.Err() == nil {
				s.t.Errorf("%s through %s: %v", volume, n.name, err)
				return
			}
			time.Sleep(500 * time.Millisecond)
		}
	})
	w.stop = func() { stopped.Store(true); running.Wait(); w.disk.Close() }
	s.t.Cleanup(w.stop)
	s.writers = append(s.writers, w)
	w.awaitProgress()
	return w
}

func (w *recordWriter) record(n int64) (offset int64, data []byte) {
	return w.base + n%slots*load.Block, bytes.Repeat(fmt.Appendf(nil, "%16d", w.base+n), load.Block/16)
}

func (w *recordWriter) check(n int64) error {
	if n < 0 {
		return nil
	}
	offset, want := w.record(n)
	got, err := w.disk.Do(w.s.ctx, load.Direct, load.Read(offset, load.Block), nil, load.Block)
	if err == nil && !bytes.Equal(got, want) {
		return fmt.Errorf("record %.16q is lost: there is %.16q", want, got)
	}
	return err
}

func (w *recordWriter) writeNext() error {
	n, began := w.written.Load(), time.Now()
	if err := w.check(n - slots); err != nil {
		return err
	}
	offset, data := w.record(n)
	if _, err := w.disk.Do(w.s.ctx, load.Direct, load.Write(offset, load.Block, true), data, 0); err != nil {
		return err
	}
	w.slowest.Store(max(w.slowest.Load(), int64(time.Since(began))))
	w.written.Add(1)
	return nil
}

func (w *recordWriter) awaitProgress() {
	w.s.t.Helper()
	want := w.written.Load() + slots
	w.s.await("records are written", func() error {
		if w.s.t.Failed() {
			w.s.t.FailNow()
		}
		if n := w.written.Load(); n < want {
			return fmt.Errorf("%d of %d", n, want)
		}
		return nil
	})
}

// verify reads the last records of a writer that has stopped.
func (w *recordWriter) verify() {
	defer w.disk.Close()
	for i := range int64(slots) {
		w.s.must(w.check(w.written.Load() - 1 - i))
	}
	w.s.t.Logf("%d records through %s, each read back", w.written.Load(), w.disk.CurrentNode())
}

func (s *sanSite) finish() {
	for _, w := range s.writers {
		w.stop()
		w.verify()
	}
	s.writers = nil
}
