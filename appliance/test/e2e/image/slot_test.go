package image

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"lunar/appliance/machine/slot"
	"lunar/appliance/test/lab/labtest"
)

// The versions of the updates: the image itself under another number, and one whose lunard never
// becomes READY.
const (
	next   = "9.1"
	broken = "9.2"
)

// updateServer serves updates to the machines over HTTP.
type updateServer struct {
	url  string        // as machines see it
	dir  string        // has VERSION
	half chan struct{} // signaled when a download from /half is half sent
}

func newUpdateServer(t *testing.T) *updateServer {
	t.Helper()
	r := &updateServer{dir: t.TempDir(), half: make(chan struct{}, 1)}
	server := httptest.NewServer(r)
	t.Cleanup(server.Close)
	r.url = strings.Replace(server.URL, "127.0.0.1", "10.0.2.2", 1)
	return r
}

// slotImage returns the image file of a slot and its version.
func slotImage(t *testing.T) (file, version string) {
	t.Helper()
	name := strings.TrimSuffix(requireImage(t), ".img")
	return name + ".root.img", strings.TrimPrefix(filepath.Base(name), "lunar-")
}

func (r *updateServer) pack(t *testing.T, root, version string) {
	t.Helper()
	in, err := os.Open(root)
	labtest.Check(t, err)
	defer in.Close()
	out, err := os.Create(filepath.Join(r.dir, version))
	labtest.Check(t, err)
	defer out.Close()
	_, err = slot.Pack(out, in, version, nil)
	labtest.Check(t, err)
}

// brokenImage builds an image whose lunard does nothing.
func brokenImage(t *testing.T, root string) string {
	t.Helper()
	dir := t.TempDir()
	tree, out := filepath.Join(dir, "tree"), filepath.Join(dir, "root.img")
	run(t, "unsquashfs", "-quiet", "-no-progress", "-d", tree, root)
	daemon := filepath.Join(tree, "usr/sbin/lunard")
	labtest.Check(t, os.Remove(daemon))
	labtest.Check(t, os.WriteFile(daemon, []byte("#!/bin/sh\nexec sleep infinity\n"), 0o700))
	run(t, "mksquashfs", tree, out, "-quiet", "-no-progress", "-comp", "lzo", "-Xalgorithm", "lzo1x_1", "-no-xattrs")
	labtest.Check(t, os.RemoveAll(tree))
	return out
}

// ServeHTTP sends an update, or half of one and then nothing more.
func (r *updateServer) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	if req.URL.Path != "/half" {
		http.ServeFile(w, req, filepath.Join(r.dir, filepath.Base(req.URL.Path)))
		return
	}
	f, err := os.Open(filepath.Join(r.dir, next))
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	defer f.Close()
	if info, err := f.Stat(); err == nil {
		_, _ = io.CopyN(w, f, info.Size()/2)
	}
	r.half <- struct{}{}
	<-req.Context().Done()
}

// slots returns the status of the machine's boot slots.
func (m *virtualMachine) slots() (st slot.Status) {
	m.t.Helper()
	labtest.Check(m.t, json.Unmarshal([]byte(m.sh("lunarctl system status --json")), &st))
	return st
}

// awaitDefaultSlot waits until lunard is READY and the running slot is the default and has the
// given version.
func (m *virtualMachine) awaitDefaultSlot(name, version string) {
	m.t.Helper()
	m.awaitReady()
	var st slot.Status
	took := m.wait("slot "+name+" is kept", func() bool { st = m.slots(); return !st.Trial })
	for _, s := range st.Slots {
		if is := s.Name == name; s.Booted != is || s.Default != is || is && s.Version != version {
			m.t.Fatalf("%s: slot %s with %s is to run: %+v", m.name, name, version, st)
		}
	}
	m.t.Logf("slot %s, %s, is kept %v after the start (%v of them waited for): %s", name,
		version, time.Since(m.began).Round(time.Second), took, st.Text)
}

// TestPowerCut cuts the power of a machine with little memory while it writes an update. A foreign
// disk with the labels of a boot disk precedes the machine's own.
func TestPowerCut(t *testing.T) {
	root, version := slotImage(t)
	r := newUpdateServer(t)
	r.pack(t, root, next)
	old := filepath.Join(t.TempDir(), "old")
	labtest.Check(t, os.WriteFile(old, make([]byte, 512), 0o600))
	r.pack(t, old, "0.1")
	m := newMachine(t, "cut", machineOptions{mib: 512, settings: []string{"node-name=cut", "network=dhcp"}})
	stranger := append(userNetwork(), "-drive", "file="+requireImage(t)+",if=none,id=stranger,format=raw,snapshot=on",
		"-device", "virtio-blk-pci,drive=stranger")

	m.opts.args = stranger
	m.powerOn()
	m.awaitConsole("copies of one image are on several disks")
	m.cutPower()

	m.opts.args = userNetwork()
	m.boot()
	m.awaitNetwork()
	m.opts.args = stranger
	m.interruptUpdate(r)
	if disk := m.sh("cat /run/lunar-appliance/disk"); disk != "/dev/vdb" {
		t.Errorf("the machine runs from %s, and its own disk is the second", disk)
	}
	if b := m.slots().Slots[1]; b.Version != "" {
		t.Errorf("slot b was half written: %+v", b)
	}
	m.awaitNetwork()
	if out, err := m.try("lunarctl system update --allow-unsigned " + r.url + "/0.1"); err == nil ||
		!strings.Contains(out, "--force") {
		t.Errorf("an older version: %v %s", err, out)
	}
	m.awaitDefaultSlot("a", version)
	m.show("free -m")
}

// TestUpdate updates a machine and rolls it back.
func TestUpdate(t *testing.T) {
	root, version := slotImage(t)
	r := newUpdateServer(t)
	r.pack(t, root, next)
	m := newMachine(t, "slots", machineOptions{args: userNetwork(), settings: []string{"node-name=slots", "network=dhcp"}})
	m.boot()
	m.awaitNetwork()
	_, _ = m.try("lunarctl system update --allow-unsigned " + r.url + "/" + next + " --reboot")
	m.awaitExit()
	m.boot()
	m.awaitProperty("lunar-slot-good.service", "ActiveState", "active")
	m.sh("systemctl kill --signal=QUIT lunar-slot-good") // ends it as a panic does
	m.awaitDefaultSlot("b", next)
	_, _ = m.try("lunarctl system rollback --reboot")
	m.awaitExit()
	m.boot()
	m.awaitDefaultSlot("a", version)
}

// updateAndRollBack does both to a cluster node while records are written.
func (s *sanSite) updateAndRollBack(n *virtualMachine) {
	s.t.Helper()
	root, version := slotImage(s.t)
	r := newUpdateServer(s.t)
	r.pack(s.t, root, next)
	s.measureStall(n.name+" gets an update", func() { n.installUpdate(r, next) })
	s.measureStall(n.name+" restarts with it", func() {
		n.reboot()
		n.awaitDefaultSlot("b", next)
		s.awaitDirect(n)
	})
	n.show("lunarctl system status; lunarctl volume show Volume1")
	s.measureStall(n.name+" goes back", func() {
		_, _ = n.try("lunarctl system rollback --reboot")
		n.awaitExit()
		n.boot()
		n.awaitDefaultSlot("a", version)
		s.awaitDirect(n)
	})
}

// awaitNetwork waits until the machine can reach the host.
func (m *virtualMachine) awaitNetwork() {
	m.t.Helper()
	m.wait("a way to the test", func() bool { _, err := m.try("ip route get 10.0.2.2"); return err == nil })
}

func (m *virtualMachine) installUpdate(r *updateServer, version string) {
	m.t.Helper()
	m.awaitNetwork()
	began := time.Now()
	m.show("lunarctl system update --allow-unsigned " + r.url + "/" + version +
		" 2>/run/said || { cat /run/said; false; }")
	m.t.Logf("fetched and written in %v", time.Since(began).Round(time.Second))
}

// interruptUpdate cuts the power while an update is written, and boots again.
func (m *virtualMachine) interruptUpdate(r *updateServer) {
	m.t.Helper()
	m.sh("systemd-run -q --unit=update lunarctl system update --allow-unsigned " + r.url + "/half")
	select {
	case <-r.half:
	case <-time.After(waitLimit):
		m.t.Fatal("the update is not fetched")
	}
	m.wait("the slot is being written", func() bool {
		return m.slots().Slots[1].Version == "" && m.sh("head -c 4 /run/lunar-appliance/b") == "hsqs"
	})
	m.cutPower()
	m.boot()
}

// TestFallBack installs a broken image and waits for the machine to return to the previous one
// unaided.
func TestFallBack(t *testing.T) {
	root, version := slotImage(t)
	r := newUpdateServer(t)
	r.pack(t, brokenImage(t, root), broken)
	m := newMachine(t, "back", machineOptions{args: userNetwork(), append: "lunar.confirm-timeout=45",
		settings: []string{"node-name=back", "network=dhcp"}})
	m.boot()
	m.installUpdate(r, broken)
	_, _ = m.try("systemctl reboot --no-block")
	m.awaitExit()
	for i := range slot.Tries {
		m.powerOn()
		m.awaitExit()
		t.Logf("trial %d ended by itself after %v", i+1, time.Since(m.began).Round(time.Second))
	}
	m.boot()
	m.awaitDefaultSlot("a", version)
	if b := m.slots().Slots[1]; !b.Failed || b.Version != broken {
		t.Errorf("%+v", b)
	}
	m.awaitConsole(fmt.Sprintf("slot b, %s, did not become ready and was rolled back", broken))
	if trials := m.show("journalctl --no-pager -o cat -u lunar-slot-good -g 'was a trial'"); strings.Count(trials, "within 45s") != slot.Tries {
		t.Errorf("not %d trials: %s", slot.Tries, trials)
	}
}
