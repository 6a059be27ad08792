package schedule

import (
	"os"
	"strings"
	"time"
)

// ClockVariable is an environment variable for tests. It names a file from which schedules read the
// time, in RFC 3339. Replace the file by a rename.
const ClockVariable = "LUNAR_SCHEDULE_CLOCK"

// wallClock is the time of schedules. It is polled, because no timer notices a clock that jumps.
type wallClock struct{ file string }

func (c wallClock) pollInterval() time.Duration {
	if c.file != "" {
		return 10 * time.Millisecond
	}
	return time.Second
}

// now returns the time in whole seconds, without a monotonic reading.
func (c wallClock) now() time.Time {
	now := time.Now()
	if c.file != "" {
		text, _ := os.ReadFile(c.file) // the real time applies until there is one
		if set, err := time.Parse(time.RFC3339, strings.TrimSpace(string(text))); err == nil {
			now = set
		}
	}
	return now.Truncate(time.Second).UTC()
}
