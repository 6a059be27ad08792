package operation

import (
	"sync"
	"sync/atomic"
)

// Shutdown publishes the stage that the daemon's shutdown has reached.
type Shutdown struct {
	once     sync.Once
	begun    chan struct{}
	closing  atomic.Bool
	draining atomic.Bool
}

// NewShutdown returns a Shutdown that has not begun.
func NewShutdown() *Shutdown { return &Shutdown{begun: make(chan struct{})} }

// Begin marks the start of the stop. It may be called more than once.
func (s *Shutdown) Begin() { s.once.Do(func() { close(s.begun) }) }

// Begun returns a channel that Begin closes. Calls that stream or watch end then.
func (s *Shutdown) Begun() <-chan struct{} { return s.begun }

// CloseIO marks that the initiators are gone, and that no I/O may wait for a disk that is lost.
func (s *Shutdown) CloseIO() { s.closing.Store(true) }

// ClosingIO reports whether CloseIO or Drain was called.
func (s *Shutdown) ClosingIO() bool { return s.closing.Load() || s.Draining() }

// Drain marks that the initiators are gone, and that LUNs and volumes go off line for good.
func (s *Shutdown) Drain() { s.draining.Store(true) }

// Draining reports whether Drain was called.
func (s *Shutdown) Draining() bool { return s.draining.Load() }
