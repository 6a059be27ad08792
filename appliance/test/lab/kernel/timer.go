package kernel

import (
	"syscall"
	"time"

	"lunar/internal/clock"
)

// timerRepeat bounds the time for which a kernel's timers stand still.
const timerRepeat = 50 * time.Millisecond

// repeatTimer sends the kernel its timer's interrupt, until the kernel ends. One too many does no harm.
//
// User-mode Linux can lose that interrupt: unblock_signals, as Debian compiles it, disables interrupts before it
// clears the pending ones, and so clears one that comes in between. Only its handler sets the timer again. Without
// it no sleep ends, Go's scheduler stops, and the other nodes fence a healthy one.
func (m *Machine) repeatTimer() {
	for clock.Sleep(m.running, timerRepeat) == nil {
		_ = m.cmd.Process.Signal(syscall.SIGALRM)
	}
}
