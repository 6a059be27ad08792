package roles

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"lunar/appliance/api"
)

// corruption has a bit for each block that has changed unnoticed. No difference between points shows it.
type corruption uint64

// TestRecoverySimulation adds corruption, verifications, pins, full volumes, and sites that are reinstalled, rebuilt or
// relocated.
func TestRecoverySimulation(t *testing.T) {
	simulateSeeds(t, true, "mismatch", "reclaimed", "reinstalled", "rebuilt", "rebuilt with old copies", "relocated",
		"planned failover")
}

func (w *simWorld) recoveryEvents() []func(*simSite) {
	for _, s := range w.sites {
		s.record.VerifyEvery = time.Duration(w.rand.IntN(3)) * time.Minute
	}
	all := []func(*simSite){w.corrupt, w.verify, w.pin, w.fillVolume, w.reinstall, w.rebuild, w.relocate}
	return slices.DeleteFunc(all, func(func(*simSite)) bool { return w.chance(400) })
}

// corrupt changes a block that all points and images of a site share.
func (w *simWorld) corrupt(s *simSite) {
	block := corruption(1) << w.rand.IntN(64)
	s.rot ^= block
	for _, p := range s.points {
		p.rot ^= block
	}
}

func verifyNow(ctx context.Context, e *Engine) error {
	v, err := e.Verify(ctx)
	if err == nil && v.Failed > 0 {
		return fmt.Errorf("%q", v.Findings)
	}
	return err
}

func pinPoint(name string) func(context.Context, *Engine) error {
	return func(ctx context.Context, e *Engine) error {
		p, err := e.Find(ctx, name, false)
		if err != nil {
			return err
		}
		return e.Pin(ctx, Pin{Stored: p.Stored, Reason: string(api.PinManual)})
	}
}

func (w *simWorld) verify(s *simSite)     { w.command(s, "verify", verifyNow) }
func (w *simWorld) pin(s *simSite)        { w.command(s, "pin", pinPoint(w.anyPoint(s))) }
func (w *simWorld) fillVolume(s *simSite) { s.used = []int64{0, 95, 101}[w.rand.IntN(3)] }

// reinstall loses a site's database, and adopts the replica from its volume.
func (w *simWorld) reinstall(s *simSite) {
	if p := s.record.last(s.record.current); p == nil || s.whole(p.Stored) == nil || w.chance(500) {
		return
	}
	w.seen["reinstalled"]++
	s.saves = []State{Carried(&s.record.State)}
	w.restore(s)
	s.saves = nil
}

// rebuild destroys a site, and lets the other site give it the replica again.
func (w *simWorld) rebuild(s *simSite) {
	if s.other.record.Role != primary || w.chance(500) {
		return
	}
	w.rejoin(s, s.other.record.Head.Number > 1 && w.chance(500))
}

// rejoin gives a site an empty volume, or a volume with images from an old backup, and the state of a new record.
func (w *simWorld) rejoin(s *simSite, oldCopies bool) {
	w.seen["rebuilt"]++
	s.simVolume = simVolume{points: map[string]*simPoint{}}
	s.owed = 0
	s.saves = []State{NewStandby()}
	if oldCopies {
		w.seen["rebuilt with old copies"]++
		backup := s.other.liveContent() & (1<<w.rand.IntN(w.written) - 1)
		s.live = [2]*simImage{{content: backup & ofImage[0]}, {content: backup & ofImage[1]}}
		s.saves = []State{NewStale(&simTask{simWorld: w})}
		if s.other.record.supersededBy(Standing{Role: stale, Head: s.saves[0].Head}) {
			w.fail("the old copies at %s would displace the primary", s.name)
		}
	}
	w.restore(s)
}

// relocate moves a primary's images to a volume without points.
func (w *simWorld) relocate(s *simSite) {
	if s.record.Role != primary || s.isBehind() || s.record.CheckDelete(false) != nil || s.owed&^s.liveContent() != 0 {
		return
	}
	w.killAll(s) // the record refuses the engines of the former volume
	w.log("%s relocates", s.name)
	w.seen["relocated"]++
	former := map[string]Condition{}
	for name, p := range s.points {
		former[name] = p.condition
	}
	s.record.State = s.record.Relocated(former, &simTask{simWorld: w})
	s.record.Revision++
	s.points, s.saves = map[string]*simPoint{}, nil
}

func (t *simTask) checkPins(before *Record) {
	r := &t.site.record
	for _, pin := range before.Pins {
		if before.stored(pin.Stored) != nil && r.stored(pin.Stored) == nil && !t.forces && pin.Until.IsZero() {
			t.fail("%s has lost the pinned point %s", t.site.name, pin.Stored)
		}
	}
	if len(r.Suspect) > len(before.Suspect) {
		t.seen["mismatch"]++
		if !slices.ContainsFunc(r.Pins, func(p Pin) bool { return p.Reason == string(api.PinMismatch) }) {
			t.fail("%s asks for a repair without keeping its own copy", t.site.name)
		}
	}
	if !r.Reclaimed.Equal(before.Reclaimed) {
		t.seen["reclaimed"]++
	}
}

func (w *simWorld) healByVerifying(first *simSite) {
	first.record.Verifying = Verification{} // it may have passed a block before that was corrupted
	first.record.Revision++
	w.must(first, verifyNow)
	far := first.other
	if p := far.record.Newest(); p == nil || far.whole(p.Stored).rot != first.rot {
		w.fail("a verification has left the standby different")
	}
	far.record.Pins = nil
	far.record.Revision++
}

// Checksums has a slice for each of two images.
func (t *simTask) Checksums(ctx context.Context, p Point, key string, offset int64) ([]Extent, error) {
	for _, next := range []string{"0", "1"} {
		if next > key || next == key && offset == 0 {
			return t.Recompute(ctx, p, []Extent{{Key: next, Len: 1}})
		}
	}
	return nil, nil
}

func (t *simTask) Recompute(_ context.Context, p Point, extents []Extent) (own []Extent, _ error) {
	err := t.io("checksums of " + p.Stored)
	on := t.site.whole(p.Stored)
	if on == nil {
		return nil, errGone
	}
	for _, x := range extents {
		mask := ofImage[x.Key[0]-'0']
		x.Sum = fmt.Sprint(on.content&mask, on.rot&corruption(mask))
		own = append(own, x)
	}
	return own, err
}

func (t *simTask) Compare(_ context.Context, c Comparison) (Verdicts, error) {
	return remote(t, "compare", c, (*Engine).Compare)
}
