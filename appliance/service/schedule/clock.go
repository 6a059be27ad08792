package schedule

import (
	"os"
	"strings"
	"sync"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/internal/sysfs"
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
	now, _ := c.read()
	return now
}

// bootID identifies the running kernel. If it cannot be read, each process counts as a boot of its own.
var bootID = sync.OnceValue(func() string {
	id, err := os.ReadFile(sysfs.BootIDPath)
	if err != nil {
		return time.Now().String()
	}
	return strings.TrimSpace(string(id))
})

// read returns now and the uptime. The file stands for time that passes, and so provides both.
func (c wallClock) read() (time.Time, uptime) {
	now, up := time.Now(), uptime{bootID(), time.Duration(elections.Boottime())}
	if c.file != "" {
		text, _ := os.ReadFile(c.file) // the real time applies until there is one
		if set, err := time.Parse(time.RFC3339, strings.TrimSpace(string(text))); err == nil {
			now = set
			up = uptime{ClockVariable, time.Duration(set.UnixNano())}
		}
	}
	return now.Truncate(time.Second).UTC(), up
}
