package daemon

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/datapath/device"
	"lunar/datapath/filesystem"
	"lunar/internal/bars"
	"lunar/internal/eventually"
)

// TestDatabaseDies fails the disk under the embedded database. I/O must continue, changes must be
// refused without hanging, and the alarm must be raised.
func TestDatabaseDies(t *testing.T) {
	dev, stateDisk := disk(t), disk(t)
	p := newProcess(t)
	kill := mountState(t, stateDisk, filepath.Join(p.dir, "state"))
	metrics := freePort(t)
	p.configure("metrics.listen = \"" + metrics + "\"\n")
	p.start(nil, nil)
	c := p.client()
	defer c.Close()
	(&testNode{t: t, client: c}).exportImage(dev)
	must(t, qemuIO(t, p.portal, "", "write -P 7 0 1M", "flush"))
	if up := scrape(t, metrics, "lunar_cluster_database_up"); up != "1" {
		t.Errorf("lunar_cluster_database_up is %q", up)
	}
	kill()
	began := time.Now()
	_, err := c.CreateTarget(t.Context(), iqn+"-late")
	apitest.WantRefusal(t, err, api.Unavailable, "cluster database")
	bars.Promise(t, "the refusal", time.Since(began), 15*time.Second)
	eventually.True(t, "the alarm", func() bool { return strings.Contains(p.log.String(), "ALARM: nothing can be changed") })
	if up := scrape(t, metrics, "lunar_cluster_database_up"); up != "0" {
		t.Errorf("lunar_cluster_database_up is %q", up)
	}
	must(t, qemuIO(t, p.portal, "", "read -P 7 0 1M", "write -P 8 40M 1M", "flush", "read -P 8 40M 1M"))
	must(t, p.cmd.Process.Signal(unix.SIGTERM))
	_ = p.wait(40 * time.Second)
}

// configure adds lines to the configuration.
func (p *lunardProcess) configure(lines string) {
	p.t.Helper()
	path := filepath.Join(p.dir, "c.toml")
	text, err := os.ReadFile(path)
	must(p.t, err)
	must(p.t, os.WriteFile(path, []byte(strings.Replace(string(text), "metrics.listen = \"\"\n", lines, 1)), 0o600))
}

// mountState mounts a separate file system at dir. After kill, every write to it fails.
func mountState(t *testing.T, disk, dir string) (kill func()) {
	t.Helper()
	d, err := device.Open(disk)
	must(t, err)
	defer d.Close()
	must(t, filesystem.Format(t.Context(), d, filesystem.FormatOptions{FS: filesystem.XFS}))
	must(t, os.MkdirAll(dir, 0o700))
	must(t, unix.Mount(disk, dir, "xfs", 0, ""))
	t.Cleanup(func() {
		eventually.True(t, "unmount "+dir, func() bool { return unix.Unmount(dir, 0) == nil })
	})
	return func() {
		const xfsGoingDown, noLogFlush = 0x8004587d, uint32(2)
		f, err := os.Open(dir)
		must(t, err)
		defer f.Close()
		flags := noLogFlush
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), xfsGoingDown, uintptr(unsafe.Pointer(&flags))); errno != 0 {
			t.Fatal(errno)
		}
	}
}

// scrape returns the value of a metric without labels, or "" if it is missing.
func scrape(t *testing.T, address, name string) string {
	t.Helper()
	resp, err := http.Get("http://" + address + "/metrics")
	must(t, err)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	must(t, err)
	for line := range strings.Lines(string(text)) {
		if value, found := strings.CutPrefix(line, name+" "); found {
			return strings.TrimSpace(value)
		}
	}
	return ""
}
