package guard

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"
)

// A new guard can be handed a leg that the daemon has just disconnected. The teardown of real legs is tested in package
// e2e/mirror.
func TestKeepsNoSocketOfALegThatIsGone(t *testing.T) {
	t.Parallel()
	g, err := Start(t.Context(), Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close()
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(pair[0])
	if err := g.AddLeg(1, "/dev/nbd-gone", pair[1], pair[1]); err != nil {
		t.Error(err)
	}
	if err := g.call(daemonRequest{Op: opAddLeg, Leg: 2}, pair[1]); !errors.Is(err, ErrRefused) {
		t.Errorf("a request with one descriptor: %v", err)
	}
	unix.Close(pair[1])
	hangUp := []unix.PollFd{{Fd: int32(pair[0]), Events: unix.POLLIN}}
	if err := retryEINTR(func() error { _, err := unix.Poll(hangUp, 10_000); return err }); hangUp[0].Revents == 0 {
		t.Errorf("the guard has kept the socket open: %v", err)
	}
	if err := g.Close(); err != nil {
		t.Error(err)
	}
}
