package guard

import (
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// The guard collects no garbage below its heapLimit, so a buffer for each message would use up its memory.
func TestReceiveReusesItsBuffer(t *testing.T) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(pair[0])
	defer unix.Close(pair[1])
	const messages = 512
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for i := range messages {
		want := daemonRequest{Op: opRemove, Volume: strings.Repeat("v", messages-i)} // shorter than the previous message
		if err := send(pair[0], want, -1); err != nil {
			t.Fatal(err)
		}
		var got daemonRequest
		if _, err := receive(pair[1], &got); err != nil || got != want {
			t.Fatalf("received %+v, want %+v: %v", got, want, err)
		}
	}
	runtime.ReadMemStats(&after)
	// Under the race detector, a sync.Pool drops a quarter of the buffers.
	if each := (after.TotalAlloc - before.TotalAlloc) / messages; each > maxMessage/2 {
		t.Errorf("each message allocates %d bytes", each)
	}
}
