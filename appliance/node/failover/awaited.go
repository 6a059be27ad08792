package failover

import (
	"sync"
	"time"
)

// awaitedNodes lists the fencings that wait for a booting node.
type awaitedNodes struct {
	mu    sync.Mutex
	until map[*proofSearch]time.Time
}

func (a *awaitedNodes) set(s *proofSearch, until time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.until == nil {
		a.until = map[*proofSearch]time.Time{}
	}
	a.until[s] = until
}

func (a *awaitedNodes) remove(s *proofSearch) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.until, s)
}

// AwaitedNodes returns the nodes for whose boot a volume waits on this node, with the end of each wait.
func (mgr *Manager) AwaitedNodes() map[string]time.Time {
	mgr.awaited.mu.Lock()
	defer mgr.awaited.mu.Unlock()
	byNode := map[string]time.Time{}
	for s, until := range mgr.awaited.until {
		byNode[s.owner.Node] = until
	}
	return byNode
}
