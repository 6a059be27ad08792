package roles

import (
	"fmt"
	"testing"
	"time"

	"lunar/appliance/api"
)

// arrive adds points of a term, each so long after the one before.
func arrive(r *Record, term int64, count int, gap time.Duration) {
	for range count {
		now := time.Unix(0, 0)
		if n := len(r.Points); n > 0 {
			now = r.Points[n-1].Arrived.Add(gap)
		}
		r.Serial++
		p := Point{Stored: fmt.Sprint(r.Serial), Serial: r.Serial, Arrived: now}
		p.Number, p.Seq = term, r.Serial
		r.Points = append(r.Points, p)
	}
}

func TestFloodOfPoints(t *testing.T) {
	r := &Record{Keep: "5"}
	arrive(r, 1, 5, 15*time.Minute)
	for range 100 {
		arrive(r, 1, 1, time.Second)
		r.expire(time.Time{})
	}
	if len(r.Points) != 10 || r.Points[0].Seq != 2 {
		t.Errorf("a flood that reaches one more minute leaves %s", summary(r))
	}
}

func TestBrokenPointExpiresByAgeAndTakesNoPlace(t *testing.T) {
	r := &Record{Keep: "2"}
	arrive(r, 1, 3, time.Hour)
	r.Points[1].Broken = true
	if r.expire(time.Time{}); len(r.Points) != 3 {
		t.Errorf("two whole points and a broken one leave %s", summary(r))
	}
	arrive(r, 1, 1, time.Hour)
	if r.expire(time.Time{}); len(r.Points) != 2 || r.Points[0].Seq != 3 {
		t.Errorf("one more leaves %s", summary(r))
	}
}

func TestBrokenPointExpiresOnceItIsSentAgain(t *testing.T) {
	r := &Record{Keep: "12"}
	arrive(r, 1, 2, time.Hour)
	again := r.Points[1]
	again.Stored, again.Serial = "again", again.Serial+1
	r.Points[1].Broken = true
	r.Points = append(r.Points, again)
	if r.expire(time.Time{}); len(r.Points) != 2 || r.Points[1].Stored != again.Stored {
		t.Errorf("it leaves %s", summary(r))
	}
}

func TestMostPoints(t *testing.T) {
	r := &Record{Keep: "within 1y"}
	arrive(r, 1, MaxPoints+5, time.Hour)
	r.expire(time.Time{})
	if n := len(r.Points); n != MaxPoints || r.Points[0].Seq != 1 || r.Points[n-1].Seq != r.Serial {
		t.Fatalf("%d points from %d to %d", n, r.Points[0].Seq, r.Points[n-1].Seq)
	}
	if err := r.checkRoom(); err != nil {
		t.Fatal(err)
	}
	for term := range int64(MaxPoints + sparePoints) {
		arrive(r, 2+term, 1, time.Hour)
	}
	if r.expire(time.Time{}); api.CodeOf(r.checkRoom()) != api.Full {
		t.Errorf("there is room beside %d points that have diverged", len(r.Points))
	}
}

func TestCheckKeep(t *testing.T) {
	for keep, ok := range map[string]bool{
		DefaultPrimaryKeep: true, DefaultStandbyKeep: true, "all": false, "400 last, 100 daily": false, "often": false,
	} {
		if err := CheckKeep(keep); (err == nil) != ok {
			t.Errorf("%q: %v", keep, err)
		}
	}
}

func TestGarbageIsNamedUntilItIsGone(t *testing.T) {
	r := &Record{}
	for i := range 3 * keptGarbage {
		r.Garbage = append(r.Garbage, fmt.Sprint(i))
	}
	r.reconcile(nil, map[string]Condition{"3": Whole}, SystemClock{})
	if len(r.Garbage) != keptGarbage+1 || r.Garbage[0] != "3" {
		t.Error(r.Garbage)
	}
}

func TestPointExpiresOnlyOnEvidence(t *testing.T) {
	r := &Record{Keep: "1", Role: standby}
	arrive(r, 1, 2, time.Hour)
	for _, condition := range []Condition{Inconclusive, Unverified, Inconclusive, Unverified, Partial, Partial, Broken} {
		r.reconcile(nil, map[string]Condition{"1": condition, "2": Whole}, SystemClock{})
		if r.expire(time.Time{}); (len(r.Points) == 1) != (condition == Broken) {
			t.Fatalf("the condition %v leaves %s", condition, summary(r))
		}
	}
}
