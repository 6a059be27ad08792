package health

import (
	"maps"
	"slices"
	"time"

	"lunar/appliance/service/problemkind"
)

// awaitedNodes adds a problem for each node whose fencing waits for the end of fence.boot_grace.
func (a *statusBuilder) awaitedNodes(list func() map[string]time.Time) {
	if list == nil {
		return
	}
	until := list()
	for _, name := range slices.Sorted(maps.Keys(until)) {
		a.addf(problemkind.NodeAwaited, named(name),
			"volumes wait for node %s, which has not returned from the outage; it will be fenced at %s",
			name, until[name].UTC().Format("15:04:05 UTC"))
	}
}
