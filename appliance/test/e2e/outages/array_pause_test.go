package outages

import (
	"regexp"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/node/lease"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/bars"
)

func (s *arraySite) pause(length int) arrayFault {
	name, lasts := faultOfLength("pause", length)
	return arrayFault{name: name, lasts: lasts, begin: s.PauseArray, end: s.ResumeArray, reported: true}
}

// TestArrayPauses stops a LUN that has no multipath map, beneath QEMU's initiator on every node, and beneath a Linux host with multipath.
func TestArrayPauses(t *testing.T) {
	s := openArraySite(t)
	s.serve(lab.ClusterConfig{})
	host := s.hosts.bootMultipathHost(s.Network)
	s.hosts.start("Linux multipath", s.hosts.openMultipath(host, lab.ClusterTarget, s.Nodes), time.Second)
	s.startQEMUWriters(s.Nodes...)
	for _, seconds := range []int{15, 30, 100} {
		s.survive(s.pause(seconds))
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

// TestArrayPathLostByOneNode cuts the path of one node, whose hosts must not wait as they do for a paused array.
func TestArrayPathLostByOneNode(t *testing.T) {
	const redirectLimit = 5 * time.Second
	s := openArraySite(t)
	s.serve(lab.ClusterConfig{})
	incarnations := s.incarnations()
	first := s.coordinator()
	s.startQEMUWriters(s.Nodes...)
	for _, n := range []*lab.ClusterNode{s.Others(first)[0], first} {
		s.awaitWhole()
		s.hosts.awaitWrites(2 * blocksPerWriter)
		labtest.Check(t, n.CutPath())
		cut := time.Now()
		s.hosts.awaitWrites(2)
		t.Logf("%s: all writers continue after %v", n.Name, time.Since(cut).Round(100*time.Millisecond))
		bars.Promise(t, "redirecting on "+n.Name, time.Since(cut), redirectLimit)
		labtest.Check(t, n.AwaitState(s.ctx, api.Redirected, resumeLimit))
		labtest.Check(t, n.RestorePath())
	}
	s.finish()
	s.expectNobodyFenced(incarnations)
}

// TestArrayStallsInAHandover stalls the coordinator's disk until its unmount has timed out. The second try leaves no
// mount behind, so there is nobody to fence.
func TestArrayStallsInAHandover(t *testing.T) {
	s := openArraySite(t)
	s.serve(lab.ClusterConfig{})
	incarnations, n := s.incarnations(), s.coordinator()
	s.startQEMUWriters(n)
	s.hosts.awaitWrites(2 * blocksPerWriter)
	labtest.Check(t, n.PausePath())
	time.Sleep(time.Second) // until the writers' I/O is in the kernel
	time.AfterFunc(lease.HandOverLimit+2*time.Second, func() { _ = n.ResumePath() })
	labtest.Check(t, s.Move(s.ctx, s.Others(n)[0]))
	s.expectNobodyFenced(incarnations)
	if !regexp.MustCompile(`volume handed over.* err="`).MatchString(n.Log()) {
		t.Error("the unmount has not timed out")
	}
	s.hosts.awaitWrites(2)
	s.finish()
}
