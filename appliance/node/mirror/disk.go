package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/datapath/device"
	"lunar/datapath/gate/gateproc"
	"lunar/datapath/md"
	"lunar/internal/clock"
)

const (
	// diskInterval is how often a node searches for the disk of its copy, or checks that the disk still answers.
	diskInterval = 2 * time.Second
	// hungLimit is how long that may take before the disk counts as failed.
	hungLimit = 10 * time.Second
)

// localDisks has this node's disks of a mirror: its copy, a replacement, and those that it has yet to release.
type localDisks struct {
	mu   sync.Mutex
	byID map[records.CopyID]*localDisk
}

func (all *localDisks) get(id records.CopyID) *localDisk {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.byID[id] == nil {
		all.byID[id] = &localDisk{id: id, turn: make(chan struct{}, 1)}
	}
	return all.byID[id]
}

func (all *localDisks) all() []*localDisk {
	all.mu.Lock()
	defer all.mu.Unlock()
	return slices.Collect(maps.Values(all.byID))
}

func (all *localDisks) forget(id records.CopyID) {
	all.mu.Lock()
	defer all.mu.Unlock()
	delete(all.byID, id)
}

// localDisk has a turn of its own, so that a hung disk can hold up neither the array nor another disk.
type localDisk struct {
	id     records.CopyID
	status atomic.Pointer[elections.DiskStatus] // of the last search or check; nil until the first has ended
	hungAt atomic.Pointer[time.Time]            // when the running search or check counts as hung; nil without one
	served atomic.Pointer[servedDisk]           // nil without a server

	turn    chan struct{} // full while the disk is in use; guards what follows
	path    string
	server  *gateproc.Copy
	process *gateproc.Process // of server
	next    time.Time         // of a search or check
}

// servedDisk is the disk of a copy server.
type servedDisk struct {
	id     records.CopyID
	path   string
	number uint64          // major and minor; no other disk can get it while the server runs
	ctx    context.Context // ends before the server is closed
	end    context.CancelFunc
}

func (s *servedDisk) open() (*device.Device, error) {
	dev, err := device.Open(s.path)
	if err != nil {
		return nil, err
	}
	var st unix.Stat_t
	if err = unix.Fstat(dev.Fd(), &st); err == nil && st.Rdev != s.number {
		err = fmt.Errorf("%s is no longer the disk of this node's copy", s.path)
	}
	if err != nil {
		return nil, errors.Join(err, dev.Close())
	}
	return dev, nil
}

// servedCopy returns the disk of this node's copy, or nil unless it has a copy server.
func (k *Keeper) servedCopy(m *records.Mirror) *servedDisk {
	if own := m.Copy(k.host.Node); own != nil {
		return k.disks.get(own.ID()).served.Load()
	}
	return nil
}

func (d *localDisk) take(ctx context.Context) error {
	select {
	case d.turn <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("the disk of this node's copy does not answer: %w", ctx.Err())
	}
}

// describe returns nil until the disk has been searched for.
func (d *localDisk) describe() *elections.DiskStatus {
	if limit := d.hungAt.Load(); limit != nil && time.Now().After(*limit) {
		return &elections.DiskStatus{Failed: true, Problem: "its disk does not answer"}
	}
	return d.status.Load()
}

// closeServer ends the copy's session, and waits for its I/O.
func (d *localDisk) closeServer(ctx context.Context) error {
	if d.server == nil {
		return nil
	}
	if served := d.served.Swap(nil); served != nil {
		served.end()
	}
	if err := d.server.Close(ctx); err != nil && !errors.Is(err, gateproc.ErrLost) {
		return fmt.Errorf("release %s: %w", d.path, err)
	}
	d.server = nil
	awaitUnclaimed(ctx, d.path)
	return nil
}

// unclaimLimit bounds awaitUnclaimed.
const unclaimLimit = 3 * time.Second

// awaitUnclaimed waits for the end of a closed server's claim, which lasts until the kernel has freed its io_uring. The
// disk's next user reports a disk that is missing or still claimed.
func awaitUnclaimed(ctx context.Context, path string) {
	dev, err := device.Open(path)
	if err != nil {
		return
	}
	defer func() { _ = dev.Close() }()
	ctx, cancel := context.WithTimeout(ctx, unclaimLimit)
	defer cancel()
	_ = dev.WaitUnused(ctx)
}

// isUnconverted reports whether md must not use a node's copy yet.
func isUnconverted(m *records.Mirror, node string) bool {
	return m.Format != records.MirrorFormatMD || m.PendingCopy(node) != nil
}

// watchDisks serves the disks that the record names for this node, until ctx ends.
func (k *Keeper) watchDisks(ctx context.Context) {
	for pause := time.Duration(0); clock.Sleep(ctx, pause) == nil && ctx.Err() == nil; pause = stepInterval {
		m := k.record()
		for _, c := range m.Disks() {
			if c.Node == k.host.Node {
				k.disks.get(c.ID())
			}
		}
		for _, d := range k.disks.all() {
			select {
			case d.turn <- struct{}{}:
				k.tendDisk(ctx, d, new(k.record()))
			default:
			}
		}
	}
}

// tendDisk starts the check of a disk if that is due, or forgets a disk that has been released. It takes over the
// disk's turn from the caller.
func (k *Keeper) tendDisk(ctx context.Context, d *localDisk, m *records.Mirror) {
	last, isNamed := d.status.Load(), m.Disk(d.id) != nil
	switch {
	case !isNamed && d.server == nil:
		if last != nil { // otherwise the record may have yet to arrive
			k.disks.forget(d.id)
		}
	case !isNamed, time.Now().After(d.next), d.server != nil && d.process.Err() != nil,
		d.server == nil && !last.Failed && !isUnconverted(m, k.host.Node):
		go func() { // a hung disk can block it, so Close waits only for the disk's turn
			k.checkDisk(ctx, d, m)
			<-d.turn
		}()
		return
	}
	<-d.turn
}

// checkDisk runs keepDisk, and publishes the outcome. The caller holds the disk's turn.
func (k *Keeper) checkDisk(ctx context.Context, d *localDisk, m *records.Mirror) {
	d.hungAt.Store(new(time.Now().Add(k.host.scaled(hungLimit))))
	defer d.hungAt.Store(nil)
	ctx, cancel := context.WithTimeout(ctx, stepLimit)
	defer cancel()
	err := k.keepDisk(ctx, d, m)
	d.next = time.Now().Add(diskInterval)
	now := elections.DiskStatus{Serving: d.server != nil}
	if err != nil {
		now = elections.DiskStatus{Failed: true, Problem: err.Error()}
	}
	if was := d.status.Swap(&now); err != nil && (was == nil || was.Problem != now.Problem) {
		k.log.Error("cannot use this node's copy of the mirror", "error", err)
	}
}

func (k *Keeper) keepDisk(ctx context.Context, d *localDisk, m *records.Mirror) (err error) {
	own, unconverted := m.Disk(d.id), isUnconverted(m, k.host.Node)
	var failure error
	usable := !unconverted || hasLostFormat(m, k.host.Node)
	if d.server != nil && own != nil && d.process.Err() == nil && usable {
		if failure = probeDisk(d.path, own.DiskSize); failure == nil {
			return nil
		}
	}
	if d.server != nil && d.process.Err() != nil { // a new process takes a while, which the next term must not wait for
		d.status.Store(&elections.DiskStatus{Restarting: true, Problem: "the gate process of its node is restarting"})
	}
	// A disk that has failed is released too, because it may return with another name.
	if err := d.closeServer(ctx); err != nil || own == nil || failure != nil {
		return cmp.Or(err, failure)
	}
	if d.path, err = k.findDisk(ctx, m, own); err != nil || unconverted {
		return err
	}
	if d.process, err = k.host.gateProcess(ctx); err != nil {
		return err
	}
	if d.server, err = d.process.OpenCopy(ctx, k.volumeID, copyName(own.DiskID), d.path); err != nil {
		return err
	}
	served := &servedDisk{id: d.id, path: d.path, number: d.server.Device}
	served.ctx, served.end = context.WithCancel(context.WithoutCancel(ctx))
	d.served.Store(served)
	return nil
}

// probeDisk reads from both ends of a disk. One success is enough, since md repairs single sectors.
func probeDisk(path string, diskSize int64) (err error) {
	dev, err := device.Open(path)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dev.Close()) }()
	if _, err = md.ReadSuperblock(dev, diskSize); err != nil {
		_, err = readHead(dev)
	}
	return err
}

// withDisk ends the session of this node's copy, waits for its I/O, and calls do with the disk. It then serves the disk
// again.
func (k *Keeper) withDisk(ctx context.Context, m *records.Mirror, do func(*device.Device) error) error {
	own := m.Copy(k.host.Node)
	if own == nil {
		return fmt.Errorf("node %s has no copy of the volume", k.host.Node)
	}
	d := k.disks.get(own.ID())
	if err := d.take(ctx); err != nil {
		return err
	}
	result := make(chan error, 1)
	go func() { // a hung disk must not keep the caller
		defer func() { <-d.turn }()
		wasServing := d.server != nil
		err := k.useDisk(ctx, d, m, do)
		if wasServing && k.host.keeper(k.volumeID) == k {
			k.checkDisk(context.WithoutCancel(ctx), d, new(k.record()))
		}
		result <- err
	}()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return fmt.Errorf("wait for the disk of node %s: %w", k.host.Node, ctx.Err())
	}
}

func (k *Keeper) useDisk(ctx context.Context, d *localDisk, m *records.Mirror, do func(*device.Device) error) error {
	if err := d.closeServer(ctx); err != nil {
		return err
	}
	path, err := k.findDisk(ctx, m, m.Disk(d.id))
	if err != nil {
		return err
	}
	dev, err := device.Open(path)
	if err != nil {
		return err
	}
	err = do(dev)
	return errors.Join(err, dev.Close())
}
