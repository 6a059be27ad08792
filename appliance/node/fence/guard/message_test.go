package guard

import (
	"errors"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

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
		if err := send(pair[0], want); err != nil {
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

func TestSilentGuardIsReportedAsATimeout(t *testing.T) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(pair[1])
	g := &Guard{socket: os.NewFile(uintptr(pair[0]), "guard")}
	defer g.socket.Close()
	_, err = g.awaitReply(time.Millisecond)
	if !errors.Is(err, ErrLost) || !strings.Contains(err.Error(), "did not reply within 1ms") {
		t.Errorf("the error is %v", err)
	}
}
