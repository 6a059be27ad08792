package hypervisors

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/test/load"
)

const (
	guestBlocks = 32
	guestPace   = 60 * time.Millisecond // between commands, to leave the machine to the kernels
)

// writingGuest stands in for a virtual machine: it writes to its disk and verifies it, on one host at a time.
type writingGuest struct {
	device string // on every host
	writer *load.DeviceWriter

	host    *hypervisorHost
	halt    func()
	steps   atomic.Int64
	longest atomic.Int64 // time of a command
	failure atomic.Pointer[error]
}

func (g *writingGuest) disk() hostDevice { return hostDevice{g.host.agent, g.device} }

// runOn starts the guest. halt returns when its last command has.
func (g *writingGuest) runOn(ctx context.Context, h *hypervisorHost) {
	var running sync.WaitGroup
	ctx, cancel := context.WithCancel(ctx)
	g.host, g.halt = h, func() { cancel(); running.Wait() }
	running.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(guestPace) {
			began := time.Now()
			if err := g.writer.Step(g.disk()); err != nil {
				g.failure.Store(&err)
				return
			}
			g.longest.Store(max(g.longest.Load(), int64(time.Since(began))))
			g.steps.Add(1)
		}
	})
}
