package clock

import "time"

// start is the origin of the ticks. It differs between nodes, so that they do not poll a shared disk together.
var start = time.Now()

// UntilTick returns the time until the next multiple of period since the process started. It is positive and at most
// period. Polls that wait this long run together, and waking an idle process costs far more than most polls do.
func UntilTick(period time.Duration) time.Duration {
	elapsed := time.Since(start) % period // negative on a simulated clock
	return period - (elapsed+period)%period
}
