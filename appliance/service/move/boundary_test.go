package move

import (
	"fmt"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/internal/limittest"
)

func TestLimitsOfAPlan(t *testing.T) {
	forwards := func(count int) func(*testWorld) {
		return func(w *testWorld) {
			w.rename("k8s/pvc-1.img")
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
		{"large targets and a large volume", "obstacle limit", func(w *testWorld) {
			targets(8, records.MaxAllow)(w)
			w.source.record.FolderLimits = map[string]records.IOLimit{limittest.Name("", 0, 200<<10): {}}
		}},
		{"volume records beyond the limit for new settings", "obstacle limit", func(w *testWorld) {
			targets(1, records.MaxAllow)(w)
			w.source.record.FolderLimits = map[string]records.IOLimit{limittest.Name("", 0, 975<<10): {}}
			w.destination.record.FolderLimits = map[string]records.IOLimit{limittest.Name("", 0, 760<<10): {}}
		}},
		{"a test clone that the record does not list", "obstacle " + string(api.NoteLeavesReplica), func(w *testWorld) {
			w.image.Path = "replica-test/r/a.img"
			w.replica(api.ReplicaStandby, "a", "dr")
			w.cluster.replicas[0].Test.Point = "p"
		}},
	})
}
