package move

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
	"lunar/internal/eventually"
	"lunar/internal/seeds"
	"lunar/iscsi/scsi"
)

// disk is an image that is LUN 0 of a target of its own.
type disk struct {
	image  string // VOLUME/PATH, now
	target string
	twin   lab.TwinFile
}

// createDisk makes an image, with further flags of lunarctl, whose first bytes are random.
func (c *twoVolumes) createDisk(image string, size, written int64, flags string) *disk {
	c.T.Helper()
	twin, err := c.Lab.NewTwin(path.Base(image), size)
	c.Check(err)
	d := &disk{image: image, target: lab.InitiatorPrefix + path.Base(image), twin: twin}
	c.Ctl("image create %s --size %d %s", image, size, flags)
	c.Ctl("target create --allow all %s", d.target)
	c.export(d)
	if written > 0 {
		c.write(d, 0, written)
	}
	return d
}

func (c *twoVolumes) export(d *disk) {
	c.T.Helper()
	c.Ctl("target map %s %s --lun 0", d.target, d.image)
	for _, n := range c.Nodes {
		c.Check(n.AwaitLUN(c.Ctx, d.target))
	}
}

// write puts new random data there.
func (c *twoVolumes) write(d *disk, offset, length int64) {
	c.T.Helper()
	data := c.Lab.Path("data")
	c.Check(os.WriteFile(data, labtest.RandomBytes(int(length)), 0o600))
	c.Check(d.twin.Do(c.Ctx, c.Nodes[0].URL(d.target), fmt.Sprintf("write -s %s %d %d", data, offset, length)))
}

// serves fails unless each node's LUN equals the twin.
func (c *twoVolumes) serves(d *disk) {
	c.T.Helper()
	for _, n := range c.Nodes {
		if err := lab.Equal(c.Ctx, string(d.twin), n.URL(d.target)); err != nil {
			c.T.Fatalf("%s differs through %s: %v", d.image, n.Name, err)
		}
	}
}

// snapshot takes one, and returns its twin.
func (c *twoVolumes) snapshot(d *disk, name string) lab.TwinFile {
	c.T.Helper()
	c.Ctl("snapshot create %s --name %s --wait", d.image, name)
	twin, err := d.twin.Copy(c.Ctx, path.Base(d.image)+"@"+name)
	c.Check(err)
	return twin
}

// host is an initiator that takes every answer but GOOD for a failure, also a lost session or a unit attention that
// is not expected.
type host struct {
	*load.Session
	node     string
	expected []string // sense key, code and qualifier, in hex
}

// Unit attentions that a test may expect.
const (
	// On a shared kernel only a volume's coordinator has the direct path, so the best path changes with the volume.
	pathsChanged = "062a06"
	spaceIsLow   = "063807"
)

var hostCount atomic.Uint32

func (c *twoVolumes) logIn(d *disk, n *lab.ClusterNode) *host {
	c.T.Helper()
	id := hostCount.Add(1)
	s, err := load.Login(c.Ctx, n.Portal(), d.target, fmt.Sprint(lab.InitiatorPrefix, "host-", id), id, eventually.Limit)
	c.Check(err)
	c.T.Cleanup(s.Close)
	h := &host{s, n.Name, c.attentions}
	c.Await("the unit attentions of a new session", func() error { _, err := h.do(load.Capacity(), nil, 32); return err })
	return h
}

func (h *host) do(cdb, out []byte, want int) ([]byte, error) {
	a, err := h.Do(cdb, out, want)
	isExpected := func(sense string) bool { return strings.HasSuffix(fmt.Sprint(a.Err()), sense) }
	for tries := 0; err == nil && tries < 4 && slices.ContainsFunc(h.expected, isExpected); tries++ {
		a, err = h.Do(cdb, out, want)
	}
	if err == nil {
		err = a.Err()
	}
	if err != nil {
		return nil, fmt.Errorf("command %#02x through %s: %w", cdb[0], h.node, err)
	}
	return a.Data, nil
}

// view returns what a host knows its disk by, and the state that hosts have given it.
func (h *host) view() (view string, err error) {
	cachingPage := []byte{0x1A, 0x08, 0x08, 0, 255, 0}
	for _, cdb := range [][]byte{
		load.Inquiry(0x80), load.Inquiry(0x83), load.Capacity(), load.ReserveIn(0), load.ReserveIn(1), cachingPage,
	} {
		data, doErr := h.do(cdb, nil, 256)
		view, err = fmt.Sprintf("%s%x: %x\n", view, cdb, data), errors.Join(err, doErr)
	}
	return view, err
}

// isKeptOut fails unless a reservation refuses the host's write.
func (h *host) isKeptOut() error {
	a, err := h.Do(load.Write(0, load.Block, false), labtest.RandomBytes(load.Block), 0)
	if err == nil && a.Status != scsi.ReservationConflict {
		err = fmt.Errorf("a write through %s has the status %#02x", h.node, uint8(a.Status))
	}
	return err
}

// workload says what the hosts of a disk do.
type workload struct {
	span   int64 // they share so many bytes from the start
	pause  time.Duration
	unmaps bool
}

// writers are hosts that write, and read back, until they are stopped.
type writers struct {
	c        *twoVolumes
	stopping atomic.Bool
	running  sync.WaitGroup
	written  []atomic.Int64 // bytes, by each
	commands *load.LatencyLog
	began    time.Time
}

// startWriters starts the given hosts, or else a new one at each node, and returns when each has written.
func (c *twoVolumes) startWriters(d *disk, work workload, hosts ...*host) *writers {
	c.T.Helper()
	if hosts == nil {
		for _, n := range c.Nodes {
			hosts = append(hosts, c.logIn(d, n))
		}
	}
	twin, err := os.OpenFile(string(d.twin), os.O_RDWR, 0)
	c.Check(err)
	w := &writers{c: c, written: make([]atomic.Int64, len(hosts)), commands: load.NewLatencyLog(), began: time.Now()}
	c.T.Cleanup(func() { w.stopping.Store(true); w.running.Wait(); twin.Close() })
	c.Watch(w.err)
	for i, h := range hosts {
		random := rand.New(rand.NewPCG(seeds.One(c.T), uint64(i)))
		own := func() int64 { // the hosts' blocks alternate
			return (random.Int64N(work.span/load.Block/int64(len(hosts)))*int64(len(hosts)) + int64(i)) * load.Block
		}
		w.running.Go(func() {
			for ; !w.stopping.Load(); time.Sleep(work.pause) {
				began := time.Now()
				err := h.change(twin, own(), work.unmaps && random.IntN(8) == 0)
				if w.commands.Add(load.Direct, h.node, began); err == nil && random.IntN(4) == 0 {
					err = h.compare(twin, own())
				}
				if err != nil {
					w.commands.Fail(err)
					return
				}
				w.written[i].Add(load.Block)
			}
		})
	}
	w.goOn()
	return w
}

func (h *host) change(twin *os.File, offset int64, unmap bool) error {
	data := labtest.RandomBytes(load.Block)
	cdb, out := load.Write(offset, load.Block, false), data
	if unmap {
		cdb, out = load.Unmap(offset, load.Block)
		clear(data)
	}
	if _, err := h.do(cdb, out, 0); err != nil {
		return err
	}
	_, err := twin.WriteAt(data, offset)
	return err
}

func (h *host) compare(twin *os.File, offset int64) error {
	want := make([]byte, load.Block)
	_, twinErr := twin.ReadAt(want, offset)
	got, err := h.do(load.Read(offset, load.Block), nil, load.Block)
	if err = errors.Join(twinErr, err); err == nil && !bytes.Equal(got, want) {
		err = fmt.Errorf("the block at %d differs through %s", offset, h.node)
	}
	return err
}

func (w *writers) err() error { return errors.Join(w.commands.Errors()...) }

// goOn waits until each host has written some more.
func (w *writers) goOn() {
	w.c.T.Helper()
	for i := range w.written {
		want := w.written[i].Load() + 20*load.Block
		w.c.Await("a host's writes", func() error {
			if missing := want - w.written[i].Load(); missing > 0 {
				return fmt.Errorf("%d bytes are missing", missing)
			}
			return nil
		})
	}
	w.c.Check(w.err())
}

// stop fails if a command has.
func (w *writers) stop() {
	w.c.T.Helper()
	w.goOn()
	w.stopping.Store(true)
	w.running.Wait()
	w.c.Check(w.err())
	longest := w.commands.Longest(load.Direct, w.began, time.Now(), nil)
	w.c.T.Logf("%d changes within %v; the longest took %v", w.commands.Count(load.Direct),
		time.Since(w.began).Round(time.Millisecond), longest.Took)
}
