package retention

import (
	"testing"
	"time"
)

func TestExtraCopies(t *testing.T) {
	// Copies are 8 hours apart: r is regular, and x extra. A dot is a copy that expires.
	for _, c := range []struct {
		policy       Policy
		copies, want string
	}{
		{Policy{Last: 2}, "rrrr", "..rr"},
		{Policy{Last: 2}, "xxxx", "xxxx"},
		{Policy{Last: 2}, "rrxxx", "rrxxx"},
		{Policy{Last: 2}, "rrxxxr", ".rxxxr"},
		{Policy{Last: 2}, "rxxrrr", "....rr"},
		{Policy{Daily: 3}, "rrrxxxrrr", "..r..x..r"},
	} {
		var made []time.Time
		var extra []bool
		for i, kind := range c.copies {
			made = append(made, time.Unix(int64(i)*8*3600, 0))
			extra = append(extra, kind == 'x')
		}
		got := []byte(c.copies)
		for i, keep := range c.policy.KeepWithExtra(made, extra, time.UTC) {
			if !keep {
				got[i] = '.'
			}
		}
		if string(got) != c.want {
			t.Errorf("%v keeps %s of %s, want %s", c.policy, got, c.copies, c.want)
		}
	}
}
