package members

import (
	"strconv"
	"testing"
)

func TestRevocationQueriesAreBounded(t *testing.T) {
	for _, count := range []int{0, 2, 126} {
		var hosts []string
		for i := range count {
			hosts = append(hosts, strconv.Itoa(i))
		}
		asked := map[string]bool{}
		for range 2000 {
			sample := sampleOf(hosts)
			if len(sample) != min(count, maxRevocationQueries) {
				t.Fatalf("%d of %d addresses are asked at once", len(sample), count)
			}
			for _, host := range sample {
				asked[host] = true
			}
		}
		if len(asked) != count {
			t.Errorf("only %d of %d addresses are ever asked", len(asked), count)
		}
	}
}
