package terms

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/device/faultdisk"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
	"lunar/internal/eventually"
)

const (
	block = 4096
	// stalledMark begins the data of the writes that the disk holds.
	stalledMark = "stalled write"
	// stalledAt is where they go, and elsewhere is another region of the same image.
	stalledAt, elsewhere = mib, 3 * mib

	// retryAfter is when a host in these tests writes again. A real host takes 5 s.
	retryAfter = protocol.StallAge + time.Second
	// overtakeTime is what a newer change gets to overtake a stalled write.
	overtakeTime = 500 * time.Millisecond
)

// stallingSAN is a SAN whose disk can hold writes.
type stallingSAN struct {
	*testSAN
	disk *faultdisk.Disk
	held int
}

func newStallingSAN(t *testing.T, nodes int) *stallingSAN {
	if os.Geteuid() != 0 {
		t.Skip("needs root: attaches loop devices")
	}
	disk := faultdisk.New(t)
	s := &stallingSAN{testSAN: &testSAN{t: t, file: disk.File}, disk: disk}
	s.startNodes(nodes, filesystem.XFS)
	s.beginTerm(0)
	return s
}

// image makes an image that all nodes have open. It has data in both places, or a hole at stalledAt.
func (s *stallingSAN) image(path string, hole bool) []*volume.Image {
	s.nodes[0].create(path, 4*mib)
	images := s.openAll(path)
	s.t.Cleanup(s.release) // or the images could not be closed after a failure
	s.must(s.nodes[0].write(images[0], pattern(16*block, 1), elsewhere))
	if hole {
		return images
	}
	s.must(s.nodes[0].write(images[0], pattern(16*block, 1), stalledAt))
	for i := 1; i < len(s.nodes) && loopdev.OwnKernel(); i++ {
		s.nodes[i].untilDirect(images[i], pattern(block, 1), stalledAt)
	}
	return images
}

func (s *stallingSAN) release() {
	s.disk.Heal(s.t)
	s.held = 0
}

// inBackground runs fn, and returns a channel for its result.
func inBackground(fn func() error) chan error {
	result := make(chan error, 1)
	go func() { result <- fn() }()
	return result
}

func stalledData() []byte {
	data := pattern(block, 2)
	copy(data, stalledMark)
	return data
}

// stall returns once the disk holds a host's write of one block. Setting gone ends the host's session.
func (s *stallingSAN) stall(n *node, im *volume.Image, gone *atomic.Bool) chan error {
	if s.held == 0 {
		s.disk.Set(s.t, faultdisk.Faults{HoldWrites: stalledMark})
	}
	result := inBackground(func() error {
		return n.io(im, stalledData(), func(buf []byte, done func(error)) {
			unit := volume.Unit{Image: im}
			unit.For(0, gone)
			unit.Write(0, buf, stalledAt, false, done)
		})
	})
	s.held++
	eventually.True(s.t, "the disk to hold the write", func() bool { return s.disk.Outcome(s.t).Matched == s.held })
	return result
}

// newerChange changes the block at stalledAt, and says what the block holds afterwards.
type newerChange struct {
	do   func(n *node, im *volume.Image) error
	want []byte
}

var newerChanges = map[string]newerChange{
	"write": {func(n *node, im *volume.Image) error {
		return n.write(im, pattern(block, 3), stalledAt)
	}, pattern(block, 3)},
	"unmap": {func(_ *node, im *volume.Image) error { return im.Discard(stalledAt, block) }, make([]byte, block)},
	"swap": {func(n *node, im *volume.Image) error {
		_, err := n.swap(im, stalledData(), pattern(block, 3), stalledAt)
		return err
	}, pattern(block, 3)},
	"copy": {func(n *node, im *volume.Image) error {
		return n.io(im, make([]byte, block), func(_ []byte, done func(error)) {
			im.CopyFrom(0, im, elsewhere, stalledAt, block, done)
		})
	}, pattern(block, 1)},
}

// expectBlock checks the block at off through all nodes.
func (s *stallingSAN) expectBlock(images []*volume.Image, off int64, want []byte) {
	s.t.Helper()
	for i, n := range s.nodes {
		got, err := n.read(images[i], off, block)
		s.must(err)
		if !bytes.Equal(got, want) {
			s.t.Errorf("%s reads %q at %d of %s", n.name, got[:len(stalledMark)], off, images[i].Path())
		}
	}
}

func TestStalledWritesOnOneNode(t *testing.T) {
	s := newStallingSAN(t, 1)
	s.checkNewerChanges([][2]int{{0, 0}})
	s.checkEndedSession()
}

// clusterRoutes name the nodes of a stalled write and of a newer change. Node 0 coordinates.
var clusterRoutes = [][2]int{{0, 1}, {1, 0}, {1, 1}, {1, 2}}

// TestStalledRedirectedWrites has nodes that share a kernel, and therefore redirect all I/O.
func TestStalledRedirectedWrites(t *testing.T) {
	s := newStallingSAN(t, 3)
	s.checkNewerChanges(clusterRoutes)
	s.checkOtherIO()
}

func TestStalledDirectWrites(t *testing.T) {
	loopdev.NeedsDirect(t)
	s := newStallingSAN(t, 3)
	s.checkNewerChanges(clusterRoutes)
	s.checkOtherIO()
	s.checkSilentNode(1)
	s.checkSilentNode(0)
	s.checkVacancy()
	s.checkTakeover()
}

// checkNewerChanges stalls an overwrite and a first write on each route, and changes their blocks again in each way.
// All cases run at once.
func (s *stallingSAN) checkNewerChanges(routes [][2]int) {
	type stallCase struct {
		images         []*volume.Image
		from, to       int
		change         newerChange
		stalled, newer chan error
	}
	var cases []*stallCase
	for _, route := range routes {
		for name, change := range newerChanges {
			for _, hole := range []bool{false, true} {
				images := s.image(fmt.Sprintf("%s-%d-%d-%t", name, route[0], route[1], hole), hole)
				cases = append(cases, &stallCase{images: images, from: route[0], to: route[1], change: change})
			}
		}
	}
	for _, c := range cases {
		c.stalled = s.stall(s.nodes[c.from], c.images[c.from], nil)
	}
	time.Sleep(retryAfter)
	for _, c := range cases {
		s.expectBlock(c.images, elsewhere, pattern(block, 1))
	}
	for _, c := range cases {
		c.newer = inBackground(func() error { return c.change.do(s.nodes[c.to], c.images[c.to]) })
	}
	time.Sleep(overtakeTime)
	s.release()
	for _, c := range cases {
		s.must(<-c.stalled)
		s.must(<-c.newer)
		s.expectBlock(c.images, stalledAt, c.change.want)
	}
}

// expectOrder writes the stalled block again through a node, releases the disk, and checks that the newer data stays.
func (s *stallingSAN) expectOrder(images []*volume.Image, through int, stalled chan error) {
	s.t.Helper()
	newer := inBackground(func() error { return newerChanges["write"].do(s.nodes[through], images[through]) })
	time.Sleep(overtakeTime)
	s.release()
	s.must(<-stalled)
	s.must(<-newer)
	s.expectBlock(images, stalledAt, newerChanges["write"].want)
}

// checkOtherIO reads the stalled block, and writes its neighbour, through each node.
func (s *stallingSAN) checkOtherIO() {
	images := s.image("other", false)
	stalled := s.stall(s.nodes[1], images[1], nil)
	time.Sleep(retryAfter)
	s.expectBlock(images, stalledAt, pattern(block, 1))
	for i, n := range s.nodes {
		s.must(n.write(images[i], pattern(block, 4), stalledAt+block))
	}
	s.expectOrder(images, 2, stalled)
}

// checkEndedSession lets a host log in again at once.
func (s *stallingSAN) checkEndedSession() {
	images, gone := s.image("session", false), new(atomic.Bool)
	stalled := s.stall(s.nodes[0], images[0], gone)
	gone.Store(true)
	s.must(s.nodes[0].engine.Ring(0).Post(func() { volume.Unit{Image: images[0]}.Cancel(0) }))
	s.expectOrder(images, 0, stalled)
}

// checkTakeover hands the volume over while another node's direct write is stalled. That node cannot
// acknowledge the new term, and yet only the write's own range waits.
func (s *stallingSAN) checkTakeover() {
	images := s.image("takeover", false)
	stalled := s.stall(s.nodes[1], images[1], nil)
	s.must(s.elected.Handover(ctx))
	next := s.elect(2)
	followed := inBackground(func() error { return s.nodes[1].vol.Follow(ctx, next.linkFor(1)) })
	s.must(s.nodes[0].vol.Follow(ctx, next.linkFor(0)))
	s.must(s.nodes[2].vol.Follow(ctx, next.linkFor(2)))
	time.Sleep(protocol.UnknownGrace + overtakeTime)
	s.must(s.nodes[2].write(images[2], pattern(block, 4), elsewhere))
	s.expectOrder(images, 2, stalled)
	s.must(<-followed)
}

// checkSilentNode stalls a direct write on a node that has lost its coordinator. The coordinator's own node does so at
// the start of a handover.
func (s *stallingSAN) checkSilentNode(silent int) {
	images := s.image(fmt.Sprint("silent", silent), false)
	s.nodes[2].create(fmt.Sprint("unshared", silent), mib)
	unshared := s.nodes[2].open(fmt.Sprint("unshared", silent))
	stalled := s.stall(s.nodes[silent], images[silent], nil)
	s.nodes[silent].vol.Orphan()
	time.Sleep(protocol.UnknownGrace + retryAfter)
	s.expectBlock(images, elsewhere, pattern(block, 1))
	s.must(s.nodes[2].write(unshared, pattern(block, 4), 0))

	newer := inBackground(func() error { return newerChanges["write"].do(s.nodes[2], images[2]) })
	time.Sleep(overtakeTime)
	s.release()
	s.must(<-stalled)
	limit, cancel := context.WithTimeout(ctx, eventually.Limit)
	defer cancel()
	s.must(s.nodes[silent].vol.Follow(limit, s.elected.linkFor(silent)))
	s.must(<-newer)
	s.expectBlock(images, stalledAt, newerChanges["write"].want)
}

// checkVacancy stalls a direct write while nobody can pass a report on.
func (s *stallingSAN) checkVacancy() {
	images := s.image("vacancy", false)
	s.must(s.elected.Handover(ctx))
	stalled := s.stall(s.nodes[1], images[1], nil)
	time.Sleep(protocol.UnknownGrace + overtakeTime)
	newer := inBackground(func() error { return newerChanges["write"].do(s.nodes[2], images[2]) })
	time.Sleep(overtakeTime)
	s.release()
	s.must(<-stalled)
	s.beginTerm(0)
	s.must(<-newer)
	s.expectBlock(images, stalledAt, newerChanges["write"].want)
}
