package model

import (
	"errors"
	"sync/atomic"
	"testing"

	"lunar/appliance/cluster/records"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
)

// lunNumbers allocates the LUN numbers of a run. Fewer than twenty are in use at a time.
type lunNumbers struct {
	free   chan uint16
	reused [records.MaxLUNs]atomic.Bool // the number has belonged to another image
}

func newLUNNumbers() *lunNumbers {
	n := &lunNumbers{free: make(chan uint16, records.MaxLUNs)}
	for lun := range uint16(records.MaxLUNs) {
		n.free <- lun
	}
	return n
}

// take returns the number that has been free for longest, which is minutes: a node that was away
// may still have an old mapping.
func (n *lunNumbers) take() uint16 { return <-n.free }

func (n *lunNumbers) release(lun uint16) {
	n.reused[lun].Store(true)
	n.free <- lun
}

// rescanIfReused sends REPORT LUNS if a command was refused at a reused number. The target hides such a LUN from a
// session that knew the old image until the host rescans (connect.md, "Reuse a LUN number").
func (n *lunNumbers) rescanIfReused(s *session, lun uint16, result load.CommandResult) error {
	if !n.reused[lun].Load() || !errors.Is(resultOf(result), errNoUnit) {
		return nil
	}
	_, err := s.run(0, reportLUNsCommand())
	return err
}

// Only long runs use up the numbers, and only some of their sessions last until then.
func TestSessionOutlivesLUNNumber(t *testing.T) {
	r := newRun(t, 1, extraLimit, labtest.FaultTimings(t, patientLease))
	labtest.Check(t, r.startCluster(lab.ClusterConfig{Size: volumeSize}, populate))
	host := r.newWorker(nil)
	defer host.logOut()
	labtest.Check(t, host.createImages())
	labtest.Check(t, host.verifyThroughAllNodes())

	old := host.original(thinImage)
	labtest.Check(t, host.withdraw(old))
	for len(r.luns.free) > 0 {
		r.luns.take()
	}
	r.luns.release(old.lun)
	im, err := host.createImage(imageOrigin{name: "second.img"}, capacity, capacity)
	labtest.Check(t, err)

	// The new image is larger, so a successful read shows that a node has the new mapping.
	other := r.newWorker(nil)
	defer other.logOut()
	labtest.Check(t, r.insist("read the new image", func() error { return other.readEverywhere(im, im.all()) }))
	for _, n := range r.nodes {
		if err := host.read(n, im, im.all()); !errors.Is(err, errNoUnit) {
			t.Errorf("read through %s before the rescan: got %v, want %v", n.Name, err, errNoUnit)
		}
		labtest.Check(t, host.read(n, im, im.all()))
	}
}
