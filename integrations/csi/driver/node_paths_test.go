package driver

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"lunar/integrations/csi/host"
	"lunar/internal/eventually"
)

// withFakeSysfs runs test in a child process, whose private mount namespace has an empty /sys/class.
func withFakeSysfs(t *testing.T, test func()) {
	const childMark = "LUNAR_TEST_FAKE_SYSFS"
	if os.Geteuid() != 0 {
		t.Skip("needs root, to mount")
	}
	if os.Getenv(childMark) != "" {
		if err := syscall.Mount("tmpfs", "/sys/class", "tmpfs", 0, ""); err != nil {
			t.Fatal(err)
		}
		test()
		return
	}
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), childMark+"=1")
	child.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
	if out, err := child.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}

// stageWithSession records a volume, and adds a session at its first portal to the fake sysfs.
func stageWithSession(t *testing.T, n *Node, id string, portals ...string) {
	l := host.LUN{
		Initiator: "iqn.host", Target: "iqn." + id, NAA: "3000000000000001", Portals: portals, Multipath: true, Discover: true,
	}
	address, port, err := net.SplitHostPort(portals[0])
	for pattern, value := range map[string]string{
		"iscsi_session/session%s/targetname":                 l.Target,
		"iscsi_session/session%s/state":                      "LOGGED_IN",
		"iscsi_connection/connection%s:0/persistent_address": address,
		"iscsi_connection/connection%s:0/persistent_port":    port,
	} {
		file := "/sys/class/" + fmt.Sprintf(pattern, id)
		err = errors.Join(err, os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, []byte(value), 0o600))
	}
	if err := errors.Join(err, n.records.save(&stageRecord{ID: id, LUN: l})); err != nil {
		t.Fatal(err)
	}
}

// discoveryPortal starts a portal that answers SendTargets with its peers and itself. Without peers, it offers nothing.
func discoveryPortal(t *testing.T, peers ...string) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	var text string
	if len(peers) > 0 {
		for _, portal := range append(peers, listener.Addr().String()) {
			text += "TargetAddress=" + portal + ",1\x00"
		}
	}
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			for _, opcode := range []byte{0x23, 0x24} { // Login Response, Text Response
				var h [48]byte
				io.ReadFull(conn, h[:])
				io.CopyN(io.Discard, conn, int64(binary.BigEndian.Uint32(h[4:])+3)&^3)
				h = [48]byte{opcode, 0x80, 7: byte(len(text))}
				io.WriteString(conn, string(h[:])+text+strings.Repeat("\x00", -len(text)&3))
			}
			conn.Close()
		}
	}()
	return listener.Addr().String()
}

// A volume that was attached while a node was down lacks that node's portal, although all its sessions are healthy.
func TestVolumeWithFewerPortalsDiscoversTheRest(t *testing.T) {
	withFakeSysfs(t, func() {
		dir := t.TempDir()
		n, err := NewNode(NodeOptions{StateDir: dir, HostRoot: dir, Log: slog.Default()})
		if err != nil {
			t.Fatal(err)
		}
		first := discoveryPortal(t) // offers nothing, so sampling the incomplete volume cannot find the second portal
		second := discoveryPortal(t, first)
		stageWithSession(t, n, "complete", second, first)
		stageWithSession(t, n, "incomplete", first)

		ctx, cancel := context.WithCancel(t.Context())
		var tending sync.WaitGroup
		defer tending.Wait()
		defer cancel()
		tending.Go(func() { n.tendPaths(ctx) })
		eventually.True(t, "the volume has both portals", func() bool {
			r, err := n.records.load("incomplete")
			return err == nil && slices.Equal(r.LUN.Portals, []string{first, second})
		})
	})
}
