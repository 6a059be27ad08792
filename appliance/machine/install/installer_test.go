package install

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"

	"lunar/appliance/machine/firstboot"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// wantError expects an error with the text, or no error if the text is empty.
func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if (err == nil) != (text == "") || err != nil && !strings.Contains(err.Error(), text) {
		t.Errorf("got the error %v, want %q", err, text)
	}
}

func writeFile(t *testing.T, path string, data []byte) {
	t.Helper()
	check(t, os.MkdirAll(filepath.Dir(path), 0o700))
	check(t, os.WriteFile(path, data, 0o600))
}

func tool(t *testing.T, name string, args ...string) string {
	t.Helper()
	out, err := run(t.Context(), name, args...)
	check(t, err)
	return string(out)
}

const (
	testDiskSize = 1100<<20 + 3*sectorSize
	testState    = "?offset=8388608"
)

func testManifest(boot, root []byte) []byte {
	return fmt.Appendf(nil, `{"version":"1.0","boot_sha256":"%x","root_sha256":"%x",
		"disk":{"partitiontable":{"partitions":[
		{"start":2048,"size":2048,"type":"U","name":"lunar-esp"},
		{"start":4096,"size":10240,"type":"L","name":"lunar-a"},
		{"start":14336,"size":2048,"type":"L","name":"lunar-b"},
		{"start":16384,"size":2048,"type":"L","name":"lunar-state"}]}}}`,
		sha256.Sum256(boot), sha256.Sum256(root))
}

// testMachine has an installer whose disks are files.
type testMachine struct {
	*Installer
	t          *testing.T
	screen     bytes.Buffer
	boot, root []byte
	disks      []disk
	cmdline    string
	shutDowns  []bool
}

func newTestMachine(t *testing.T, disks int) *testMachine {
	m := &testMachine{t: t, boot: bytes.Repeat([]byte("boot"), 2<<20/4), root: bytes.Repeat([]byte("root."), 900_001)}
	parsed, err := parseManifest(testManifest(m.boot, m.root))
	check(t, err)
	m.Installer = &Installer{
		medium: t.TempDir(), manifest: parsed, out: &m.screen,
		addBootEntry: func(context.Context, string, int) error { return nil },
		shutDown:     func(off bool) error { m.shutDowns = append(m.shutDowns, off); return nil },
		settings: func() firstboot.Installation {
			return (&firstboot.Machine{Cmdline: m.cmdline, Disk: func() (firstboot.Settings, error) {
				return nil, nil
			}}).Installation("")
		},
		scan: func(context.Context) (disks []disk, _ error) {
			for i := range m.disks {
				disks = append(disks, m.disk(i))
			}
			return disks, nil
		},
	}
	writeFile(t, m.medium+"/lunar/boot.img", m.boot)
	writeFile(t, m.medium+"/lunar/root.img", m.root)
	m.disks = blankDisks(t, sata, sata)[:disks]
	for i := range m.disks {
		d := &m.disks[i]
		d.path, d.Size = filepath.Join(t.TempDir(), d.Name), testDiskSize
		writeFile(t, d.path, nil)
		check(t, os.Truncate(d.path, d.Size))
	}
	return m
}

func (m *testMachine) disk(i int) disk {
	d := m.disks[i]
	d.examine(d.path)
	return d
}

func (m *testMachine) open(i int) *os.File {
	file, err := os.OpenFile(m.disks[i].path, os.O_RDWR, 0)
	check(m.t, err)
	m.t.Cleanup(func() { file.Close() })
	return file
}

func (m *testMachine) unattended(cmdline string) (err error) {
	m.cmdline = cmdline
	synctest.Test(m.t, func(t *testing.T) { err = m.Unattended(t.Context()) })
	return err
}

func (m *testMachine) wantScreen(texts ...string) {
	m.t.Helper()
	for _, text := range texts {
		if !strings.Contains(m.screen.String(), text) {
			m.t.Errorf("the screen lacks %q:\n%s", text, &m.screen)
		}
	}
}

func TestInstallAndReinstall(t *testing.T) {
	m := newTestMachine(t, 2)
	path := m.disks[0].path
	stale := []int64{4096 * 16, 7<<20 - 8, 7 << 20, 8<<20 - 8, testDiskSize - 2<<20, testDiskSize - 64<<10}
	for _, offset := range stale {
		m.open(0).WriteAt([]byte("stale"), offset)
	}
	check(t, m.unattended("lunar.install-disk=S0 lunar.node-name=first lunar.install-finish=poweroff"))
	m.wantScreen("serial S0", "unrecognized data", "is installed on sda")
	holds := func(offset int64, want []byte) bool {
		got := make([]byte, len(want))
		m.open(0).ReadAt(got, offset)
		return bytes.Equal(got, want)
	}
	if !holds(0, m.boot[:bootCodeSize]) || !holds(gptSize, m.boot[gptSize:]) || !holds(2<<20, m.root) {
		t.Error("the disk differs from the medium")
	}
	for _, offset := range stale {
		if holds(offset, []byte("stale")) {
			t.Errorf("old data remains at %d", offset)
		}
	}
	if out := tool(t, "sh", "-c", `sfdisk --verify "$0" 2>&1`, path); !strings.Contains(out, "No errors") ||
		strings.Contains(out, "backup") {
		t.Error(out)
	}
	settings := func() string {
		return tool(t, "debugfs", "-R", "cat /lib/lunar-appliance/settings.json", path+testState)
	}
	if !strings.Contains(settings(), `"first"`) {
		t.Errorf("the settings are %s", settings())
	}
	table := tool(t, "sfdisk", "--dump", path)

	for _, setting := range []string{"S0", "S1", "auto"} {
		wantError(t, m.unattended("lunar.install-disk="+setting), "sda already holds a Lunar system")
	}

	m.addBootEntry = func(context.Context, string, int) error { return errors.New("NVRAM is full") }
	check(t, m.Interactive(t.Context(), strings.NewReader("\ufeff 1\r\n\n Erase  sda \r\n\n")))
	m.wantScreen("Content: a Lunar system", "NVRAM is full")
	guids := regexp.MustCompile(`(?:uuid=|label-id: )\S{36}`).FindAllString(tool(t, "sfdisk", "--dump", path), -1)
	for _, guid := range guids {
		if strings.Contains(table, guid) {
			t.Errorf("both installations have %s", guid)
		}
	}
	if len(guids) != 5 || strings.Contains(settings(), "first") || !m.disk(1).zeroed ||
		fmt.Sprint(m.shutDowns) != "[true false]" {
		t.Errorf("GUIDs %v, settings %s, other disk %s, shutdowns %v",
			guids, settings(), m.disk(1).content(), m.shutDowns)
	}
}

func TestRefusalsWriteNothing(t *testing.T) {
	m := newTestMachine(t, 1)
	m.disks[0].Model = "a\x1b[2Jb"
	check(t, m.unattended(""))
	wantError(t, m.unattended("lunar.install-disk=auto lunar.node-name=a_b"), "node-name")
	wantError(t, m.unattended("lunar.install-disk=auto lunar.install-finish=halt"), "install-finish")
	wantError(t, m.Interactive(t.Context(), strings.NewReader("\n\n0\n2\n1\nyes\n1\nerase sdb\n1\n\n")), io.EOF.Error())
	m.wantScreen(`a\x1b[2Jb`, `"2" is not the number`, "Not confirmed")

	listed := m.disk(0)
	m.disks[0].Serial = "replaced"
	wantError(t, m.writeDisk(t.Context(), listed, m.settings()), errChanged.Error())
	m.open(0).WriteAt([]byte{1}, 0)
	listed = m.disk(0)
	m.open(0).WriteAt([]byte{0}, 0)
	wantError(t, m.writeDisk(t.Context(), listed, m.settings()), errChanged.Error())

	writeFile(t, m.medium+"/lunar/root.img", m.root[1:])
	wantError(t, m.unattended("lunar.install-disk=auto"), "root.img has a wrong checksum")
	if !m.disk(0).zeroed || len(m.shutDowns) > 0 {
		t.Errorf("the disk holds %s; shutdowns: %v", m.disk(0).content(), m.shutDowns)
	}
}

func TestLateDisk(t *testing.T) {
	m := newTestMachine(t, 2)
	scans := 0
	m.scan = func(context.Context) ([]disk, error) {
		scans++
		return m.disks[:min(scans, 2)], nil
	}
	wantError(t, m.unattended("lunar.install-disk=auto"), "several internal disks")
	m.scan = func(context.Context) ([]disk, error) {
		scans++
		return m.disks[:scans%2], nil
	}
	wantError(t, m.unattended("lunar.install-disk=auto"), "keep appearing")
}

func TestInterruptedInstallation(t *testing.T) {
	m := newTestMachine(t, 1)
	writeFile(t, m.medium+"/mke2fs.conf", []byte("[broken"))
	t.Setenv("MKE2FS_CONFIG", m.medium+"/mke2fs.conf")
	wantError(t, m.unattended("lunar.install-disk=auto"), "is incomplete: state partition: mke2fs")
	if out, err := run(t.Context(), "blkid", "--probe", m.disks[0].path); err == nil {
		t.Errorf("the incomplete disk has a signature: %s", out)
	}
	os.Unsetenv("MKE2FS_CONFIG")
	check(t, m.unattended("lunar.install-disk=auto"))
	m.wantScreen("an interrupted Lunar installation", "is installed")
}

func TestTwoConsoles(t *testing.T) {
	m := newTestMachine(t, 2)
	unlock, err := m.install(t.Context(), m.disk(0), m.settings())
	check(t, err)
	defer unlock()
	_, err = m.install(t.Context(), m.disk(1), m.settings())
	wantError(t, err, "another console")
}
