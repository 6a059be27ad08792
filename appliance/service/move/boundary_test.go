package move

import (
	"fmt"
	"testing"

	"lunar/appliance/cluster/records"
	"lunar/internal/limittest"
)

func TestLimitsOfAPlan(t *testing.T) {
	forwards := func(count int) func(*testWorld) {
		return func(w *testWorld) {
			w.rename("k8s/pvc-1.img")
			w.cluster.newDriver = true
			w.cluster.setForwards(make([]records.Forward, count))
		}
	}
	targets := func(count, initiators int) func(*testWorld) {
		return func(w *testWorld) {
			for i := range count {
				w.mapAs(fmt.Sprint(i), "a", w.image.Path)
				w.targets[i].Allow = limittest.Names("iqn.", initiators, 223)
			}
		}
	}
	checkPlans(t, []planCase{
		{"the last forward", "remark kubernetes", forwards(records.MaxForwards - 1)},
		{"one more forward", "obstacle limit", forwards(records.MaxForwards)},
		{"the most targets", "", targets(records.MaxMovedTargets, 64)},
		{"one more target", "obstacle limit", targets(records.MaxMovedTargets+1, 0)},
		{"large targets", "", targets(8, records.MaxAllow)},
		{"one more large target", "obstacle limit", targets(9, records.MaxAllow)},
	})
}
