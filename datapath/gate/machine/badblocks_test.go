package machine

import (
	"slices"
	"testing"
)

// writeLog is md's write of its bad-block log.
func (s *script) writeLog(l Leg, tag Tag, entries ...Extent) {
	s.SetLog(l, entries)
	s.write(l, tag, logAt)
}

// stores checks the log that a gate is writing, and lets the copy answer.
func (s *script) stores(l Leg, want ...Extent) {
	s.t.Helper()
	if got := s.Log(l); !slices.Equal(got, want) {
		s.t.Fatalf("wrong state: the log is %v, want %v", got, want)
	}
	s.Answered(l, LogTag, OK)
}

var (
	firstPage  = Extent{0, pageSize}
	thirdPage  = Extent{2 * pageSize, pageSize}
	threePages = Extent{0, 3 * pageSize}
)

func TestWriteOfABadBlockWaitsForTheLog(t *testing.T) {
	s := newScript(t, testLimits, threePages)
	s.write(a, 1, pageSize)
	s.done(a, 1, OK, "log a")
	s.stores(a, firstPage, thirdPage)
	s.expect("ok a1")

	s.writeLog(a, 1, threePages) // md made this version before it saw the answer
	s.expect("ok a1")

	s.write(c, 1, pageSize) // it may be garbage, since c is not covered
	s.done(c, 1, OK, "ok c1")
}

func TestWriteFailsIfTheLogIsNotStored(t *testing.T) {
	s := newScript(t, testLimits, firstPage)
	s.write(b, 1, 0)
	s.done(b, 1, OK, "log b")
	s.Answered(b, LogTag, IOError)
	s.expect("drop b")
	s.Dropped(b, Recorded)
	s.expect("disconnect b", "error b1")
}

func TestOnlyALaterErrorReturnsASectorToTheLog(t *testing.T) {
	s := newScript(t, testLimits)
	s.failRead(a, 0, pageSize, "medium a9")
	s.Request(a, 2, Request{Op: Read, Length: pageSize})
	s.expect("forward a2")
	s.write(a, 1, 0)
	s.done(a, 1, OK, "ok a1")
	s.Answered(a, 2, MediumError)
	s.writeLog(a, 1, firstPage)
	s.expect("medium a2", "ok a1")

	s.failRead(a, 0, pageSize, "medium a9")
	s.writeLog(a, 1, firstPage)
	s.expect("log a")
	s.stores(a, firstPage)
	s.expect("ok a1")
}

func TestLogIsErasedAfterTheSuperblockThatGivesItUp(t *testing.T) {
	s := newScript(t, testLimits, firstPage)
	s.SetLog(c, nil)
	s.write(c, 1, logAt-pageSize)
	s.done(c, 1, OK, "log c")
	s.stores(c)
	s.expect("ok c1")
}

func TestFullLogKeepsItsEntries(t *testing.T) {
	s := newScript(t, testLimits, threePages, Extent{chunk, pageSize})
	s.write(a, 1, pageSize)
	s.done(a, 1, OK, "ok a1")
}

// lostEverywhere returns a machine whose current copies have both failed to read the first page.
func lostEverywhere(t *testing.T) *script {
	s := newScript(t, testLimits)
	s.failRead(a, 0, pageSize, "medium a9")
	s.failRead(b, 0, pageSize, "medium b9")
	return s
}

func TestGarbageOfAResyncEndsTheTerm(t *testing.T) {
	s := lostEverywhere(t)
	s.write(b, 1, 0)
	s.after(2*testLimits.Timeout+1, "end b")
}

func TestLuckyReadDoesNotLetGarbagePass(t *testing.T) {
	s := lostEverywhere(t)
	s.Request(a, 1, Request{Op: Read, Length: pageSize})
	s.done(a, 1, OK, "ok a1")
	s.write(b, 1, 0)
	s.after(2*testLimits.Timeout+1, "end b")
}

func TestHostsWriteOfALostSectorPasses(t *testing.T) {
	s := lostEverywhere(t)
	s.write(b, 1, 0)
	s.after(2)
	s.write(a, 1, 0)
	s.expect("forward b1", "forward a1")
}

func TestRepairFromAThirdCopyPasses(t *testing.T) {
	s := lostEverywhere(t)
	s.Request(c, 1, Request{Op: Read, Length: pageSize})
	s.done(c, 1, OK, "ok c1")
	s.write(b, 1, 0)
	s.expect("forward b1")
}
