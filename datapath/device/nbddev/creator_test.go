package nbddev

import (
	"errors"
	"os/exec"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/device/loopdev"
	"lunar/internal/eventually"
)

func TestCreatorCountsAsRunningUntilItsEnd(t *testing.T) {
	own, err := newSerial()
	must(t, err)
	if got := (Leg{serial: own}).Creator(); got != CreatorRunning {
		t.Errorf("this process has the state %d", got)
	}
	cmd := exec.Command("sleep", "1000")
	must(t, cmd.Start())
	defer cmd.Wait()
	defer cmd.Process.Kill()
	pid, stat, err := readStat(strconv.Itoa(cmd.Process.Pid))
	must(t, err)
	l := Leg{serial: pid + "-" + stat[statStart] + "-x"}
	must(t, cmd.Process.Signal(unix.SIGSTOP))
	must(t, unix.Waitid(unix.P_PID, cmd.Process.Pid, nil, unix.WSTOPPED, nil))
	if got := l.Creator(); got != CreatorRunning {
		t.Errorf("a stopped process has the state %d", got)
	}
	if got := (Leg{serial: pid + "-1-x"}).Creator(); got != CreatorGone {
		t.Errorf("an earlier process with the same ID has the state %d", got)
	}
	must(t, cmd.Process.Kill())
	eventually.True(t, "the end of a process that nobody reaps", func() bool { return l.Creator() == CreatorGone })
}

// A killed lunard can keep a leg's socket open until the leg has been disconnected.
func TestDisconnectEndsBehindASocketThatNobodyReads(t *testing.T) {
	loopdev.NeedsDirect(t)
	l, socket := newLeg(t, plain)
	s := serve(socket)
	f := open(t, l)
	halfSent := start(writer(f, heldFrom, 1<<20))
	<-s.held
	eventually.True(t, "a full socket", func() bool {
		unread, _ := unix.IoctlGetInt(int(socket.Fd()), unix.SIOCINQ)
		return unread > 64<<10
	})
	must(t, await(start(l.Disconnect)))
	if err := await(halfSent); !errors.Is(err, unix.EIO) {
		t.Errorf("the write after Disconnect: %v", err)
	}
}
