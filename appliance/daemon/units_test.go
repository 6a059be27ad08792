package daemon

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/service/transfer/diskfile"
	"lunar/internal/eventually"
)

const unitFile = "../../systemd/lunard.service"

// unitLines returns the value of each line of lunard.service that sets key.
func unitLines(t *testing.T, key string) (lines []string) {
	t.Helper()
	text, err := os.ReadFile(unitFile)
	must(t, err)
	for line := range strings.Lines(string(text)) {
		if value, found := strings.CutPrefix(strings.TrimSpace(line), key+"="); found {
			lines = append(lines, value)
		}
	}
	return lines
}

// unitValues returns all values of a key of lunard.service, in order.
func unitValues(t *testing.T, key string) []string {
	t.Helper()
	return strings.Fields(strings.Join(unitLines(t, key), " "))
}

// TestUnitLetsItWork runs lunard with only the unit's capabilities, and checks that the unit's
// filter allows every system call of lunard and mkfs.
func TestUnitLetsItWork(t *testing.T) {
	for _, tool := range []string{"systemd-analyze", "strace", "setpriv", "curl"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skip("needs " + tool)
		}
	}
	dev := disk(t)
	p := newProcess(t)
	p.configure("namespace.mount = \"" + filepath.Join(p.dir, "files") + "\"\n")
	var kept []string
	for _, c := range unitValues(t, "CapabilityBoundingSet") {
		kept = append(kept, "+"+strings.ToLower(strings.TrimPrefix(c, "CAP_")))
	}
	seen := filepath.Join(p.dir, "calls")
	p.start([]string{"LUNAR_CONVERT_SOCKET=" + startConverter(t)}, nil,
		"setpriv", "--no-new-privs", "--inh-caps=-all", "--bounding-set=-all,"+strings.Join(kept, ","),
		"strace", "-D", "-f", "-qq", "-c", "-o", seen)
	c := p.client()
	defer c.Close()
	ctx := t.Context()
	_, err := c.AddVolume(ctx, api.AddVolume{Device: dev, Format: "ext4", Name: "Old"})
	must(t, err)
	must(t, c.EjectVolume(ctx, "Old"))
	_, err = c.AddVolume(ctx, api.AddVolume{Device: dev, Format: "xfs", Force: true})
	must(t, err)
	_, err = c.CreateImage(ctx, api.CreateImage{Image: "Volume1/disk.img", Size: 64 << 20, Thick: true})
	must(t, err)
	_, err = c.CreateTargetFor(ctx, iqn, api.AllInitiators)
	must(t, err)
	_, err = c.Map(ctx, iqn, api.Map{Image: "Volume1/disk.img"})
	must(t, err)
	must(t, qemuIO(t, p.portal, "", "write -P 1 0 1M", "flush", "discard 0 1M"))
	must(t, c.RedirectVolume(ctx, "Volume1", true))
	must(t, qemuIO(t, p.portal, "", "write -P 1 0 1M", "read -P 1 0 1M"))
	for _, err := range chownAndModify(filepath.Join(p.dir, "files", "Volume1")) {
		t.Error(err)
	}
	uploadQCOW2(t, p)
	must(t, p.cmd.Process.Signal(unix.SIGTERM))
	must(t, p.wait(20*time.Second))

	allowed := allowedCalls(t)
	eventually.True(t, "strace has ended", func() bool { return len(callsIn(seen)) > 0 })
	for _, call := range callsIn(seen) {
		if !allowed[call] {
			t.Errorf("the unit forbids %s", call)
		}
	}
}

// startConverter stands in for lunar-convert.socket, and returns its path.
func startConverter(t *testing.T) string {
	t.Helper()
	socket := filepath.Join(t.TempDir(), "c")
	listener, err := new(net.ListenConfig).Listen(t.Context(), "unixpacket", socket)
	must(t, err)
	var server sync.WaitGroup
	served := 0
	server.Go(func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			_ = diskfile.ServeConverter(t.Context(), conn)
			served++
		}
	})
	t.Cleanup(func() {
		_ = listener.Close()
		if server.Wait(); served == 0 && !t.Skipped() {
			t.Error("lunard has not asked the converter")
		}
	})
	return socket
}

func uploadQCOW2(t *testing.T, p *lunardProcess) {
	t.Helper()
	file := filepath.Join(p.dir, "a.qcow2")
	must(t, exec.Command("qemu-img", "create", "-q", "-f", "qcow2", file, "1M").Run())
	info, err := os.Stat(file)
	must(t, err)
	out, err := exec.Command("curl", "-sS", "--fail-with-body", "--unix-socket", filepath.Join(p.dir, "sock"), "-T", file,
		fmt.Sprint("http://lunard/v1/uploads/Volume1/a.img?size=", info.Size())).CombinedOutput()
	if err != nil {
		t.Errorf("upload: %v: %s", err, out)
	}
}

// chownAndModify creates a file and a folder, gives them to another user, and then changes them.
func chownAndModify(volume string) (failed []error) {
	file, folder := filepath.Join(volume, "file"), filepath.Join(volume, "folder")
	failed = append(failed, os.WriteFile(file, []byte("text"), 0o600), os.Mkdir(folder, 0o700))
	for _, path := range []string{file, folder} {
		failed = append(failed, os.Chown(path, 1234, 1234), os.Chmod(path, 0o750),
			os.Chtimes(path, time.Unix(1, 0), time.Unix(2, 0)), os.Chown(path, 0, 0))
	}
	return slices.DeleteFunc(failed, func(err error) bool { return err == nil })
}

// allowedCalls returns the system calls that the unit's filter allows.
func allowedCalls(t *testing.T) map[string]bool {
	t.Helper()
	allowed := map[string]bool{}
	for _, line := range unitLines(t, "SystemCallFilter") {
		groups, forbids := strings.CutPrefix(line, "~")
		for group := range strings.FieldsSeq(groups) {
			for _, call := range callsOf(t, group) {
				allowed[call] = !forbids
			}
		}
	}
	return allowed
}

// callsOf expands a group of system calls recursively. A single call expands to itself.
func callsOf(t *testing.T, group string) (calls []string) {
	t.Helper()
	if !strings.HasPrefix(group, "@") {
		return []string{group}
	}
	out, err := exec.Command("systemd-analyze", "syscall-filter", group).Output()
	must(t, err)
	for line := range strings.Lines(string(out)) {
		switch name := strings.TrimSpace(line); {
		case name == "", name == group, strings.HasPrefix(name, "#"):
		case strings.HasPrefix(name, "@"):
			calls = append(calls, callsOf(t, name)...)
		default:
			calls = append(calls, name)
		}
	}
	return calls
}

// callsIn returns the system calls in strace's summary.
func callsIn(path string) (calls []string) {
	text, _ := os.ReadFile(path)
	for line := range strings.Lines(string(text)) {
		fields := strings.Fields(line)
		if len(fields) < 5 || fields[0] == "%" || strings.HasPrefix(fields[0], "-") || fields[len(fields)-1] == "total" {
			continue
		}
		calls = append(calls, fields[len(fields)-1])
	}
	return calls
}
