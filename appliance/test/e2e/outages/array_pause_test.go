package outages

import (
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/bars"
)

func (s *arraySite) pause(length int) arrayFault {
	name, lasts := faultOfLength("pause", length)
	return arrayFault{name: name, lasts: lasts, begin: s.PauseArray, end: s.ResumeArray, reported: true}
}

// TestArrayPauses stops the LUN beneath QEMU's initiator on every node, and beneath a Linux host with multipath.
func TestArrayPauses(t *testing.T) {
	s := openArraySite(t)
	s.serve(lab.ClusterConfig{})
	s.startWriter("Linux multipath", s.openMultipath(), time.Second)
	s.startQEMUWriters(s.Nodes...)
	for _, length := range []int{15, 30, 100} {
		s.survive(s.pause(length))
	}
	// No file system survives failed writes, but the hosts must not notice.
	s.survive(arrayFault{
		name: "errors-30", lasts: 30 * time.Second, begin: s.CutArray, end: s.RestoreArray, remounts: true, reported: true,
	})
	// A multipath failover, where only the coordinator was using the path that failed.
	s.awaitWhole()
	n := s.coordinator()
	s.survive(arrayFault{name: "coordinator-14", lasts: 14 * time.Second, begin: n.PausePath, end: n.ResumePath})
	s.finish()
	labtest.Check(t, s.Eject(s.ctx))
	labtest.Check(t, s.Stop())
	labtest.Check(t, s.CheckFileSystem(s.ctx))
}

// TestArrayPauseBesideOlderNode has a node of release 0.7, which does not queue its own hosts' I/O.
func TestArrayPauseBesideOlderNode(t *testing.T) {
	const release07 = "612151b"
	s := openArraySite(t)
	s.serve(lab.ClusterConfig{FirstBin: labtest.ReleaseDir(s.ctx, t, s.lab, release07)})
	labtest.Check(t, s.Move(s.ctx, s.Nodes[1]))
	s.startQEMUWriters(s.Nodes[1:]...)
	s.survive(s.pause(30))
	s.finish()
}

// TestArrayPathLostByOneNode cuts the path of one node, whose hosts must not wait as they do for a paused array.
func TestArrayPathLostByOneNode(t *testing.T) {
	const redirectLimit = 5 * time.Second
	s := openArraySite(t)
	s.serve(lab.ClusterConfig{})
	incarnations := s.incarnations()

	// The unmount reports the failed write of the log. No mount remains, so there is nobody to fence.
	first := s.coordinator()
	d := s.openQEMU(first)
	labtest.Check(t, d.write(0, 1))
	labtest.Check(t, d.write(0, 2))
	labtest.Check(t, first.CutPath())
	labtest.Check(t, s.Move(s.ctx, s.Others(first)[0]))
	labtest.Check(t, first.RestorePath())
	s.expectNobodyFenced(incarnations)

	s.startQEMUWriters(s.Nodes...)
	for _, n := range []*lab.ClusterNode{first, s.coordinator()} {
		s.awaitWhole()
		s.awaitWrites(2 * blocksPerWriter)
		labtest.Check(t, n.CutPath())
		cut := time.Now()
		s.awaitWrites(2)
		t.Logf("%s: all writers continue after %v", n.Name, time.Since(cut).Round(100*time.Millisecond))
		bars.Promise(t, "redirecting on "+n.Name, time.Since(cut), redirectLimit)
		labtest.Check(t, n.AwaitState(s.ctx, api.Redirected, resumeLimit))
		labtest.Check(t, n.RestorePath())
	}
	s.finish()
	s.expectNobodyFenced(incarnations)
}
