package reflink

import (
	"cmp"
	"time"
)

// XFS locks a file for each step of a clone, and a command may wait for that lock several times. So steps shrink on a
// slow disk or a busy CPU.
//
// A step first waits for the file's direct I/O, however few extents it clones. Smaller steps would only drain the
// file's queue more often. The kernel does not report that wait, so a step of a single extent measures it now and then.
const (
	slowCloneStep = 5 * time.Millisecond
	minCloneStep  = 16
	stepsPerProbe = 16 // at least
)

// cloneStepper chooses the sizes of a clone's steps.
type cloneStepper struct {
	extents   int
	wait      time.Duration // for the file's lock, as the last probes have found it
	probing   bool          // the next step measures the wait
	nextProbe int           // steps until another probe is allowed
}

func newCloneStepper() *cloneStepper { return &cloneStepper{extents: StepExtents} }

// budget returns the number of extents for the next step.
func (s *cloneStepper) budget() int {
	if s.probing {
		return 1
	}
	return s.extents
}

// record takes the duration of a step. Its own work may take slowCloneStep, or twice the wait, which varies widely.
func (s *cloneStepper) record(took time.Duration) {
	if s.probing {
		s.wait = (cmp.Or(s.wait, took) + took) / 2
		s.probing = false
		s.nextProbe = stepsPerProbe
		return
	}
	s.nextProbe--
	s.probing = took > slowCloneStep && s.nextProbe <= 0
	if work, limit := took-s.wait, max(slowCloneStep, 2*s.wait); work > limit {
		s.extents = max(minCloneStep, int(time.Duration(s.extents)*limit/work))
	} else {
		s.extents = min(StepExtents, s.extents+minCloneStep)
	}
}
