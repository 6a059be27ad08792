package daemon

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/datapath/device"
	"lunar/datapath/device/faultdisk"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
	"lunar/internal/eventually"
)

// The swept image has too many extents for its inode, so its extent tree has a block of its own. Its blocks come from
// all over a pool whose reference counts fill several leaves, so FIEMAP reads metadata between its extents. The extents
// lie so far apart that no service's unit of copying hides a missing extent.
const (
	sweptPath    = "vm/disk.img"
	sweptImage   = "Volume1/" + sweptPath
	sweptBlock   = 4096
	sweptExtents = 24
	sweptStride  = 128 << 10
	sweptSize    = sweptExtents * sweptStride
	poolBlocks   = 2400
)

// faultyDisk is a disk with an XFS, and a folder at which the test mounts it without Lunar.
type faultyDisk struct {
	*faultdisk.Disk
	folder  string
	mounted bool
}

func newFaultyDisk(t *testing.T) *faultyDisk {
	d := &faultyDisk{Disk: faultdisk.New(t), folder: t.TempDir()}
	t.Cleanup(func() { d.unmount(t) })
	dev, err := device.Open(d.Path)
	must(t, err)
	must(t, errors.Join(filesystem.Format(t.Context(), dev, filesystem.FormatOptions{}), dev.Close()))
	return d
}

func (d *faultyDisk) mount(t *testing.T) {
	t.Helper()
	if err := unix.Mount(d.Path, d.folder, "xfs", 0, ""); err != nil {
		messages := make([]byte, 4096)
		n, _ := unix.Klogctl(unix.SYSLOG_ACTION_READ_ALL, messages)
		t.Fatalf("mount %s: %v\n%s", d.Path, err, messages[:max(n, 0)])
	}
	d.mounted = true
}

func (d *faultyDisk) unmount(t *testing.T) {
	t.Helper()
	if d.mounted { // a child process holds the daemon's descriptors until its exec
		eventually.NoError(t, "the unmount", func() error { return unix.Unmount(d.folder, 0) })
		d.mounted = false
	}
}

// wantFile compares a file of the mounted disk. A nil content stands for a file that must not exist.
func (d *faultyDisk) wantFile(t *testing.T, path string, want []byte) {
	t.Helper()
	got, err := os.ReadFile(filepath.Join(d.folder, path))
	if want != nil || !errors.Is(err, fs.ErrNotExist) {
		must(t, err)
		wantBytes(t, path, got, want)
	}
}

func wantBytes(t *testing.T, what string, got, want []byte) {
	t.Helper()
	if !bytes.Equal(got, want) {
		t.Errorf("%s is wrong: it has %d bytes, of which %d are zero; want %d and %d",
			what, len(got), bytes.Count(got, []byte{0}), len(want), bytes.Count(want, []byte{0}))
	}
}

// savedFile is a file or folder of a node's state.
type savedFile struct {
	path string
	mode fs.FileMode
	data []byte
}

// diskErrorRig is one or two nodes and two disks, which start from the same state for each disk error.
type diskErrorRig struct {
	t     *testing.T
	nodes []*testNode // the first has Volume1 on the first disk
	disks [2]*faultyDisk
	// format is that of the snapshots on all volumes.
	format api.SnapshotFormat
	// hasFolder means that the second disk is no volume, but mounted as a destination of backups.
	hasFolder   bool
	firstBackup string // the image's file in the first point there
	// before is what the image held at its last snapshot, backup or replica point, and now is what it holds.
	before, now []byte
	state       []savedFile
}

// newDiskErrorRig calls protect while the image has its earlier content. Then it changes the image and saves the state.
// Under reflink snapshots the plain kernel changes the image, which gives it further blocks of the pool. That would damage
// copy-before-write snapshots, so under those Lunar writes.
func newDiskErrorRig(t *testing.T, format api.SnapshotFormat, protect func(*diskErrorRig)) *diskErrorRig {
	must(t, exec.Command("ip", "link", "set", "lo", "up").Run())
	r := &diskErrorRig{t: t, format: format, disks: [2]*faultyDisk{newFaultyDisk(t), newFaultyDisk(t)}}
	r.disks[0].mount(t)
	r.createPool()
	r.before = r.fillImage(0, 1, 5)
	r.disks[0].unmount(t)
	r.addVolume(r.addNode(), r.disks[0])
	protect(r)
	r.awaitSnapshots()
	if format == api.FormatReflink {
		r.stop()
		r.disks[0].mount(t)
		r.now = r.fillImage(2, 3, 1) // fills the hole, too
		r.disks[0].unmount(t)
	} else {
		r.now = r.changeThroughVolume()
		r.stop()
	}
	r.save()
	return r
}

// changeThroughVolume overwrites every third extent of the image, fills its hole and makes another. It returns the image's
// content.
func (r *diskErrorRig) changeThroughVolume() []byte {
	content := bytes.Clone(r.before)
	random := rand.NewChaCha8([32]byte{1})
	must(r.t, r.nodes[0].withAttachment(func(att *volumes.Attachment) error {
		im, err := att.IO.OpenImage(r.t.Context(), sweptPath)
		if err != nil {
			return err
		}
		for off := int64(2 * sweptStride); off < sweptSize && err == nil; off += 3 * sweptStride {
			block := content[off:][:sweptBlock]
			_, _ = random.Read(block)
			_, err = im.WriteAt(block, off)
		}
		clear(content[sweptStride:][:sweptBlock])
		return errors.Join(err, im.Discard(sweptStride, sweptBlock), im.Close(r.t.Context()))
	}))
	return content
}

func (r *diskErrorRig) addNode() *testNode {
	b := newTestNode(r.t)
	b.config.Engine.Rings = 1
	b.config.Cluster.Lease = safeLease
	b.config.Replication.Address = fmt.Sprintf("127.0.1.%d:3347", len(r.nodes)+1)
	b.config.Storage.Devices = []string{r.disks[0].Path, r.disks[1].Path}
	b.start()
	r.nodes = append(r.nodes, b)
	return b
}

func (r *diskErrorRig) addVolume(b *testNode, d *faultyDisk) {
	v, err := b.client.AddVolume(r.t.Context(), api.AddVolume{Device: d.Path})
	must(r.t, err)
	_, err = b.client.SetSnapshotFormat(r.t.Context(), v.Name, api.SetSnapshotFormat{Format: r.format})
	must(r.t, err)
}

func (r *diskErrorRig) openFile(path string) *os.File {
	path = filepath.Join(r.disks[0].folder, path)
	must(r.t, os.MkdirAll(filepath.Dir(path), 0o700))
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	must(r.t, err)
	return f
}

// createPool makes a file of random data, and shares every other block of it.
func (r *diskErrorRig) createPool() {
	pool, sharer := r.openFile("pool"), r.openFile("sharer")
	data := make([]byte, poolBlocks*sweptBlock)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	_, err := pool.Write(data)
	must(r.t, err)
	for off := int64(0); off < int64(len(data)); off += 2 * sweptBlock {
		must(r.t, filesystem.CloneRange(int(sharer.Fd()), off, int(pool.Fd()), layout.Range{Off: off, Len: sweptBlock}))
	}
	must(r.t, errors.Join(pool.Close(), sharer.Close()))
}

// fillImage gives every step-th extent of the image a block of the pool, and makes a hole of one extent. It returns
// the image's content.
func (r *diskErrorRig) fillImage(shift, step, hole int64) []byte {
	pool, image := r.openFile("pool"), r.openFile(sweptPath)
	must(r.t, image.Truncate(sweptSize))
	for i := step - 1; i < sweptExtents; i += step {
		from := layout.Range{Off: (i*poolBlocks/sweptExtents + shift) * sweptBlock, Len: sweptBlock}
		must(r.t, filesystem.CloneRange(int(image.Fd()), i*sweptStride, int(pool.Fd()), from))
	}
	const punch = unix.FALLOC_FL_PUNCH_HOLE | unix.FALLOC_FL_KEEP_SIZE
	must(r.t, unix.Fallocate(int(image.Fd()), punch, hole*sweptStride, sweptBlock))
	content, err := os.ReadFile(image.Name())
	must(r.t, errors.Join(err, pool.Close(), image.Close()))
	return content
}

func (r *diskErrorRig) save() {
	for _, d := range r.disks {
		d.Save(r.t)
	}
	for _, b := range r.nodes {
		must(r.t, filepath.Walk(b.config.StateDir, func(path string, info fs.FileInfo, err error) error {
			if err != nil {
				return err
			}
			f := savedFile{path: path, mode: info.Mode()}
			if !f.mode.IsDir() {
				f.data, err = os.ReadFile(path)
			}
			r.state = append(r.state, f)
			return err
		}))
	}
}

func (r *diskErrorRig) rollBack() {
	for _, d := range r.disks {
		d.RollBack(r.t)
	}
	for _, b := range r.nodes {
		must(r.t, os.RemoveAll(b.config.StateDir))
		b.log.Reset()
	}
	for _, f := range r.state {
		if f.mode.IsDir() {
			must(r.t, os.Mkdir(f.path, f.mode.Perm()))
		} else {
			must(r.t, os.WriteFile(f.path, f.data, f.mode.Perm()))
		}
	}
}

// start starts all nodes. Their mounts are new, so their caches are cold.
func (r *diskErrorRig) start() {
	if r.hasFolder {
		r.disks[1].mount(r.t)
	}
	for _, b := range r.nodes {
		b.start()
	}
	r.awaitVolumes()
}

// awaitVolumes waits until each volume answers, as it must soon after a disk error.
func (r *diskErrorRig) awaitVolumes() {
	for _, b := range r.nodes {
		for _, v := range b.daemon.parts.volumes.All() {
			eventually.NoError(r.t, "volume "+v.Name(), func() error {
				_, err := b.client.Images(r.t.Context(), v.Name())
				return err
			})
		}
	}
}

func (r *diskErrorRig) awaitSnapshots() {
	must(r.t, r.nodes[0].withAttachment(func(att *volumes.Attachment) error {
		return att.IO.AwaitSnapshots(r.t.Context(), func(protocol.Snapshot) bool { return true })
	}))
}

// stop stops all nodes, also after a power cut.
func (r *diskErrorRig) stop() {
	for _, b := range r.nodes {
		if b.daemon == nil {
			continue
		}
		b.client.Close()
		ctx, cancel := context.WithTimeout(r.t.Context(), minWait)
		err := b.daemon.Close(ctx)
		cancel()
		b.daemon = nil
		if err != nil && !errors.Is(err, coordinator.ErrUnclean) || errors.Is(err, volume.ErrInUse) {
			r.t.Errorf("stop: %v", err)
		}
	}
	r.disks[1].unmount(r.t)
}

// readThroughVolume returns an image of a node's Volume1, or nil if there is none.
func (r *diskErrorRig) readThroughVolume(b *testNode, path string) (content []byte) {
	must(r.t, b.withAttachment(func(att *volumes.Attachment) error {
		im, err := att.IO.OpenImage(r.t.Context(), path)
		if errors.Is(err, coordinator.ErrNotFound) {
			return nil
		}
		if err != nil {
			return err
		}
		content = make([]byte, im.Size())
		_, err = im.ReadAt(content, 0)
		return errors.Join(err, im.Close(r.t.Context()))
	}))
	return content
}

// sweptService is a long operation of a service.
type sweptService struct {
	name   string
	faulty int // the index of the disk that fails
	// run returns the operation's error. It runs in a goroutine of its own.
	run func(context.Context) error
	// repeat judges what an error has left, and completes the operation on healthy disks. The default is run.
	repeat func(context.Context) error
	// afterPowerCut may start nodes to bring the result into plain files.
	afterPowerCut func()
	// verify judges the result. No daemon runs, and the plain kernel has mounted both disks.
	verify func()
}

// badSectorTime is how long a bad sector lasts if the operation keeps waiting for it.
const badSectorTime = 5 * time.Second

// trial runs the operation under one fault, and repeats it after an error. Then it cuts the power, which the result
// must survive. See faultdisk.Trial.
func (r *diskErrorRig) trial(op *sweptService, fault faultdisk.Faults) (injected bool, err error) {
	t := r.t
	ctx, cancel := context.WithTimeout(t.Context(), 2*minWait)
	defer cancel()
	r.rollBack()
	r.start()
	fault.WholePages = true
	healthy := faultdisk.Faults{Seed: fault.Seed, WholePages: true} // with a volatile cache
	r.disks[1-op.faulty].Set(t, healthy)
	r.disks[op.faulty].Set(t, fault)
	result := make(chan error, 1)
	go func() { result <- op.run(ctx) }()
	for ended := false; !ended; {
		select {
		case err = <-result:
			ended = true
		case <-time.After(badSectorTime):
			if fault.BadSector && r.disks[op.faulty].Outcome(t).Failed {
				r.disks[op.faulty].Heal(t)
			}
		}
	}
	injected = r.disks[op.faulty].Heal(t).Failed // what the operation has not flushed stays in the cache
	must(t, ctx.Err())
	if err != nil {
		t.Logf("%s %d: %v", fault.Fail, fault.FailAt, err)
		r.repeat(ctx, op, err)
	}
	for _, d := range r.disks {
		d.CutPower(t)
	}
	r.stop()
	for _, d := range r.disks {
		d.Set(t, healthy)
	}
	r.verify(op)
	return injected, err
}

func (r *diskErrorRig) repeat(ctx context.Context, op *sweptService, cause error) {
	if folder := r.disks[1]; r.hasFolder && unix.Stat(folder.folder, new(unix.Stat_t)) != nil { // XFS has shut down
		folder.unmount(r.t)
		folder.mount(r.t)
	}
	r.awaitVolumes()
	repeat := op.run
	if op.repeat != nil {
		repeat = op.repeat
	}
	if err := repeat(ctx); err != nil {
		r.t.Fatalf("the operation has failed with %q, and on healthy disks with %q", cause, err)
	}
}

func (r *diskErrorRig) verify(op *sweptService) {
	if op.afterPowerCut != nil {
		op.afterPowerCut()
	}
	for _, d := range r.disks {
		d.mount(r.t)
	}
	op.verify()
	for _, d := range r.disks {
		d.unmount(r.t)
	}
}

// sweep runs the operation's trials as the subtest t. With mustHit, each selected request must come.
func (r *diskErrorRig) sweep(t *testing.T, op *sweptService, selection faultdisk.Selection, mustHit bool) {
	defer debug.SetGCPercent(debug.SetGCPercent(50)) // user-mode Linux cannot map a heap of a gigabyte
	defer r.reportTo(r.t)
	r.reportTo(t)
	defer func() { // after a failure, the next operation still needs stopped nodes and free disks
		r.stop()
		r.disks[0].unmount(t)
		for _, b := range r.nodes {
			if t.Failed() {
				t.Log(b.log.String())
			}
			b.log.Reset()
		}
	}()
	injected, _ := faultdisk.Sweep(t, selection, func(f faultdisk.Faults) (bool, error) {
		hit, err := r.trial(op, f)
		if mustHit && !hit {
			t.Errorf("the operation makes fewer than %d requests of the kind %s", f.FailAt, f.Fail)
		}
		return hit, err
	})
	if injected == 0 {
		t.Error("no fault has reached the operation")
	}
}

func (r *diskErrorRig) reportTo(t *testing.T) {
	r.t = t
	for _, b := range r.nodes {
		b.t = t
	}
}
