package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/load"
	"lunar/datapath/filesystem"
)

// The workload that ages an image: in each round a snapshot, and random writes of a block.
const (
	agingRounds   = 6
	writesPerGiB  = 20000
	keptSnapshots = 3
	agingSessions = 16 // each has one write under way
	smallBlock    = 4 << 10
	clusterSize   = 64 << 10 // of qcow2, and a volume's default unit
)

const (
	// volumeOverhead is the room for a volume's log and metadata.
	volumeOverhead = 512 << 20
	// commandLimit and finishLimit only end a hang.
	commandLimit = 2 * time.Minute
	finishLimit  = 10 * time.Minute
)

// agedRoom returns the space that an aged image needs with its snapshots. A round copies 70 % of
// its units.
func agedRoom(size int64) int64 { return size * 7 / 2 }

// agingNode is a lunard with the volume lab.ClusterVolume.
type agingNode struct {
	*lab.Lunard
	api    *api.Client
	client string // the program that fills images
	device string // of the volume; "" in a cluster
	mount  string // a second mount of the volume; "" in a cluster
}

// startNode starts a single node whose volume has room for so many bytes of data.
func (r *agingRun) startNode(ctx context.Context, room int64) (*agingNode, error) {
	daemon, err := r.lab.Lunard(ctx, lab.Config{})
	if err != nil {
		return nil, err
	}
	n := &agingNode{Lunard: daemon, api: api.NewClient(daemon.Socket), client: r.client}
	device, err := r.addVolume(ctx, n, lab.ClusterVolume, room)
	if err != nil {
		return nil, err
	}
	mount, err := r.lab.Mount(device, "volume", "xfs", unix.MS_NOATIME)
	if err != nil {
		return nil, err
	}
	n.device, n.mount = device, mount.Path
	return n, nil
}

// addVolume returns the new volume's device.
func (r *agingRun) addVolume(ctx context.Context, n *agingNode, name string, room int64) (string, error) {
	size := room + volumeOverhead
	var fs unix.Statfs_t
	if err := unix.Statfs(r.lab.Dir, &fs); err != nil {
		return "", err
	}
	if free := int64(fs.Bavail) * fs.Bsize; free < size {
		return "", fmt.Errorf("%s has %d MiB free, and the disk needs %d: give -dir, or smaller sizes",
			r.dir, free>>20, size>>20)
	}
	device, err := r.lab.Loop(name+".disk", size)
	if err != nil {
		return "", err
	}
	if _, err := n.api.AddVolume(ctx, api.AddVolume{Device: device.Path, Name: name, Format: "xfs"}); err != nil {
		return "", err
	}
	return device.Path, n.setFormat(ctx, name, r.format)
}

// setFormat sets the format of a new volume's snapshots. An empty format changes nothing.
func (n *agingNode) setFormat(ctx context.Context, volume string, format api.SnapshotFormat) error {
	switch format {
	case "":
		return nil
	case api.FormatReflink:
		return n.UseReflinks(ctx, volume)
	}
	_, err := n.api.SetSnapshotFormat(ctx, volume, api.SetSnapshotFormat{Format: format})
	return err
}

// setUnit sets the unit in which the volume copies and allocates.
func (n *agingNode) setUnit(ctx context.Context, bytes int64) error {
	return n.Script(ctx, fmt.Sprintf("volume set %s --allocation-unit %d", lab.ClusterVolume, bytes))
}

// agingImage is an image of lab.ClusterVolume. While it is open, it is LUN 0 of a target of its own.
type agingImage struct {
	node   *agingNode
	name   string // VOLUME/PATH
	target string
	size   int64
}

// image names an image, which need not exist.
func (n *agingNode) image(name string, size int64) agingImage {
	return agingImage{n, lab.ClusterVolume + "/" + name + ".img", iqn + "-" + name, size}
}

// thinImage creates an image without blocks, and opens it.
func (n *agingNode) thinImage(ctx context.Context, name string, size int64) (agingImage, error) {
	im := n.image(name, size)
	if _, err := n.api.CreateImage(ctx, api.CreateImage{Image: im.name, Size: size}); err != nil {
		return im, err
	}
	return im, im.open(ctx)
}

// freshImage is thinImage, written once from start to end.
func (n *agingNode) freshImage(ctx context.Context, name string, size int64) (agingImage, error) {
	im, err := n.thinImage(ctx, name, size)
	if err == nil {
		_, err = im.run(ctx, n.client, wholeLUN, 0)
	}
	return im, err
}

// agedImage is freshImage after so many rounds of the workload.
func (n *agingNode) agedImage(ctx context.Context, name string, size int64, rounds int) (agingImage, error) {
	im, err := n.freshImage(ctx, name, size)
	for round := 0; round < rounds && err == nil; round++ {
		fmt.Fprintf(os.Stderr, "%s of %d MiB: round %d of %d\n", im.name, size>>20, round+1, rounds)
		err = im.ageOnce(ctx, round)
	}
	return im, err
}

func (im agingImage) ageOnce(ctx context.Context, round int) error {
	if round >= keptSnapshots {
		if err := im.deleteSnapshot(ctx, roundName(round-keptSnapshots)); err != nil {
			return err
		}
	}
	if err := im.snapshot(ctx, roundName(round)); err != nil {
		return err
	}
	return im.writeBlocks(ctx, roundOffsets(im.size, round))
}

func roundName(round int) string { return fmt.Sprint("round", round) }

// roundOffsets returns where a round of the workload writes.
func roundOffsets(size int64, round int) []int64 {
	random := rand.New(rand.NewPCG(1, uint64(round)))
	offsets := make([]int64, size*writesPerGiB>>30)
	for i := range offsets {
		offsets[i] = random.Int64N(size/smallBlock) * smallBlock
	}
	return offsets
}

// open returns when the image has answered a read.
func (im agingImage) open(ctx context.Context) error {
	if _, err := lab.CreateOpenTarget(ctx, im.node.api, im.target); err != nil {
		return err
	}
	if err := lab.MapAsLUN0(ctx, im.node.api, im.target, im.name); err != nil {
		return err
	}
	return im.awaitRead(ctx)
}

func (im agingImage) close(ctx context.Context) error {
	return im.node.api.DeleteTarget(ctx, im.target, true)
}

func (im agingImage) url() string { return im.node.Export(im.target, 0).URLs[0] }

func (im agingImage) run(ctx context.Context, client string, l Workload, seconds float64) (Sample, error) {
	return measure(ctx, client, im.node.Export(im.target, 0), l, seconds)
}

// login returns the image's session of that number, after it has read a block.
func (im agingImage) login(ctx context.Context, number int) (*load.Session, error) {
	portal := net.JoinHostPort(im.node.Address, strconv.Itoa(im.node.Ports[0]))
	s, err := load.Login(ctx, portal, im.target, iqn+"-host", uint32(number), commandLimit)
	if err != nil {
		return nil, err
	}
	if err := lab.Poll(commandLimit, func() error { return readBlock(s, im.size-smallBlock) }); err != nil {
		s.Close()
		return nil, fmt.Errorf("%s: %w", im.name, err)
	}
	return s, nil
}

func (im agingImage) awaitRead(ctx context.Context) error {
	s, err := im.login(ctx, 0)
	if err == nil {
		s.Close()
	}
	return err
}

// unitAttentions bounds the conditions that a session is told before a command runs.
const unitAttentions = 4

func command(s *load.Session, cdb, out []byte, want int) error {
	const keyUnitAttention = 6
	for tries := 0; ; tries++ {
		result, err := s.Do(cdb, out, want)
		if err != nil {
			return err
		}
		if result.Key() != keyUnitAttention || tries == unitAttentions {
			return result.Err()
		}
	}
}

func readBlock(s *load.Session, offset int64) error {
	return command(s, load.Read(offset, smallBlock), nil, smallBlock)
}

var blockContent = slices.Repeat([]byte{0x5a}, smallBlock)

func writeBlock(s *load.Session, offset int64) error {
	return command(s, load.Write(offset, smallBlock, false), blockContent, 0)
}

// writeBlocks writes a block at each offset.
func (im agingImage) writeBlocks(ctx context.Context, offsets []int64) error {
	return sideBySide(agingSessions, func(number int) error {
		s, err := im.login(ctx, number)
		if err != nil {
			return err
		}
		defer s.Close()
		for i := number; i < len(offsets); i += agingSessions {
			if err := errors.Join(writeBlock(s, offsets[i]), ctx.Err()); err != nil {
				return fmt.Errorf("write to %s: %w", im.name, err)
			}
		}
		return nil
	})
}

// sideBySide calls fn with each number below count, and returns the first one's error that has any.
func sideBySide(count int, fn func(number int) error) error {
	var running sync.WaitGroup
	errs := make([]error, count)
	for i := range errs {
		running.Go(func() { errs[i] = fn(i) })
	}
	running.Wait()
	if i := slices.IndexFunc(errs, func(err error) bool { return err != nil }); i >= 0 {
		return errs[i]
	}
	return nil
}

// snapshotName is unique on the volume, as the name of a snapshot has to be.
func (im agingImage) snapshotName(name string) string {
	return strings.TrimSuffix(path.Base(im.name), ".img") + "-" + name
}

// at returns the full name of one of the image's snapshots.
func (im agingImage) at(name string) string { return im.name + "@" + im.snapshotName(name) }

// snapshot returns when the command is answered.
func (im agingImage) snapshot(ctx context.Context, name string) error {
	_, err := im.node.api.CreateSnapshot(ctx, api.CreateSnapshot{Images: []string{im.name}, Name: im.snapshotName(name)})
	return err
}

// finishedSnapshot returns when the snapshot is finished.
func (im agingImage) finishedSnapshot(ctx context.Context, name string) error {
	request := api.CreateSnapshot{Images: []string{im.name}, Name: im.snapshotName(name), Wait: true}
	return errorOf(im.node.api.CreateSnapshot(ctx, request))
}

func (im agingImage) deleteSnapshot(ctx context.Context, name string) error {
	return im.node.api.DeleteSnapshot(ctx, im.at(name), true)
}

// awaitFinished waits until the volume lists no snapshot as unfinished.
func (n *agingNode) awaitFinished(ctx context.Context) error {
	var failure error
	err := lab.Poll(finishLimit, func() error {
		var all []api.Snapshot
		all, failure = n.api.Snapshots(ctx, lab.ClusterVolume)
		if slices.ContainsFunc(all, func(s api.Snapshot) bool { return s.Unfinished }) {
			return errors.New("a snapshot is not finished")
		}
		return nil
	})
	return errors.Join(failure, err)
}

func (im agingImage) clone(ctx context.Context, from string) error {
	_, err := im.node.api.CreateImage(ctx, api.CreateImage{Image: im.name, From: from})
	return err
}

func (im agingImage) defragment(ctx context.Context) error {
	return im.node.Script(ctx, "volume repair "+lab.ClusterVolume+" --no-check --unshare --defragment "+im.name)
}

// extents asks the kernel, not lunard.
func (im agingImage) extents() (int, error) {
	return countExtents(im.file())
}

func (im agingImage) file() string { return filepath.Join(im.node.mount, path.Base(im.name)) }

func countExtents(file string) (int, error) {
	f, err := os.Open(file)
	if err != nil {
		return 0, err
	}
	n, err := filesystem.MappedExtents(f)
	return n, errors.Join(err, f.Close())
}
