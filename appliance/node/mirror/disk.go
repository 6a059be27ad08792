package mirror

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/mirror/convert"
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

// localCopy is this node's disk. It has a goroutine and a turn of its own, so that a hung disk cannot hold up the array.
type localCopy struct {
	state     atomic.Pointer[diskState]  // nil until the first search has ended
	busySince atomic.Pointer[time.Time]  // nil unless a search or check is running
	served    atomic.Pointer[servedDisk] // nil without a server

	turn    chan struct{} // full while the disk is in use; guards what follows
	diskID  uint64        // of the copy that path and server belong to
	path    string
	server  *gateproc.Copy
	process *gateproc.Process // of server
	next    time.Time         // of a search or check
}

// diskState is the outcome of the last search or check.
type diskState struct {
	diskID  uint64
	serving bool
	problem string
}

func (d *localCopy) take(ctx context.Context) error {
	select {
	case d.turn <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("the disk of this node's copy does not answer: %w", ctx.Err())
	}
}

// describe returns the state of the copy with diskID, unless that has not been searched for yet.
func (d *localCopy) describe(diskID uint64) (s diskState, known bool) {
	if since := d.busySince.Load(); since != nil && time.Since(*since) > hungLimit {
		return diskState{problem: "its disk does not answer"}, true
	}
	if last := d.state.Load(); last != nil && last.diskID == diskID {
		return *last, true
	}
	return s, false
}

// closeServer ends the copy's session, and waits for its I/O.
func (d *localCopy) closeServer(ctx context.Context) error {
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

// watchDisk serves the disk that the record names for this node, until ctx ends.
func (k *Keeper) watchDisk(ctx context.Context) {
	for k.disk.take(ctx) == nil {
		if m := k.record(); ctx.Err() == nil && k.isDiskDue(&m) {
			k.checkDisk(ctx, &m)
		}
		<-k.disk.turn
		if clock.Sleep(ctx, stepInterval) != nil {
			return
		}
	}
}

func (k *Keeper) isDiskDue(m *records.Mirror) bool {
	d, own := &k.disk, m.Copy(k.host.Node)
	switch {
	case own == nil:
		return d.diskID != 0
	case own.DiskID != d.diskID, time.Now().After(d.next), d.server != nil && d.process.Err() != nil:
		return true
	}
	return d.server == nil && d.state.Load().problem == "" && !isUnconverted(m, k.host.Node)
}

// checkDisk runs keepDisk, and publishes the outcome. The caller holds the disk's turn.
func (k *Keeper) checkDisk(ctx context.Context, m *records.Mirror) {
	d := &k.disk
	d.busySince.Store(new(time.Now()))
	defer d.busySince.Store(nil)
	ctx, cancel := context.WithTimeout(ctx, stepLimit)
	defer cancel()
	err := k.keepDisk(ctx, m)
	d.next = time.Now().Add(diskInterval)
	now := diskState{diskID: d.diskID, serving: d.server != nil}
	if err != nil {
		now.problem = err.Error()
	}
	if was := d.state.Swap(&now); err != nil && (was == nil || was.problem != now.problem) {
		k.log.Error("cannot use this node's copy of the mirror", "error", err)
	}
}

func (k *Keeper) keepDisk(ctx context.Context, m *records.Mirror) (err error) {
	d, own := &k.disk, m.Copy(k.host.Node)
	unconverted := isUnconverted(m, k.host.Node)
	var failure error
	usable := !unconverted || hasLostFormat(m, k.host.Node)
	if d.server != nil && own != nil && own.DiskID == d.diskID && d.process.Err() == nil && usable {
		if failure = probeDisk(d.path, own.DiskSize); failure == nil {
			return nil
		}
	}
	// A disk that has failed is released too, because it may return with another name.
	if err := d.closeServer(ctx); err != nil {
		return err
	}
	if own == nil {
		d.diskID = 0
		return nil
	}
	d.diskID = own.DiskID
	if failure != nil {
		return failure
	}
	if d.path, err = k.findDisk(ctx, m); err != nil || unconverted {
		return err
	}
	if d.process, err = k.host.gateProcess(ctx); err != nil {
		return err
	}
	if d.server, err = d.process.OpenCopy(ctx, k.volumeID, copyName(own.DiskID), d.path); err != nil {
		return err
	}
	served := &servedDisk{path: d.path, number: d.server.Device}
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
	if m.Copy(k.host.Node) == nil {
		return fmt.Errorf("node %s has no copy of the volume", k.host.Node)
	}
	d := &k.disk
	if err := d.take(ctx); err != nil {
		return err
	}
	result := make(chan error, 1)
	go func() { // a hung disk must not keep the caller
		defer func() { <-d.turn }()
		wasServing := d.server != nil
		err := k.useDisk(ctx, m, do)
		if wasServing && k.host.keeper(k.volumeID) == k {
			k.checkDisk(context.WithoutCancel(ctx), new(k.record()))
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

func (k *Keeper) useDisk(ctx context.Context, m *records.Mirror, do func(*device.Device) error) error {
	if err := k.disk.closeServer(ctx); err != nil {
		return err
	}
	path, err := k.findDisk(ctx, m)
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

// findDisk returns the device of this node's copy, which must not be in use.
func (k *Keeper) findDisk(ctx context.Context, m *records.Mirror) (string, error) {
	storage, own := k.host.Storage, m.Copy(k.host.Node)
	all, err := device.Scan(storage.Allowed)
	if err != nil {
		return "", err
	}
	problem := fmt.Errorf("its disk %s (%s) is missing", own.Device, own.WWID)
	for _, path := range all.Find(own.WWID) {
		if problem = k.checkCopy(ctx, path, m); problem == nil {
			return path, nil
		}
	}
	if device.NamedByKernel(own.WWID) { // such a name may change at each boot
		for _, path := range storage.Allowed(device.Paths()) {
			if device.NamedByKernel(all[path]) && device.LunarLUN(path) == "" && k.checkCopy(ctx, path, m) == nil {
				return path, nil
			}
		}
	}
	return "", problem
}

// checkCopy returns nil if path is the disk of this node's copy, and unused.
func (k *Keeper) checkCopy(ctx context.Context, path string, m *records.Mirror) (err error) {
	if device.IsMirrorLayer(path) { // a leg shows the same metadata, and may hold the read
		return fmt.Errorf("%s is not a disk", path)
	}
	dev, err := device.Open(path)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dev.Close()) }()
	if err := dev.InUse(); err != nil {
		return explainClaim(path, err)
	}
	if isUnconverted(m, k.host.Node) {
		return convert.Identify(dev, m, k.host.Node)
	}
	own := m.Copy(k.host.Node)
	err = k.checkSuperblock(dev, own.DiskID, own.DiskSize)
	if size, _ := dev.Size(); errors.Is(err, md.ErrNoMetadata) && k.checkSuperblock(dev, own.DiskID, size) == nil {
		return k.followMovedMetadata(ctx, *own, size)
	}
	return err
}

func (k *Keeper) checkSuperblock(dev *device.Device, diskID uint64, diskSize int64) error {
	found, err := md.ReadSuperblock(dev, diskSize)
	if err != nil {
		return fmt.Errorf("%s: %w", dev.Path, err)
	}
	if found.Array != md.ArrayOf(k.volumeID) || found.DiskID != diskID {
		return fmt.Errorf("%s holds another copy than the volume's", dev.Path)
	}
	return nil
}

// headSize covers the superblocks of XFS and ext4.
const headSize = 4096

func readHead(dev *device.Device) ([]byte, error) {
	head := device.AlignedBuffer(headSize)
	if _, err := dev.ReadAt(head, 0); err != nil {
		return nil, fmt.Errorf("%s cannot be read: %w", dev.Path, err)
	}
	return head, nil
}
