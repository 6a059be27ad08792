package machine

import (
	"fmt"
	"testing"
)

// fill sends writes with the tags from 0 to n-1, and lets the machine forward what it will.
func (s *script) fill(l Leg, n int, offset int64) {
	for tag := range Tag(n) {
		s.write(l, tag, offset)
	}
	s.Outputs()
	s.Checked(s.inSync)
	s.Outputs()
}

func TestDeepQueueIsNoTimeout(t *testing.T) {
	for queueTimeout, ticks := range map[int]int{0: testLimits.Timeout + 1, 17: 2} {
		limits := testLimits
		limits.QueueTimeout = queueTimeout
		s := newScript(t, limits)
		s.fill(b, 5, 0)
		for tag := range Tag(4) {
			s.after(limits.Timeout)
			s.Answered(b, 4-tag, OK)
			s.expect(fmt.Sprint("ok b", 4-tag))
		}
		s.after(ticks, "drop b")
	}
}

func TestLaterAnswersDoNotHideAHungRequest(t *testing.T) {
	s := newScript(t, testLimits)
	s.fill(b, 1, 0)
	s.after(1)
	for range testLimits.Timeout - 1 {
		s.write(b, 1, 0)
		s.expect("forward b1")
		s.after(1)
		s.Answered(b, 1, OK)
		s.expect("ok b1")
	}
	s.after(1, "drop b")
}

func TestWindowBoundsACopysQueue(t *testing.T) {
	limits := testLimits
	limits.Window = 2 * pageSize
	s := newScript(t, limits)
	for tag := range Tag(4) {
		s.write(a, tag, 0)
	}
	s.Request(a, 4, Request{Op: Discard, Length: chunk})
	s.expect("forward a0", "forward a1", "forward a4")
	s.Answered(a, 1, OK)
	s.expect("ok a1", "forward a2")
}

func TestLegWithoutATagForItsBitsGetsTheMarkAtOnce(t *testing.T) {
	s := newScript(t, testLimits)
	s.fill(a, Depth-1, clean)
	s.after(1)
	s.write(a, Depth-1, clean)
	s.after(1, "mark")
}

func TestHungLegWithoutATagCausesNoMark(t *testing.T) {
	s := newScript(t, testLimits)
	s.fill(b, Depth, 0)
	s.writeBits(a, 1, 1)
	s.done(a, 1, OK, "ok a1")
	s.write(a, 1, clean)
	s.after(5, "drop b")
}
