package outages

import (
	"bytes"
	"os"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/bars"
)

// start starts the daemons of nodes together, and returns when all are ready.
func (s *arraySite) start(nodes ...*lab.ClusterNode) {
	onNodes(s.t, nodes, func(n *lab.ClusterNode) error { return n.Start(s.ctx) })
}

// expectLUNsSoon is called when the array has returned. The first block must have the pattern 1.
func (s *arraySite) expectLUNsSoon(what string) {
	back := time.Now()
	for _, n := range s.Nodes {
		labtest.Check(s.t, n.AwaitLUN(s.ctx, lab.ClusterTarget))
		_, err := lab.QemuIO(s.ctx, n.URL(lab.ClusterTarget), "read -P 1 0 4k", "write -P 1 0 4k")
		labtest.Check(s.t, err)
	}
	s.t.Logf("%s: all nodes serve %v after the array's return", what, time.Since(back).Round(100*time.Millisecond))
	bars.Promise(s.t, what, time.Since(back), resumeLimit)
}

// TestArrayReturnsAfterTheNodes starts the cluster while one of its two disks fails all I/O, or does not answer.
func TestArrayReturnsAfterTheNodes(t *testing.T) {
	const healthyTarget, startLimit = lab.ClusterTarget + "-healthy", 20 * time.Second
	s := openArraySite(t)
	s.serve(lab.ClusterConfig{OtherSize: 512 << 20})
	first := s.Nodes[0]
	_, err := first.API.AddVolume(s.ctx, api.AddVolume{Device: first.OtherPath.Path, Name: lab.OtherVolume, Format: "xfs"})
	labtest.Check(t, err)
	labtest.Check(t, s.Export(s.ctx, lab.OtherVolume+"/disk.img", healthyTarget, arrayImageSize))
	_, err = lab.QemuIO(s.ctx, first.URL(lab.ClusterTarget), "write -P 1 0 4k")
	labtest.Check(t, err)
	for _, f := range []arrayFault{
		{name: "errors", begin: s.CutArray, end: s.RestoreArray},
		{name: "pause", begin: s.PauseArray, end: s.ResumeArray},
	} {
		labtest.Check(t, s.Stop())
		labtest.Check(t, f.begin())
		began := time.Now()
		s.start(s.Nodes...)
		for _, n := range s.Nodes {
			_, err := lab.QemuIO(s.ctx, n.URL(healthyTarget), "write 0 4k")
			labtest.Check(t, err)
		}
		t.Logf("%s: the healthy volume serves %v after the start", f.name, time.Since(began).Round(100*time.Millisecond))
		bars.Promise(t, "the start", time.Since(began), startLimit)
		incarnations := s.incarnations()
		time.Sleep(3 * time.Second) // time for elections that must not happen
		for _, n := range s.Nodes {
			if log := n.Log(); strings.Contains(log, "could not take over") || strings.Contains(log, "volume repair") {
				t.Errorf("%s: %s was elected without a readable disk", f.name, n.Name)
			}
		}
		labtest.Check(t, f.end())
		s.expectLUNsSoon(f.name)
		s.expectNobodyFenced(incarnations)
	}
}

// TestArrayPauseHasALimit expects an error for the hosts after storage.array_pause, and a recovery all the same.
func TestArrayPauseHasALimit(t *testing.T) {
	s := openArraySite(t)
	s.serve(lab.ClusterConfig{})
	labtest.Check(t, s.Stop())
	for _, n := range s.Nodes {
		text, err := os.ReadFile(n.ConfigPath)
		labtest.Check(t, err)
		text = bytes.Replace(text, []byte("[storage]\n"), []byte("[storage]\narray_pause = \"5s\"\n"), 1)
		labtest.Check(t, os.WriteFile(n.ConfigPath, text, 0o600))
	}
	s.start(s.Nodes...)
	incarnations, n := s.incarnations(), s.Nodes[0]
	d := s.hosts.openQEMU(n, lab.ClusterTarget)
	labtest.Check(t, d.write(0, 1))
	labtest.Check(t, s.CutArray())
	cut := time.Now()
	if err := d.check(0, 1); err == nil || !strings.Contains(err.Error(), "NOT READY") || time.Since(cut) < 5*time.Second {
		t.Errorf("a read after %v: %v", time.Since(cut), err)
	}
	bars.Promise(t, "the error", time.Since(cut), 25*time.Second)
	labtest.Check(t, s.RestoreArray())
	back := time.Now()
	s.awaitWhole()
	labtest.Check(t, lab.Poll(resumeLimit-time.Since(back), func() error { return d.check(0, 1) }))
	s.expectNobodyFenced(incarnations)
}
