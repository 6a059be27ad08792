package guard

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"lunar/datapath/device/loopdev"
)

// childGrace is set in the environment of a child that calls outliveDeadline.
const childGrace = "LUNAR_GUARD_TEST_GRACE"

// outliveDeadline lets the deadline pass in a grace period, and then renews it once.
func outliveDeadline(g *Guard) {
	if _, err := g.BeginGrace(); err != nil {
		panic(err)
	}
	fmt.Fprintln(os.Stderr, "ready", int64(g.Deadline()))
	time.Sleep(g.Deadline() + killMargin - Now())
	if err := g.Renew(Now() + shortLease); err != nil {
		panic(err)
	}
}

// Only the guard can kill this daemon, so the end of the test shows that the guard has followed the renewal.
func TestGracePeriodFailsQueuesAndEndsWithARenewal(t *testing.T) {
	t.Parallel()
	path := loopdev.Scratch(t, 1<<20, loopdev.Options{}).Path
	cmd, lines, deadline := startDaemon(t, shortLease, childDevice+"="+path, childGrace+"=1", noKillTimer+"=1")
	if line := readUntil(t, lines, "stop queueing on "+path, "ready"); strings.Contains(line, "ready") || Now() < deadline {
		t.Fatalf("%v after the deadline: got %q, want the queue to be failed", Now()-deadline, line)
	}
	var renewed time.Duration
	if _, err := fmt.Sscanf(readUntil(t, lines, "ready"), "ready %d", &renewed); err != nil {
		t.Fatal(err)
	}
	expectKilledAt(t, cmd, renewed)
}
