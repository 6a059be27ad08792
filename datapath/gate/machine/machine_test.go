package machine

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

const (
	a Leg = iota
	b
	c
)

const (
	chunk = 1 << 20
	bits  = 16 * chunk // the offset of the bitmap, which has two bytes
	logAt = bits + 2*pageSize
	clean = 8 * chunk // the bits of the chunks before it are set at first
)

var testLimits = Limits{Timeout: 4, DiscardTimeout: 20, BitWait: 2, Retry: 2, Patience: 9, BadBlocks: 2}

type script struct {
	*Machine
	t      *testing.T
	inSync Legs
}

// newScript returns a machine with the current copies a and b, and the copy c that is not current.
func newScript(t *testing.T, limits Limits, bad ...Extent) *script {
	s := &script{Machine: New(limits), t: t, inSync: Legs(0).With(a).With(b)}
	for _, l := range []Leg{a, b, c} {
		s.Attach(l, Copy{
			DataSize: bits, ChunkSize: chunk, BitsOffset: bits, Bits: []byte{0xff}, LogOffset: logAt, BadBlocks: bad,
			Current: l != c,
		})
	}
	return s
}

func (o Output) String() string {
	kind := strings.Fields("forward probe log answer check drop mark reconnect disconnect end")[o.Kind]
	switch o.Kind {
	case Forward:
		return fmt.Sprintf("%s %c%d", kind, 'a'+o.Leg, o.Tag)
	case Answer:
		return fmt.Sprintf("%s %c%d", []string{"ok", "medium", "error"}[o.Result], 'a'+o.Leg, o.Tag)
	case Check, Mark:
		return kind
	}
	return fmt.Sprintf("%s %c", kind, 'a'+o.Leg)
}

// expect answers each Check, and compares the other outputs.
func (s *script) expect(want ...string) {
	s.t.Helper()
	var got []string
	for outputs := s.Outputs(); len(outputs) > 0; outputs = s.Outputs() {
		for _, o := range outputs {
			if o.Kind == Check {
				s.Checked(s.inSync)
			} else {
				got = append(got, o.String())
			}
		}
	}
	if !slices.Equal(got, want) {
		s.t.Fatalf("wrong outputs: %q, want %q", got, want)
	}
}

// after expects no output before the last of n ticks.
func (s *script) after(n int, want ...string) {
	s.t.Helper()
	for range n {
		s.expect()
		s.Tick()
	}
	s.expect(want...)
}

func (s *script) is(l Leg, state State, cause Cause) {
	s.t.Helper()
	if got := s.Status(l); got.State != state || got.Cause != cause {
		s.t.Fatalf("wrong state: %+v, want %s %q", got, state, cause)
	}
}

func (s *script) write(l Leg, tag Tag, offset int64) {
	s.Request(l, tag, Request{Op: Write, Offset: offset, Length: pageSize})
}

func (s *script) writeBits(l Leg, tag Tag, second byte) {
	s.Request(l, tag, Request{Op: Write, Offset: bits, Length: 2, Data: []byte{0xff, second}})
}

// done forwards a request and lets the copy answer it.
func (s *script) done(l Leg, tag Tag, result Result, want ...string) {
	s.t.Helper()
	s.expect(Output{Kind: Forward, Leg: l, Tag: tag}.String())
	s.Answered(l, tag, result)
	s.expect(want...)
}

func (s *script) failRead(l Leg, offset, length int64, want string) {
	s.t.Helper()
	s.Request(l, 9, Request{Op: Read, Offset: offset, Length: length})
	s.done(l, 9, MediumError, want)
}

func (s *script) dropNow(l Leg) {
	s.Drop(l)
	s.Dropped(l, Recorded)
	s.Outputs()
}

func TestErrorsWaitForTheDrop(t *testing.T) {
	for _, l := range []Leg{b, c} {
		for _, r := range []struct {
			op     Op
			result Result
		}{{Write, IOError}, {Write, MediumError}, {Read, IOError}} {
			s, name := newScript(t, testLimits), string(rune('a'+l))
			s.Request(l, 1, Request{Op: r.op, Length: pageSize})
			s.done(l, 1, r.result, "drop "+name)
			if s.Cover(l) {
				t.Fatal("wrong state: a failing gate was covered")
			}
			s.Dropped(l, Unknown)
			s.after(2, "drop "+name)
			s.Dropped(l, Recorded)
			s.expect("disconnect "+name, "error "+name+"1")
			s.Request(l, 1, Request{Op: Read, Length: pageSize})
			s.expect("error " + name + "1")
			s.is(l, Failed, RequestFailed)
		}
	}
}

func TestBrokenSessionHoldsOnlyItsLeg(t *testing.T) {
	s := newScript(t, testLimits)
	s.write(b, 1, 0)
	s.expect("forward b1")
	s.Broken(b)
	s.write(b, 2, 0)
	s.write(a, 1, 0)
	s.expect("drop b", "forward a1")
	s.Dropped(b, Recorded)
	s.expect("disconnect b", "error b1", "error b2")
}

func TestWritesWaitWhileMDSkipsALeg(t *testing.T) {
	s := newScript(t, testLimits)
	s.inSync = s.inSync.Without(b)
	s.write(a, 1, 0)
	s.write(a, 2, bits+pageSize)
	s.Request(a, 3, Request{Op: Discard, Length: pageSize})
	s.Request(a, 4, Request{Op: Read, Length: pageSize})
	s.write(c, 1, 0)
	s.expect("forward a4", "drop b")
	s.is(b, Dropping, FailedByMD)
	s.Dropped(b, Recorded)
	s.expect("disconnect b", "forward a1", "forward a2", "forward a3", "forward c1")
}

func TestACheckServesOnlyEarlierWrites(t *testing.T) {
	s := newScript(t, testLimits)
	s.write(a, 1, 0)
	s.Outputs()
	s.write(a, 2, 0)
	s.Outputs()
	s.Checked(s.inSync)
	s.inSync = s.inSync.Without(b)
	s.expect("forward a1", "drop b")
}

func TestTermEndsIfMDSkipsTheLastCurrentCopy(t *testing.T) {
	s := newScript(t, testLimits)
	s.dropNow(b)
	s.inSync = Legs(0).With(c)
	s.write(c, 1, 0)
	s.expect("drop a")
	s.Dropped(a, LastCopy)
	s.expect("end a")
}

func TestCoverExtendsTheRules(t *testing.T) {
	s := newScript(t, testLimits)
	s.write(c, 1, clean)
	s.done(c, 1, OK, "ok c1")
	if !s.Cover(c) {
		t.Fatal("wrong state: a working gate was not covered")
	}
	s.write(a, 1, 0)
	s.expect("drop c")
}

func TestDataWaitsForItsBitsOnAllLegs(t *testing.T) {
	s := newScript(t, testLimits)
	s.write(a, 1, clean-1) // ends in a clean chunk
	s.expect()
	s.writeBits(a, 2, 1)
	s.done(a, 2, OK, "ok a2")
	s.writeBits(b, 2, 1)
	s.expect("forward b2")
	s.after(4) // a slow bitmap write is no reason for the mark
	s.Answered(b, 2, OK)
	s.expect("ok b2", "forward a1")

	s.writeBits(b, 2, 0)
	s.write(a, 3, clean)
	s.expect("forward b2")
}

func TestBitmapWritesKeepTheirOrder(t *testing.T) {
	s := newScript(t, testLimits)
	s.dropNow(b)
	s.writeBits(a, 1, 1)
	s.writeBits(a, 2, 0)
	s.write(a, 3, clean)
	s.done(a, 1, OK, "ok a1", "forward a2")
}

func TestNewChunkSizeVoidsTheBits(t *testing.T) {
	s := newScript(t, testLimits)
	s.SetChunkSize(a, chunk)
	s.write(a, 1, 0)
	s.done(a, 1, OK, "ok a1")
	s.SetChunkSize(a, 2*chunk)
	s.write(a, 1, 0)
	s.expect()
}

func TestMissingBitNeedsTheMark(t *testing.T) {
	s := newScript(t, testLimits)
	s.write(a, 1, clean)
	s.after(3, "mark")
	s.Marked(Unknown)
	s.after(2, "mark")
	s.Marked(Recorded)
	s.write(b, 1, clean+chunk)
	s.expect("forward a1", "forward b1")
}

func TestErrorThatCouldFillTheLogWaitsForTheDrop(t *testing.T) {
	s := newScript(t, testLimits)
	s.failRead(a, 0, chunk, "medium a9")
	s.failRead(a, 0, pageSize, "medium a9")
	s.write(a, 1, 0)
	s.done(a, 1, OK, "ok a1")
	s.failRead(a, 2*pageSize, pageSize, "medium a9")
	s.failRead(a, 2*pageSize, pageSize, "medium a9")
	s.failRead(b, pageSize, pageSize, "medium b9")
	s.failRead(a, pageSize, pageSize, "drop a")
	s.is(a, Dropping, TooManyBad)
	s.Dropped(a, LastCopy)
	s.expect("medium a9")
	want := []Extent{{pageSize, pageSize}, {2 * pageSize, pageSize}}
	if got := s.Status(a); got.MediumErrors != 5 || !slices.Equal(got.Unreadable, want) {
		t.Errorf("wrong state: %+v", got)
	}
}

func TestSlowCopyWorksUntilItIsDropped(t *testing.T) {
	s := newScript(t, testLimits)
	s.write(b, 1, 0)
	s.Tick() // before the forwarding
	s.expect("forward b1")
	s.after(5, "drop b")
	s.write(b, 2, 0)
	s.done(b, 2, OK, "ok b2")
	s.Dropped(b, Recorded)
	s.Answered(b, 1, OK)
	s.expect("disconnect b", "error b1")
}

func TestSlowLastCopyIsAwaited(t *testing.T) {
	s := newScript(t, testLimits)
	s.write(a, 1, 0)
	s.expect("forward a1")
	s.after(5, "drop a")
	for range testLimits.Patience {
		s.Dropped(a, LastCopy)
		s.is(a, Retrying, TimedOut)
		s.after(2, "drop a")
	}
	s.Answered(a, 1, OK)
	s.Dropped(a, LastCopy)
	s.expect("ok a1")
	s.is(a, Working, "")
}

func TestLastCopyGetsANewSession(t *testing.T) {
	s := newScript(t, testLimits)
	s.write(a, 1, 0)
	s.expect("forward a1")
	s.Broken(a)
	s.expect("drop a")
	s.Dropped(a, LastCopy)
	s.write(a, 2, 0)
	s.expect("reconnect a")
	s.Broken(a)
	s.after(2, "drop a", "reconnect a")
	s.Dropped(a, LastCopy)
	s.Connected(a)
	s.expect("forward a1", "forward a2")
	s.Answered(a, 1, OK)
	s.expect("ok a1")
	s.after(1)
	s.is(a, Working, "")
}

func TestLastCopyThatKeepsFailingEndsTheTerm(t *testing.T) {
	s := newScript(t, testLimits)
	s.write(a, 1, 0)
	var kinds []Kind
	for range 3 * testLimits.Patience {
		for _, o := range s.Outputs() {
			kinds = append(kinds, o.Kind)
			switch o.Kind {
			case Check:
				s.Checked(s.inSync)
			case Forward:
				s.Answered(a, 1, IOError)
			case Drop:
				s.Dropped(a, LastCopy)
			}
		}
		s.Tick()
	}
	if slices.Contains(kinds, Answer) || kinds[len(kinds)-1] != EndTerm {
		t.Errorf("wrong outputs: %v", kinds)
	}
}

func TestNothingFollowsTheEndOfTheTerm(t *testing.T) {
	for want, end := range map[string]func(*script){
		"end a": func(s *script) { s.Marked(TermOver) },
		"end b": func(s *script) { s.Detach(b) },
		"end c": func(s *script) { s.Lost(c) },
	} {
		s := newScript(t, testLimits)
		s.write(a, 1, 0)
		s.expect("forward a1")
		end(s)
		s.Answered(a, 1, OK)
		s.Request(a, 2, Request{Op: Read, Length: pageSize})
		s.expect(want)
		s.after(30)
	}
}

func TestDroppedLegCanBeReplaced(t *testing.T) {
	s := newScript(t, testLimits)
	s.dropNow(b)
	s.Lost(b)
	s.write(b, 1, 0)
	s.Detach(b)
	s.Attach(b, Copy{DataSize: bits, ChunkSize: chunk, BitsOffset: bits})
	s.expect()
	s.is(b, Working, "")
}

func TestDiscardsEndBeforeTheyAreAnswered(t *testing.T) {
	limits := testLimits
	limits.Discards = 1
	s := newScript(t, limits)
	s.Request(a, 1, Request{Op: Discard, Length: pageSize})
	s.Request(a, 2, Request{Op: Discard, Length: pageSize})
	s.write(a, 3, 0)
	s.expect("forward a1", "forward a3")
	s.Answered(a, 3, OK)
	s.Answered(a, 1, IOError)
	s.expect("ok a3", "ok a1", "forward a2")
	s.after(21, "drop a")
}

func TestIdleCopiesAreProbed(t *testing.T) {
	limits := testLimits
	limits.Probe = 8
	s := newScript(t, limits)
	s.after(8, "probe a", "probe b", "probe c")
	s.Answered(a, ProbeTag, MediumError)
	s.Answered(b, ProbeTag, IOError)
	s.expect("drop b")
	s.after(5, "drop c")
}

// failReads lets the last copy fail every read, and returns the answers to md and the end of the term.
func (s *script) failReads(ticks int, probe Result) (got []string) {
	for range ticks {
		for _, o := range s.Outputs() {
			switch o.Kind {
			case Forward:
				s.Answered(o.Leg, o.Tag, IOError)
			case Probe:
				s.Answered(o.Leg, ProbeTag, map[bool]Result{true: probe}[o.Leg == a])
			case Drop:
				s.Dropped(o.Leg, LastCopy)
			default:
				got = append(got, o.String())
			}
		}
		s.Tick()
	}
	return got
}

func TestFailingSectorOfTheLastCopyIsAMediumError(t *testing.T) {
	limits := testLimits
	limits.Probe = 8
	limits.Patience = 12
	for probe, want := range map[Result][]string{OK: {"medium a0", "medium a1", "medium a2"}, IOError: {"end a"}} {
		s := newScript(t, limits)
		var got []string
		for tag := range Tag(3) { // their failures overlap for longer than the gate's patience
			s.Request(a, tag, Request{Op: Read, Length: chunk})
			got = append(got, s.failReads(5, probe)...)
		}
		if got = append(got, s.failReads(30, probe)...); !slices.Equal(got, want) {
			t.Errorf("wrong outputs: %q, want %q", got, want)
		}
	}
}

func TestFailingCopyIsDroppedBeforeOneThatWasSlow(t *testing.T) {
	s := newScript(t, testLimits)
	s.fill(b, 1, 0)
	s.after(5, "drop b")
	s.Dropped(b, Unknown)
	s.Answered(b, 0, OK)
	s.Broken(a)
	s.expect("ok b0", "drop a")
	s.after(4)
	s.Dropped(a, Recorded)
	s.expect("disconnect a")
	s.after(1, "drop b")
}

func TestEarlierRefusalDoesNotAnswerTheCoordinator(t *testing.T) {
	s := newScript(t, testLimits)
	s.Broken(a)
	s.Drop(a)
	s.expect("drop a")
	s.Dropped(a, LastCopy)
	s.expect("drop a")
	s.is(a, Dropping, SessionBroken)
	s.Dropped(a, LastCopy)
	s.is(a, Retrying, SessionBroken)
}

func TestOnlyARecoveredCopyInheritsBadBlocks(t *testing.T) {
	for want, leaving := range map[string][]Leg{"drop b": {a}, "medium b9": {a, c}} {
		s := newScript(t, testLimits)
		s.failRead(a, 0, pageSize, "medium a9")
		s.failRead(a, pageSize, pageSize, "medium a9")
		for _, l := range leaving {
			s.dropNow(l)
			s.Detach(l)
		}
		s.failRead(b, 0, pageSize, want)
	}
}

func TestMetadataOfASmallerDiskNeedsNoBit(t *testing.T) {
	s := &script{Machine: New(testLimits), t: t, inSync: Legs(0).With(a).With(b)}
	for l, room := range map[Leg]int64{a: bits, b: 2 * bits} {
		s.Attach(l, Copy{DataSize: room, ChunkSize: chunk, BitsOffset: room, LogOffset: room + 2*pageSize, Current: true})
	}
	s.writeBits(a, 1, 1)
	s.done(a, 1, OK, "ok a1")
}
