package iscsi

import (
	"slices"
	"strings"
	"sync"
)

// maxRemoved bounds the names that MarkRemoved keeps. The oldest go first.
const maxRemoved = 4096

// removedTargets lists the targets that are known to be gone, oldest first.
type removedTargets struct {
	mu    sync.Mutex
	names []string
}

// MarkRemoved makes the server answer "target removed" instead of "not found" once it has no target of
// that name, until one is added again. An initiator can thereby tell it from a server that never knew it.
func (s *Server) MarkRemoved(name string) {
	r := &s.removed
	r.forget(name)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.names = append(r.names[max(0, len(r.names)+1-maxRemoved):], strings.ToLower(name))
}

func (r *removedTargets) forget(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if i := slices.Index(r.names, strings.ToLower(name)); i >= 0 {
		r.names = slices.Delete(r.names, i, i+1)
	}
}

func (r *removedTargets) has(name string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Contains(r.names, name)
}
