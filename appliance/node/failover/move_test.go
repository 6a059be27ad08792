package failover

import (
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

// A move that ends on the original node has failed, unless that node was the destination.
func TestMoveThatFailed(t *testing.T) {
	must(t, volumeMove{from: "n1", to: "n1"}.check("n1"))
	must(t, volumeMove{from: "n1"}.check("n2"))
	apitest.WantRefusal(t, volumeMove{from: "n1", to: "n3"}.check("n2"), api.Unavailable,
		"node n3 did not take it over", "lunarctl log")
	apitest.WantRefusal(t, volumeMove{from: "n1"}.check("n1"), api.Unavailable, "no other node took it over")
}
