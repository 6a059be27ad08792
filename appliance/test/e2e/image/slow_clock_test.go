package image

import (
	"fmt"
	"time"
)

// clockDivisor is how many times slower a slowClock runs than the host's clock.
const clockDivisor = 3

// slowClock is the common time of several machines. An emulated node needs half a core for its periodic work alone, so
// three nodes leave no CPU for an update. With a slower clock the guests see faster processors, and all their timeouts
// still apply in their own time.
type slowClock struct {
	start time.Time // when it agreed with the host's clock
}

// wrapper returns the command that runs a QEMU, which must start now, on this clock. A nil clock is the host's clock.
func (c *slowClock) wrapper() []string {
	if c == nil {
		return nil
	}
	elapsed := time.Since(c.start)
	behind := elapsed - elapsed/clockDivisor
	return []string{
		"env", "LD_PRELOAD=/usr/$LIB/faketime/libfaketimeMT.so.1", "FAKETIME_DISABLE_SHM=1",
		fmt.Sprintf("FAKETIME=-%.0f x%f", behind.Seconds(), 1.0/clockDivisor),
	}
}
