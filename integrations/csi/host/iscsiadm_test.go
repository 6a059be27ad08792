package host

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"lunar/internal/eventually"
)

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	check(t, os.MkdirAll(filepath.Dir(path), 0o700))
	check(t, os.WriteFile(path, []byte(text), 0o755))
}

// withIscsiadm returns an Initiator whose iscsiadm is a script that runs in dir. Its lock is dir/lock.
func withIscsiadm(t *testing.T, script string) (in *Initiator, dir string) {
	dir, in = t.TempDir(), &Initiator{Root: "/", Log: slog.New(slog.DiscardHandler)}
	writeFile(t, dir+"/iscsiadm", "#!/bin/sh\ncd "+dir+"\n"+script)
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	if found, err := in.findProgram("iscsiadm"); found != dir+"/iscsiadm" {
		t.Fatalf("found %q: %v", found, err)
	}
	lock, age := databaseLock, staleLockAge
	t.Cleanup(func() { databaseLock, staleLockAge = lock, age })
	databaseLock, staleLockAge = dir+"/lock", pollInterval
	return in, dir
}

func TestOneIscsiadmAtATime(t *testing.T) {
	in, _ := withIscsiadm(t, "mkdir running || exit 1; sleep 0.02; rmdir running")
	var calls errgroup.Group
	for range 8 {
		calls.Go(func() error { return in.iscsiadm(t.Context(), nil) })
	}
	check(t, calls.Wait())
}

func TestDisturbedIscsiadmIsRepeated(t *testing.T) {
	in, _ := withIscsiadm(t, "! mkdir tried || exit 6")
	check(t, in.iscsiadm(t.Context(), nil))
}

func TestIscsiadmOutlivesItsCall(t *testing.T) {
	in, dir := withIscsiadm(t, "touch begun; until [ -e end ]; do sleep 0.05; done")
	ctx, cancel := context.WithCancel(t.Context())
	var call errgroup.Group
	call.Go(func() error { return in.iscsiadm(ctx, nil) })
	eventually.NoError(t, "it runs", func() error { return os.Remove(dir + "/begun") })
	cancel()
	if err := in.iscsiadm(ctx, nil); !errors.Is(err, ErrNotReady) {
		t.Errorf("a command that waits for its turn: %v", err)
	}
	writeFile(t, dir+"/end", "")
	check(t, call.Wait())
}

func TestLockOfAKilledIscsiadmIsBroken(t *testing.T) {
	in, _ := withIscsiadm(t, "test ! -e lock")
	writeFile(t, databaseLock, "")
	check(t, in.iscsiadm(t.Context(), nil))
}

// The machine has neither env nor rm, and its folders are absolute links.
func TestMachineWithoutTools(t *testing.T) {
	in, l := &Initiator{Root: t.TempDir()}, &LUN{Initiator: "iqn.i", Target: "iqn.t", Portals: []string{"a:1"}}
	t.Setenv("PATH", "")
	iface := in.Root + "/system/iscsi/ifaces/" + l.ifaceName("a:1")
	writeFile(t, iface, "")
	writeFile(t, in.Root+"/extension/iscsiadm", "")
	for link, to := range map[string]string{"/etc/iscsi": "/system/iscsi", "/usr/local/sbin": "/extension"} {
		check(t, os.MkdirAll(filepath.Dir(in.Root+link), 0o700))
		check(t, os.Symlink(to, in.Root+link))
	}
	if found, err := in.findProgram("iscsiadm"); found != "/usr/local/sbin/iscsiadm" {
		t.Errorf("found %q: %v", found, err)
	}
	if found, err := in.findProgram("sh"); !errors.Is(err, exec.ErrNotFound) {
		t.Errorf("found %q of the driver's own image: %v", found, err)
	}
	check(t, in.removeIfaces(l))
	if _, err := os.Stat(iface); err == nil {
		t.Error("the iface is left")
	}
}

func TestSecretsGoIntoTheRecords(t *testing.T) {
	in, l, chap := &Initiator{Root: t.TempDir()}, &LUN{Target: "iqn.t"}, MutualCHAP{"u", "s", "tu", "ts"}
	if in.addSecrets(l, chap) == nil {
		t.Error("no record, and no error")
	}
	want := map[string]int{"iqn.t/a,1": 1, "iqn.t/b,1,7/iface": 1, "iqn.other/a,1": 0}
	for name := range want {
		writeFile(t, in.Root+"/var/lib/iscsi/nodes/"+name, "node.startup = manual\n")
	}
	check(t, errors.Join(in.addSecrets(l, chap), in.addSecrets(l, chap)))
	for name, n := range want {
		data, err := os.ReadFile(in.Root + "/var/lib/iscsi/nodes/" + name)
		info, _ := os.Stat(in.Root + "/var/lib/iscsi/nodes/" + name)
		if check(t, err); strings.Count(string(data), "\nnode.session.auth.password_in = ts\n") != n ||
			n > 0 && info.Mode() != 0o600 {
			t.Errorf("%s, %v:\n%s", name, info.Mode(), data)
		}
	}
}
