package gateproc

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/gate"
	"lunar/datapath/gate/copyserver"
	"lunar/datapath/gate/link"
	"lunar/datapath/gate/machine"
	"lunar/datapath/wire/nbd"
	"lunar/internal/eventually"
)

// kernel is the other side of a leg.
type kernel struct {
	t      *testing.T
	conn   net.Conn
	wire   *nbd.Transmission
	socket *os.File
}

func (m *mirror) attachPair(node string) kernel {
	conn, socket, err := socketPair(unix.SOCK_STREAM)
	must(m.t, err)
	m.t.Cleanup(func() {
		conn.Close()
		socket.Close()
	})
	must(m.t, conn.SetDeadline(time.Now().Add(eventually.Limit)))
	must(m.t, m.Attach(m.t.Context(), node, Leg{"/dev/null", socket, diskSize, true}))
	return kernel{m.t, conn, nbd.NewTransmission(conn, machine.Depth), socket}
}

func (k kernel) do(command link.Command, data []byte) {
	k.t.Helper()
	h := nbd.Header{Command: uint16(command), Length: uint32(len(data))}
	if command == link.Write {
		k.wire.AddRequest(h, data)
	} else {
		k.wire.AddRequest(h, nil)
	}
	must(k.t, k.wire.Send())
	if _, errno, err := k.wire.ReadReply(); err != nil || errno != 0 {
		k.t.Fatal(errno, err)
	}
	if command == link.Read {
		must(k.t, k.wire.ReadPayload(data))
	}
}

func TestLocalCopyNeedsNoNetwork(t *testing.T) {
	t.Parallel()
	p, err := Start(t.Context(), Options{Node: "a", Confirm: confirm})
	must(t, err)
	defer p.Close(t.Context())
	a := &node{Process: p, t: t, name: "a"}
	path := a.serveFile()
	m := newMirror(a, term)
	m.format(a.target(), 0)
	wantError(t, m.try(Target{Name: "b", Node: "b"}), "has no certificate")
	wantError(t, m.try(Target{Name: "a", Node: "a", Copy: "other"}), "open already")

	d := m.Disk(t.Context(), "a")
	data := bytes.Repeat([]byte("odd"), link.MaxTransfer/2)
	_, err = d.WriteAt(data, 5)
	must(t, err)
	got := make([]byte, len(data))
	if _, err := d.ReadAt(got, 5); err != nil || !bytes.Equal(got, data) {
		t.Error("the disk has other data:", err)
	}
	if n, err := d.ReadAt(got, diskSize-9); n != 9 || !errors.Is(err, io.EOF) {
		t.Error(n, err)
	}

	wantError(t, m.Attach(t.Context(), "a", Leg{}), "no socket")
	m.attachPair("a").do(link.Read, got[:block])
	if err := m.Drop(t.Context(), "a"); !errors.Is(err, machine.ErrLastCopy) {
		t.Error(err)
	}
	wantError(t, m.Remove(t.Context(), "a"), "must be dropped first")
	wantError(t, m.Cover(t.Context(), "a"), string(machine.FailedByMD))
	must(t, m.Close(t.Context()))
	if _, err := m.Status(t.Context()); !errors.Is(err, gate.ErrClosed) || !errors.Is(m.Err(), gate.ErrClosed) {
		t.Error(err, m.Err())
	}

	for _, name := range []string{"copy-a", "other"} {
		if _, err := p.OpenCopy(t.Context(), volumeID, name, path); !errors.Is(err, copyserver.ErrClaimed) {
			t.Error(name, err)
		}
	}
	must(t, a.copy.Close(t.Context()))
	must(t, a.copy.Close(t.Context()))
	eventually.NoError(t, "the release of the disk", func() error {
		_, err := p.OpenCopy(t.Context(), volumeID, "copy-a", path)
		return err
	})
}

func TestKilledProcess(t *testing.T) {
	t.Parallel()
	ca := newAuthority(t)
	a, b := startNode(t, ca, "a"), startNode(t, ca, "b")
	m := newMirror(a, term)
	for slot, n := range []*node{a, b} {
		n.serveFile()
		m.format(n.target(), slot)
		m.attachPair(n.name)
	}
	must(t, b.cmd.Process.Signal(unix.SIGTERM))
	b.present(b.credentials)

	must(t, b.cmd.Process.Kill())
	if s := m.awaitGate("b", machine.Failed); s.Cause != machine.SessionBroken {
		t.Errorf("%+v", s)
	}
	m.wantRecord(false, "a")

	must(t, a.cmd.Process.Kill())
	receive(t, "the end of the term", m.Done())
	receive(t, "the loss", a.Done())
	_, err := m.Status(t.Context())
	for _, err := range []error{err, m.Err(), a.Err(), m.Close(t.Context())} {
		if !errors.Is(err, ErrLost) || errors.Is(err, io.EOF) {
			t.Error(err)
		}
	}
}

func TestCallsToAStoppedProcessEndAndAreUndone(t *testing.T) {
	t.Parallel()
	a := startNode(t, newAuthority(t), "a")
	path := a.serveFile()
	must(t, a.copy.Close(t.Context()))
	m := newMirror(a, term)
	soon := func() context.Context {
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		t.Cleanup(cancel)
		return ctx
	}
	stop(t, a.cmd.Process.Pid)
	_, copyErr := a.OpenCopy(soon(), volumeID, "copy-a", path)
	_, openErr := m.Open(soon(), a.target())
	for _, err := range []error{copyErr, openErr, m.Remove(soon(), "a")} {
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Error(err)
		}
	}
	must(t, a.cmd.Process.Signal(unix.SIGCONT))
	eventually.True(t, "only the call that awaits the term's end", func() bool { return len(a.control.calls) == 1 })
	eventually.NoError(t, "the release of the disk", func() error {
		_, err := a.OpenCopy(t.Context(), volumeID, "copy-a", path)
		return err
	})
	must(t, m.try(a.target()))
}

func TestTearDownEndsASendToAStoppedProcess(t *testing.T) {
	t.Parallel()
	a := startNode(t, newAuthority(t), "a")
	a.serveFile()
	m := newMirror(a, term)
	m.format(a.target(), 0)
	k := m.attachPair("a")
	stop(t, a.cmd.Process.Pid)
	sent := make(chan error)
	go func() {
		_, err := k.conn.Write(make([]byte, 16*mib))
		sent <- err
	}()
	must(t, TearDown([]*os.File{a.Handle()}, []*os.File{k.socket}, nil))
	if err := receive(t, "the send", sent); !errors.Is(err, unix.EPIPE) {
		t.Error(err)
	}
	receive(t, "the exit", a.exited)
	must(t, TearDown([]*os.File{a.Handle()}, []*os.File{k.socket}, nil))
}

func TestStoppedProcessDiesWithItsController(t *testing.T) {
	t.Parallel()
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), envController+"=1")
	_, err := cmd.StdinPipe()
	must(t, err)
	out, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	defer cmd.Wait()
	defer cmd.Process.Kill()
	var pid int
	_, err = fmt.Fscan(out, &pid)
	must(t, err)
	pidfd, err := unix.PidfdOpen(pid, 0)
	must(t, err)
	defer unix.Close(pidfd)
	defer unix.PidfdSendSignal(pidfd, unix.SIGKILL, nil, 0)
	stop(t, pid)
	must(t, cmd.Process.Kill())
	eventually.True(t, "the exit", func() bool {
		n, _ := unix.Poll([]unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}, 0)
		return n == 1
	})
}

func TestArraysAreBounded(t *testing.T) {
	t.Parallel()
	a := startNode(t, newAuthority(t), "a")
	var m *mirror
	for range maxArrays {
		m = newMirror(a, term)
	}
	_, err := a.NewArray(t.Context(), m.options)
	wantError(t, err, "already has 256 arrays")
	must(t, m.Close(t.Context()))
	newMirror(a, term)
}

func TestLogDropsLinesInsteadOfWaiting(t *testing.T) {
	r, w := io.Pipe()
	defer r.Close()
	q := newLogQueue(w)
	defer close(q.lines)
	for range 2 * maxQueuedLines {
		q.Write([]byte("line\n"))
	}
	for text := make([]byte, 200); !strings.Contains(string(text), "lines were dropped"); {
		_, err := r.Read(text)
		must(t, err)
	}
}
