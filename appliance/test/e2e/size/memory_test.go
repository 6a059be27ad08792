package size

import (
	"fmt"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/load"
)

const memoryLimit = 256 * mib

// A node gets the layout of each GiB of an image, and equal and different snapshots are compared. The peak of each lunard's
// resident memory, which includes uncollected garbage, stays within the limit above its memory without images.
func TestMemoryForLayoutsAndDiffs(t *testing.T) {
	s := newSite(t)
	s.withContiguousSnapshot = true
	judge := s.watchMemory()
	s.eachSize(2, func(t *testing.T, im *image) {
		s.export(im)
		n := s.follower()
		s.readEachGiBDirectly(n, im)
		judge(t, "reads of the whole image")
		began := time.Now()
		diff, err := n.API.Diff(s.ctx, im.snapshots[0], im.snapshots[1])
		s.check(err)
		if diff.Bytes != 0 {
			t.Errorf("two equal snapshots differ in %d bytes", diff.Bytes)
		}
		judge(t, fmt.Sprintf("a diff of %v", time.Since(began).Round(time.Millisecond)))
		diff, err = n.API.Diff(s.ctx, im.contiguous, im.snapshots[0])
		s.check(err)
		if diff.Bytes < im.size/2 {
			t.Errorf("a shuffled snapshot differs from a contiguous snapshot in only %d of %d bytes", diff.Bytes, im.size)
		}
		judge(t, "a diff of snapshots that differ in "+api.RoundSize(diff.Bytes))
	})
}

// Written and unwritten extents alternate, so the coordinator's own layout cannot merge them, and exceeds its limit.
func TestMemoryForAHalfWrittenImage(t *testing.T) {
	s := newSite(t)
	judge := s.watchMemory()
	im := &image{path: "thin", size: s.largeSize, halfWritten: true}
	s.createAged(im, 0)
	s.export(im)
	s.readEachGiBDirectly(s.follower(), im)
	judge(t, fmt.Sprintf("reads of %d extents", im.extents))
}

// watchMemory returns a function that judges how much each lunard has grown since.
func (s *site) watchMemory() (judge func(t *testing.T, after string)) {
	idle := map[*lab.ClusterNode]int64{}
	for _, n := range s.Nodes {
		resident, _, err := n.DaemonMemory(s.ctx)
		s.check(err)
		idle[n] = resident
	}
	return func(t *testing.T, after string) {
		t.Helper()
		for _, n := range s.Nodes {
			_, peak, err := n.DaemonMemory(s.ctx)
			s.check(err)
			report := t.Logf
			if peak-idle[n] > memoryLimit {
				report = t.Errorf
			}
			report("after %s, lunard on node %s has grown by %d MiB; the limit is %d", after, n.Name, (peak-idle[n])/mib, memoryLimit/mib)
		}
	}
}

// readEachGiBDirectly reads in each GiB until the node has the layout there.
func (s *site) readEachGiBDirectly(n *lab.ClusterNode, im *image) {
	s.t.Helper()
	const readsPerLook = 8
	h := s.connect(n, im)
	s.check(h.awaitExtentMap())
	direct := s.ioCounters(n).DirectReads
	for offset := int64(0); offset < im.size; offset += gib {
		for before := direct; direct == before; direct = s.ioCounters(n).DirectReads {
			for range readsPerLook {
				s.check(h.read(min(offset+gib, im.size) - load.Block))
			}
		}
	}
}
