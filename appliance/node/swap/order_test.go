package swap

import (
	"context"
	"encoding/json"
	"testing"
	"testing/synctest"
	"time"
)

// FuzzOrders sends a node any orders. Whatever they are, its hold ends.
func FuzzOrders(f *testing.F) {
	f.Add(`[{"step":"track"},{"step":"prepare","arrival":2},{"step":"hold","ballot":1,"limitNs":9},{"step":"end"}]`)
	f.Add(`[{"step":"track"},{"step":"switch","ballot":3},{"step":"hold","ballot":1,"limitNs":-1},{"step":"?"}]`)
	f.Fuzz(func(t *testing.T, text string) {
		var orders []Order
		if json.Unmarshal([]byte(text), &orders) != nil {
			return
		}
		synctest.Test(t, func(t *testing.T) {
			w := &simWorld{ctx: t.Context(), draws: map[string]uint64{}, place: sourceFile, tally: map[string]int{}}
			n := &simNode{w: w, unit: &simUnit{file: sourceFile}}
			p, session := NewParticipant(n.open, simArbiter{w: w}), ""
			for _, o := range orders {
				o.Move, o.Session = Move{}, session
				if r, _ := p.Obey(t.Context(), o); r.Session != "" {
					session = r.Session
				}
			}
			time.Sleep(maxHoldLimit + time.Second)
			w.locked(func() { w.require(!n.unit.held, "the unit is still held") })
			p.Close(context.WithoutCancel(t.Context()))
			if w.running.Wait(); w.failure != nil {
				t.Fatal(w.failure)
			}
		})
	})
}
