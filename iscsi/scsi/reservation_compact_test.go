package scsi

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"lunar/internal/seeds"
)

type compactStore struct {
	ReservationStore
	allRead bool
}

func (s compactStore) AllReadCompact() bool { return s.allRead }

// registeredHosts returns a state with a registration for each path of each host.
func registeredHosts(hosts, paths int, name func(host int) string) *reservationState {
	r := &reservationState{revision: 7}
	for host := range hosts {
		node := name(host)
		for path := range paths {
			port := fmt.Sprintf("%s%s40000137%04x", node, isidSeparator, path)
			r.set(nexusID{port, "iqn.2026-01.example:t", uint16(path + 1)}, uint64(host+1))
		}
	}
	return r
}

func windowsName(host int) string {
	return fmt.Sprintf("iqn.1991-05.com.microsoft:hv%03d.corp.example.com", host)
}

func randomName(random *rand.Rand, length, letters int) string {
	name := make([]byte, length)
	for i := range name {
		name[i] = 'a' + byte(random.IntN(letters))
	}
	return string(name)
}

// Both forms carry the same state and the same effects, after any commands.
func TestCompactRecordEqualsPlainRecord(t *testing.T) {
	read := func(p []byte) *reservationRecord {
		_, rec, err := readReservations(Saved{Record: p})
		if err != nil {
			t.Fatal(err)
		}
		slices.SortFunc(rec.Notices, func(a, b attentionRecord) int {
			return cmp.Or(a.id().compare(b.id()), cmp.Compare(a.About, b.About))
		})
		return rec
	}
	for _, seed := range seeds.List(t, 20) {
		random := rand.New(rand.NewPCG(seed, 0))
		r := registeredHosts(8, 2, func(int) string { return randomName(random, 1+random.IntN(5), 2) })
		r.set(nexusID{"without-isid", "iqn.2026-01.example:other", 0xFFFF}, 1<<63)
		nexuses := r.others(nexusID{})
		for range 100 {
			sender := nexuses[random.IntN(len(nexuses))]
			next, fx, _ := r.apply(&reservationRequest{
				action: reservationAction(random.IntN(8)), nexus: sender, kind: allTypes[random.IntN(len(allTypes))],
				key: r.key(sender), actionKey: random.Uint64N(4), destination: nexuses[0], unregister: seed%2 == 0,
			})
			rec := next.sharedRecord(&fx)
			if plain, compact := read(encodeRecord(rec)), read(encodeCompact(rec)); !reflect.DeepEqual(plain, compact) {
				t.Fatalf("LUNAR_SEED=%d: %+v comes back as %+v", seed, plain, compact)
			}
			added := slices.ContainsFunc(next.registrants, func(g registrant) bool { return !r.registered(g.nexus) })
			if next.addsTo(r) != added {
				t.Fatalf("LUNAR_SEED=%d: addsTo is not %t", seed, added)
			}
			r = next
		}
	}
}

func TestRecordSizes(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 0))
	unrelated := func(int) string { return randomName(random, iscsiNameBytes, 26) }
	stored := registeredHosts(64, 6, windowsName)
	stored.compact = true
	for _, x := range []struct {
		state            *reservationState
		allRead, compact bool
		most             int
	}{
		{registeredHosts(8, 6, windowsName), true, false, smallRecord},
		{registeredHosts(64, 6, windowsName), true, true, 3500},
		{registeredHosts(64, 6, windowsName), false, false, 60 << 10},
		{stored, false, true, 3500},
		{registeredHosts(128, 32, windowsName), true, true, 28 << 10},
		{registeredHosts(900, 4, unrelated), true, true, 240 << 10},
		{registeredHosts(900, 4, unrelated), false, true, 240 << 10},
	} {
		p := x.state.sharedRecord(&reservationEffects{}).encodeFor(compactStore{allRead: x.allRead})
		if (Saved{Record: p}).IsCompact() != x.compact || len(p) > x.most {
			t.Errorf("%d registrations: %d bytes that begin with %q", len(x.state.registrants), len(p), p[0])
		}
	}
}

// Beside an older server, effects that do not fit are left to the reader.
func TestPlainRecordDropsOversizedEffects(t *testing.T) {
	r := registeredHosts(128, 32, windowsName)
	sender := r.registrants[0]
	r.setReservation(sender.nexus, writeExclusiveAll)
	next, fx, _ := r.apply(&reservationRequest{
		action: actionPreemptAbort, nexus: sender.nexus, key: sender.key, kind: writeExclusive,
	})
	saved := Saved{Record: next.sharedRecord(&fx).encodeFor(compactStore{}), Revision: r.revision + 1}
	got, err := restoreReservations(saved)
	if err != nil || saved.IsCompact() || len(saved.Record) > maxPlainRecord {
		t.Fatalf("%d bytes, %v", len(saved.Record), err)
	}
	if saved.FollowsWithoutAborts(r.revision) || !slices.Equal(r.effectsTowards(got).aborts, fx.aborts) {
		t.Error("the reader would miss aborts")
	}
}
