package validate

import (
	"slices"
	"testing"

	"lunar/appliance/api"
)

func TestPathsAndQueues(t *testing.T) {
	for _, c := range []struct {
		name  string
		facts volumeFacts
		want  []string
	}{
		{"a node of an older release", volumeFacts{}, nil},
		{"a plain disk", volumeFacts{Paths: api.DiskPaths{Working: 1, Total: 1}}, nil},
		{"all paths work", volumeFacts{Paths: api.DiskPaths{Working: 2, Total: 2}, Multipath: true}, nil},
		{"a map", volumeFacts{Paths: api.DiskPaths{Working: 1, Total: 2}, Multipath: true}, []string{"disk-paths", "multipath"}},
		{"NVMe", volumeFacts{Paths: api.DiskPaths{Working: 1, Total: 2}}, []string{"disk-paths"}},
		{"queueing with reservations", volumeFacts{EndlessQueue: true, Method: "reservations"}, nil},
		{"queueing with a lease", volumeFacts{EndlessQueue: true, Method: "lease"}, []string{"multipath"}},
	} {
		c.facts.State = api.Direct
		var got []string
		for _, found := range findingsAfter(func(ck *clusterChecker) { ck.facts["n2"].Volumes["id"] = c.facts }) {
			if found.Outcome != api.Pass && found.Name != "reservations" {
				got = append(got, found.Name)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}
