package copyserver

import (
	"fmt"
	"os"
	"sync/atomic"
	"testing"

	"lunar/datapath/device/loopdev"
	"lunar/datapath/gate/link"
	"lunar/datapath/uring"
)

// enters counts a ring's calls of io_uring_enter.
type enters struct{ atomic.Int64 }

func (e *enters) Entered()       { e.Add(1) }
func (*enters) Queued(uint32)    {}
func (*enters) Issued(uint32)    {}
func (*enters) Reaped()          {}
func (*enters) Completed(uint32) {}

// readsAndWrites returns the number of this process's system calls that read or write, on any descriptor.
func readsAndWrites(t *testing.T) int64 {
	text, err := os.ReadFile("/proc/self/io")
	if err != nil {
		t.Skip("needs I/O accounting:", err)
	}
	var bytes, reads, writes int64
	_, err = fmt.Sscanf(string(text), "rchar: %d\nwchar: %d\nsyscr: %d\nsyscw: %d", &bytes, &bytes, &reads, &writes)
	if err != nil {
		t.Fatal(err)
	}
	return reads + writes
}

// TestCostOfARequest counts both sides of a session. Without batches, a remote request would take at least four reads
// and writes and an enter. How a disk groups its completions is up to the disk, so the bound is loose.
func TestCostOfARequest(t *testing.T) {
	const depth, rounds = 64, 20
	var entered enters
	engineOptions.Clock = func(int) uring.Clock { return &entered }
	engineOptions.Spin = uring.NoSpin
	defer func() { engineOptions.Clock, engineOptions.Spin = nil, 0 }()
	s := open(t, options(loopdev.Scratch(t, depth*block, loopdev.Options{}).Path))
	eachRoute(t, func(t *testing.T, r route) {
		session, in := r.admit(t, s, 1), make(inbox, depth)
		for _, model := range []link.Request{write(0, "x"), read(0)} {
			batch := make([]*link.Request, depth)
			for i := range batch {
				batch[i] = &link.Request{
					Command: model.Command, Offset: int64(i) * model.Length, Length: model.Length,
					Data: link.Aligned(int(model.Length)), Receiver: in,
				}
			}
			before := readsAndWrites(t) + entered.Load()
			allocations := testing.AllocsPerRun(rounds-1, func() {
				session.Submit(batch)
				for range batch {
					if err := <-in; err != nil {
						t.Fatal(err)
					}
				}
			}) / depth
			calls := float64(readsAndWrites(t)+entered.Load()-before) / (depth * rounds)
			t.Logf("%v: %.2f system calls and %.2f allocations", &model, calls, allocations)
			if calls > 2.5 {
				t.Error("the requests were not batched")
			}
			if allocations > 0 && r != secure || allocations > 0.75 { // crypto/tls may allocate for each record
				t.Error("the requests allocate")
			}
		}
	})
}
