package roles

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/internal/limittest"
)

func TestFailbackRepairsACorruptPrimary(t *testing.T) {
	s := newScenario(t)
	s.a.record.Keep = "5"
	s.corrupt(s.a)
	s.must(s.a, verifyNow)
	s.expect(s.a.record.Verified.Differed == 1 && len(s.b.record.Pins) == 1, "one difference, and one pin")
	s.must(s.b, failOverTo(s.b.record.stored(s.b.record.Pins[0].Stored).Name()))
	s.pass(time.Minute)
	s.must(s.a, release)
	s.replicate(s.b)
	s.must(s.a, planned)
	s.expect(s.a.rot == 0, "the good copy has come home")
}

func TestScheduledVerificationRepairsWithTheNextPoint(t *testing.T) {
	s := newScenario(t)
	s.a.record.VerifyEvery = 90 * time.Minute
	s.corrupt(s.b)
	s.pass(80 * time.Minute)
	s.expect(len(s.b.record.Pins) == 0, "nothing is compared before its time")
	s.pass(50 * time.Minute)
	v := s.a.record.Verified
	s.expect(v.Differed == 1 && v.Failed == 0 && s.b.whole(s.b.record.Newest().Stored).rot == 0, "a repair")
	s.expect(!s.b.record.Verified.Ended.IsZero() && len(s.b.record.Suspect) == 0, "the standby knows of it")
}

func TestPinsOfAReplicaAreBounded(t *testing.T) {
	s := newScenario(t)
	limittest.Fill(t, MaxPins, "replica unpin", func(int) error { return s.do(s.b, pinPoint(s.replicate(s.a))) })
	s.expect(len(s.b.record.Points) == MaxPins+1, "the pinned points and the newest")
	s.refused(s.b, deletePoint(s.b.record.Points[0].Name(), false), "is pinned")
}

func TestTestedPointAndTemporaryPinExpireAfterwards(t *testing.T) {
	s := newScenario(t)
	s.b.record.Tested = s.show(s.b).Newest
	s.replicate(s.a)
	pin := Pin{Stored: s.b.record.Shared, Reason: string(api.PinLost), Until: s.now.Add(s.b.skew + time.Hour)}
	s.must(s.b, func(ctx context.Context, e *Engine) error { return e.Pin(ctx, pin) })
	s.pass(2 * time.Minute)
	s.replicate(s.a)
	s.expect(len(s.b.record.Points) == 3, "both stay")
	s.b.record.Tested = ""
	s.pass(2 * time.Hour)
	s.expect(len(s.b.record.Points) == 1, "both have expired")
}

func TestPlannedFailoverToAFullStandbyChangesNothing(t *testing.T) {
	s := newScenario(t)
	s.b.refuses = func(Point) error { return api.Errorf(api.Full, "no room") }
	s.refused(s.b, planned, "no room")
	s.roles(primary, standby)
}

func TestPrimaryReclaimsSpace(t *testing.T) {
	s := newScenario(t)
	s.a.record.Keep, s.b.record.Keep = "9", "9"
	s.replicate(s.a)
	s.a.used, s.cut = 95, true
	s.refused(s.a, runNow, "injected")
	s.expect(len(s.a.record.Points) == 3, "nothing goes while the standby may be lost")
	s.refused(s.a, runNow, "injected") // so the point before is never sent
	s.cut = false
	s.pass(time.Minute)
	s.expect(len(s.a.record.Points) == 1 && len(s.b.record.Points) >= 3, "only the base stays")
	s.onlyDifferencesTravelled()

	s.a.used, s.cut = 101, true
	s.pass(150 * time.Minute)
	s.expect(len(s.a.record.Points) == 2, "the base outlasts a short outage")
	s.pass(time.Hour)
	s.expect(len(s.a.record.Points) == 1, "but not a long outage")
	s.cut = false
	s.replicate(s.a)
}

func TestAdoptedSiteStaysStale(t *testing.T) {
	s := newScenario(t)
	s.must(s.b, failOverTo(""))
	s.pass(time.Minute)
	s.cut = true
	s.a.saves = []State{Carried(&s.a.record.State)}
	s.restore(s.a)
	s.pass(time.Minute)
	s.roles(stale, primary)
}

func TestFailbackToARebuiltSite(t *testing.T) {
	for name, oldCopies := range map[string]bool{"empty": false, "old copies": true} {
		t.Run(name, func(t *testing.T) {
			s := newScenario(t)
			s.cut = true
			s.must(s.b, failOverTo(""))
			s.write(s.b)
			s.rejoin(s.a, oldCopies)
			s.cut = false
			s.pass(time.Minute)
			if oldCopies {
				s.roles(stale, primary)
				s.must(s.a, release)
			}
			s.replicate(s.b)
			s.expect(len(s.a.record.Past) == 1 && slices.Equal(s.a.record.Past, s.b.record.Past), "the same history")
			s.write(s.b)
			written := s.b.liveContent()
			s.must(s.a, planned)
			s.roles(primary, standby)
			s.expect(s.a.liveContent() == written, "every write has returned")
		})
	}
}

func TestRelocationFromALostVolumeMakesASiteStale(t *testing.T) {
	s := newScenario(t)
	clear(s.a.points)
	s.relocate(s.a)
	s.pass(time.Minute)
	s.roles(stale, standby)
}

// A primary of release 0.7 sends no point ahead, so a conflict has to be found before the request.
func TestPlannedFailoverChecksBeforeItAsks(t *testing.T) {
	s := newScenario(t)
	s.b.live[0] = &simImage{}
	s.refused(s.b, planned, "in the way")
	s.expect(s.a.record.CatchUp == 0, "the primary was not asked")
}

func TestAdoptedSiteRemembersItsRelease(t *testing.T) {
	s := newScenario(t)
	s.cut = true
	s.must(s.a, release)
	s.must(s.a, deletePoint(s.a.record.final().Name(), true))
	s.a.saves = []State{Carried(&s.a.record.State)}
	s.restore(s.a)
	s.pass(time.Minute)
	s.roles(standby, standby)
}

func TestCorruptPointIsNoBaseAfterItsRepair(t *testing.T) {
	s := newScenario(t)
	s.a.record.Keep = "5"
	s.corrupt(s.b)
	s.must(s.a, verifyNow)
	s.onlyDifferencesTravelled()
	s.must(s.b, deletePoint(s.show(s.b).Newest, true))
	s.replicate(s.a)
	s.expect(s.b.whole(s.b.record.Newest().Stored).rot == 0, "the corruption has not returned")
}

func TestAdoptedSiteKeepsItsFinalPoint(t *testing.T) {
	s := newScenario(t)
	s.cut = true
	s.must(s.a, release)
	s.a.record.Displaced, s.cut = "adopted", false
	s.refused(s.b, planned, "at the adopting site")
	s.must(s.a, planned)
}

func TestFailoverChoosesAnUnverifiedPointOnlyOnRequest(t *testing.T) {
	s := newScenario(t)
	s.b.record.Keep = "5"
	older, newer := s.show(s.b).Newest, s.replicate(s.a)
	s.cut = true
	s.b.points[s.b.record.Newest().Stored].condition = Unverified
	s.refused(s.b, failOverTo(""), "point "+newer+" is unverified, and newer than the intact point "+older)
	s.refused(s.b, failOverTo(newer), "--unverified")
	s.pass(time.Minute)
	s.expect(s.show(s.b).Newest == older, "it does not count as the newest")
	s.must(s.b, func(ctx context.Context, e *Engine) error {
		return e.Failover(ctx, api.FailoverReplica{Unplanned: true, KeepIdentity: true, Unverified: true})
	})
	s.expect(s.b.liveContent() == s.a.liveContent(), "the newer point is served")
}

func TestUnverifiedPointsNeverExpire(t *testing.T) {
	s := newScenario(t)
	first := map[*simSite]string{}
	for _, site := range s.sites {
		first[site] = site.record.Points[0].Stored
		site.points[first[site]].condition = Unverified
	}
	s.cut = true
	s.write(s.a)
	s.refused(s.a, runNow, "injected")
	s.cut = false
	s.replicate(s.a)
	s.replicate(s.a)
	s.a.used, s.cut = 101, true
	s.pass(5 * time.Hour)
	for site, stored := range first {
		s.expect(site.points[stored] != nil, "it outlasts the retention and a full volume")
	}
	s.expect(!s.a.record.CanSpare(first[s.a]), "a thick image does not get its space")
	s.expect(s.a.record.CheckDelete(false) != nil, "the replica is deleted only by force")
}

// A repair has dropped a manifest, and a restored database does not know the point.
func TestPointWithoutManifestIsKept(t *testing.T) {
	s := newScenario(t)
	const stray = "1.1_lost"
	s.b.points[stray] = &simPoint{condition: Partial}
	s.replicate(s.a)
	s.pass(2 * time.Hour)
	named := func(text string) bool { return strings.Contains(text, "--point "+stray) }
	s.expect(s.b.points[stray] != nil && slices.ContainsFunc(s.show(s.b).Warnings, named), "it is kept and reported")
	s.expect(s.b.record.CheckDelete(false) != nil, "the replica is deleted only by force")
	s.refused(s.b, deletePoint(stray, false), "--force")
	s.must(s.b, deletePoint(stray, true))
	s.expect(s.b.points[stray] == nil && len(s.b.record.Stray) == 0, "it is deleted on request")
}
