package firstboot

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGPKSUTyz1HwHReFVvD5obVsALAgJRNarH4TRpNePnAS admin@example"

// testMachine returns a machine in a temporary folder.
func testMachine(t *testing.T) (m *Machine, host *string) {
	dir := t.TempDir()
	host = new(string)
	return &Machine{
		State: dir + "/state", Run: dir + "/run", Systemd: dir + "/systemd", MachineID: "0123", EtcHostname: dir + "/hostname",
		Links: func() []string { return []string{"eth0"} }, HostName: func(s string) error { *host = s; return nil },
	}, host
}

func wantContains(t *testing.T, path string, words ...string) {
	t.Helper()
	text, err := os.ReadFile(path)
	must(t, err)
	for _, w := range words {
		if !strings.Contains(string(text), w) {
			t.Errorf("%s has no %q:\n%s", path, w, text)
		}
	}
}

func wantAbsent(t *testing.T, path string) {
	t.Helper()
	if _, err := os.Stat(path); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("%s is there (%v)", path, err)
	}
}

func TestDefaults(t *testing.T) {
	m, host := testMachine(t)
	r, err := m.Configure()
	must(t, err)
	if !strings.HasPrefix(*host, "lunar-") || r.Name != *host || len(r.Problems)+len(r.Notes) > 0 {
		t.Errorf("%q %+v", *host, r)
	}
	wantContains(t, m.Systemd+"/network/50-lunar-00.network", "Type=ether", "DHCP=yes")
	wantContains(t, m.Run+"/join-token", "")
	wantAbsent(t, m.Run+"/authorized_keys")
	wantAbsent(t, m.Systemd+"/timesyncd.conf.d/lunar.conf")
	must(t, os.WriteFile(m.EtcHostname, []byte("mine\n"), 0o600))
	if _, err := m.Configure(); err != nil || *host != "mine" {
		t.Errorf("%q %v", *host, err)
	}
}

// Sources are applied once and by precedence. Console settings last until the sources change.
func TestOnce(t *testing.T) {
	m, host := testMachine(t)
	m.Credentials = t.TempDir()
	put := func(name, text string) {
		must(t, os.WriteFile(filepath.Join(m.Credentials, "lunar."+name), []byte(text), 0o600))
	}
	m.Disk = func() (Settings, error) {
		return parseFile([]byte("node-name = \"disk\"\nntp = \"192.0.2.7, time.example\"\n"))
	}
	put(NodeName, "credential\n")
	put(SSHKey, key+"\n")
	m.Cmdline = `ro lunar.slot=a lunar.network="interface=eth0,192.0.2.10/24,gateway=192.0.2.1;interface=eth1 dhcp mtu=9000" lunar.join-address=192.0.2.2`
	put(JoinToken, "T")
	r, err := m.Configure()
	must(t, err)
	if *host != "credential" || len(r.Problems)+len(r.Notes) > 0 || r.Settings[JoinToken] != "(set)" {
		t.Errorf("%q %+v", *host, r)
	}
	wantContains(t, m.Systemd+"/network/50-lunar-00.network", "Name=eth0", "Address=192.0.2.10/24", "Gateway=192.0.2.1", "DHCP=no")
	wantContains(t, m.Systemd+"/network/50-lunar-01.network", "Name=eth1", "MTUBytes=9000", "DHCP=yes")
	wantContains(t, m.Systemd+"/timesyncd.conf.d/lunar.conf", "NTP=192.0.2.7\nNTP=time.example\n")
	wantContains(t, m.Run+"/authorized_keys", key)
	wantContains(t, m.Run+"/join-token", "T")
	wantContains(t, m.Run+"/join-address", "192.0.2.2")
	for path, mode := range map[string]os.FileMode{m.Run + "/join-token": 0o600, m.State + "/settings.json": 0o600, m.Run + "/settings.json": 0o600} {
		if info, err := os.Stat(path); err != nil || info.Mode().Perm() != mode {
			t.Errorf("%s: %v %v", path, info.Mode(), err)
		}
	}
	_, err = m.Set(NodeName, "console")
	must(t, err)
	_, err = m.Set(Network, "dhcp")
	must(t, err)
	wantAbsent(t, m.Systemd+"/network/50-lunar-01.network")
	must(t, os.RemoveAll(m.Run))
	if _, err = m.Configure(); err != nil || *host != "console" {
		t.Errorf("the console's word does not hold: %q %v", *host, err)
	}
	must(t, os.Remove(m.Credentials+"/lunar.ssh-key"))
	if _, err = m.Configure(); err != nil || *host != "credential" {
		t.Errorf("what changed is not applied: %q %v", *host, err)
	}
	wantAbsent(t, m.Run+"/authorized_keys")
	m.Credentials, m.Disk, m.Cmdline = "", nil, ""
	if _, err = m.Configure(); err != nil || *host != "credential" {
		t.Errorf("sources that are gone took the settings along: %q %v", *host, err)
	}
}

// A removed or damaged configuration disk is not a change while the other sources stay the same.
func TestDiskGone(t *testing.T) {
	m, host := testMachine(t)
	disk := func(text string) func() (Settings, error) {
		return func() (Settings, error) { return parseFile([]byte(text)) }
	}
	m.Cmdline = "lunar.ntp=192.0.2.7"
	m.Disk = disk("node-name = \"disk\"\nnetwork = \"192.0.2.10/24\"\nssh-key = \"" + key + "\"")
	_, err := m.Configure()
	must(t, err)
	_, err = m.Set(NodeName, "console")
	must(t, err)
	for name, now := range map[string]func() (Settings, error){
		"damaged": disk("node-name = "), "wrong": disk("node-name = \"disk\"\nnetwork = [\"192.0.2.11/24\"]\nssh-key = 5"), "taken away": func() (Settings, error) { return nil, nil },
	} {
		m.Disk = now
		_, err = m.Configure()
		must(t, err)
		if *host != "console" {
			t.Errorf("%s: the machine is called %s", name, *host)
		}
		wantContains(t, m.Systemd+"/network/50-lunar-00.network", "Address=192.0.2.10/24")
		wantContains(t, m.Run+"/authorized_keys", key)
	}
	m.Disk = disk("node-name = \"new\"\n")
	_, err = m.Configure()
	must(t, err)
	wantContains(t, m.Systemd+"/network/50-lunar-00.network", "DHCP=yes")
	if *host != "new" {
		t.Errorf("what the disk says now is not applied: %s", *host)
	}
}

// Invalid values are reported, valid ones applied, and Set corrects each.
func TestWrong(t *testing.T) {
	m, host := testMachine(t)
	m.Cmdline = `lunar.node-name=n1 lunar.netwrok=dhcp lunar.network=192.0.2.10 lunar.ssh-key=hello`
	m.Disk = func() (Settings, error) { return parseFile([]byte("ntp = [\n")) }
	r, err := m.Configure()
	must(t, err)
	if *host != "n1" || len(r.Problems) != 3 || len(r.Notes) != 1 || !strings.Contains(r.Notes[0], "line 1") {
		t.Errorf("%q %+v", *host, r)
	}
	wantContains(t, m.Systemd+"/network/50-lunar-00.network", "DHCP=yes")
	wantAbsent(t, m.Run+"/authorized_keys")
	if _, err := m.Set(Network, "192.0.2.10"); err == nil {
		t.Error("a wrong value was taken")
	}
	_, err = m.Set(Network, "192.0.2.10/24")
	must(t, err)
	wantContains(t, m.Systemd+"/network/50-lunar-00.network", "Name=eth0", "Address=192.0.2.10/24")
	last, err := LastReport(m.Run)
	must(t, err)
	if len(last.Problems) != 2 || last.Problems["netwrok"] == "" {
		t.Errorf("%+v", last)
	}
	m.Links = func() []string { return []string{"eth0", "eth1"} }
	m.Disk = nil
	if r, err = m.Configure(); err != nil || !strings.Contains(r.Problems[Network], "eth0, eth1") {
		t.Errorf("%+v %v", r, err)
	}
	wantContains(t, m.Systemd+"/network/50-lunar-00.network", "DHCP=yes")
}

// Set leaves the network unchanged if an address fits no interface.
func TestSetWhatFitsNot(t *testing.T) {
	m, _ := testMachine(t)
	m.Links = func() []string { return []string{"eth0", "eth1"} }
	_, err := m.Set(Network, "192.0.2.10/24,interface=eth0")
	must(t, err)
	if _, err = m.Set(Network, "192.0.2.11/24"); err == nil || !strings.Contains(err.Error(), "eth0, eth1") {
		t.Errorf("taken: %v", err)
	}
	_, err = m.Configure() // the next boot
	must(t, err)
	wantContains(t, m.Systemd+"/network/50-lunar-00.network", "Name=eth0", "Address=192.0.2.10/24")
}

// Configure continues without the stored settings, and reports that.
func TestDamagedState(t *testing.T) {
	m, host := testMachine(t)
	m.Cmdline = "lunar.node-name=n1"
	_, err := m.Configure()
	must(t, err)
	must(t, os.WriteFile(m.State+"/settings.json", []byte("{\"sou"), 0o600))
	r, err := m.Configure()
	if err != nil || *host != "n1" || len(r.Notes) != 1 {
		t.Errorf("%q %+v %v", *host, r, err)
	}
	must(t, os.RemoveAll(m.State))
	must(t, os.WriteFile(m.State, nil, 0o600)) // no folder can be made
	r, err = m.Configure()
	if err != nil || *host != "n1" || len(r.Notes) == 0 {
		t.Errorf("%q %+v %v", *host, r, err)
	}
}

func TestCheck(t *testing.T) {
	for _, good := range []struct{ name, value string }{
		{Network, "dhcp"}, {Network, "dhcp,interface=en*"}, {Network, "mac=52:54:00:12:34:56 fd00::2/64 gateway=fd00::1"}, {Network, ""},
		{JoinAddress, "192.0.2.1"}, {JoinAddress, "[fd00::1]:3261"}, {JoinAddress, "fd00::1"}, {JoinAddress, "n1.example:3261"},
		{SSHKey, "# mine\n" + key + "\n"}, {NTP, "a.example b.example"}, {NodeName, "n1"},
		{SAN, "192.0.2.1,[fd00::1]:3260 san.example"},
	} {
		if err := Check(good.name, good.value); err != nil {
			t.Errorf("%s=%q: %v", good.name, good.value, err)
		}
	}
	for _, bad := range []struct{ name, value string }{
		{Network, "192.0.2.1"}, {Network, ";"}, {Network, "dhcp;dhcp"}, {Network, "dhcp,mtu=9"}, {Network, "interface=../x,dhcp"}, {Network, "gateway=192.0.2.1"},
		{Network, "127.0.0.1/8"}, {Network, "224.0.0.1/24"}, {Network, "mac=1 dhcp"}, {Network, "colour=red"}, {Network, "dhcp,dns=x"},
		{JoinAddress, "a b"}, {JoinAddress, "[x"}, {JoinToken, "a b"}, {JoinToken, strings.Repeat("x", maxValue+1)}, {SSHKey, key[:40]}, {SSHKey, "x"},
		{SSHKey, "command=\"x\" " + key}, {NTP, "a/b"}, {NodeName, "-x"}, {NodeName, "a\x1b[2J"}, {"colour", "red"}, {SAN, "192.0.2.1;--login"},
	} {
		if err := Check(bad.name, bad.value); err == nil {
			t.Errorf("%s=%q was taken", bad.name, bad.value)
		}
	}
}

// TestConfigDisk reads real file systems by their labels.
func TestConfigDisk(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("needs root, to mount")
	}
	dir := t.TempDir()
	content := filepath.Join(dir, "content")
	must(t, os.Mkdir(content, 0o700))
	must(t, os.WriteFile(content+"/lunar.toml", []byte("\xef\xbb\xbfnode-name = \"d1\"\r\n"), 0o600))
	image := filepath.Join(dir, "image")
	run(t, "mke2fs", "-q", "-t", "ext4", "-d", content, "-L", "LUNAR-CONFIG", image, "2M")
	loop := run(t, "losetup", "--find", "--show", image)
	t.Cleanup(func() { run(t, "losetup", "--detach", loop) })
	disks := &Disks{ByLabel: filepath.Join(dir, "labels"), Sys: "/sys", Mounts: dir}
	must(t, os.Mkdir(disks.ByLabel, 0o700))
	if values, err := disks.Config(); err != nil || len(values) > 0 {
		t.Errorf("no disk: %v %v", values, err)
	}
	must(t, os.Symlink(loop, disks.ByLabel+"/LUNAR-CONFIG"))
	if values, err := disks.Config(); err != nil || values[NodeName] != "d1" {
		t.Errorf("%v %v", values, err)
	}
	number := run(t, "lsblk", "-ndo", "MAJ:MIN", loop)
	shared := &Disks{ByLabel: disks.ByLabel, Mounts: dir, Sys: sysfs(t, map[string]string{"dev/block/" + number: "devices/platform/host3/session1/target3:0:0/3:0:0:0/block/sda"})}
	if values, err := shared.Config(); !errors.Is(err, ErrShared) || !strings.Contains(err.Error(), "iSCSI") || len(values) > 0 {
		t.Errorf("a LUN: %v %v", values, err)
	}
	must(t, os.WriteFile(image, make([]byte, 2<<20), 0o600))
	if _, err := disks.Config(); err == nil {
		t.Error("zeros were mounted")
	}
	if text, _ := os.ReadFile("/proc/mounts"); strings.Contains(string(text), dir) {
		t.Error("it is mounted still")
	}
}

// sysfs makes links to folders, as sysfs has them.
func sysfs(t *testing.T, links map[string]string) (root string) {
	t.Helper()
	root = t.TempDir()
	for link, to := range links {
		must(t, os.MkdirAll(filepath.Join(root, to), 0o700))
		must(t, os.MkdirAll(filepath.Dir(filepath.Join(root, link)), 0o700))
		must(t, os.Symlink(filepath.Join(root, to), filepath.Join(root, link)))
	}
	return root
}

// TestNetwork distinguishes local disks from those of a SAN by their sysfs paths.
func TestNetwork(t *testing.T) {
	const pci = "devices/pci0000:00/0000:00:03.0/"
	root := sysfs(t, map[string]string{
		"own/sata": pci + "ata1/host0/target0:0:0/0:0:0:0/block/sda/sda1", "own/sas": pci + "host1/port-1:0/end_device-1:0/target1:0:0/1:0:0:0/block/sdb",
		"own/virtio": pci + "virtio1/block/vda", "own/nvme": pci + "nvme/nvme0/nvme0n1", "own/loop": "devices/virtual/block/loop0",
		"own/several": "devices/virtual/nvme-subsystem/nvme-subsys1/nvme1n1",
		"devices/virtual/nvme-subsystem/nvme-subsys1/nvme1": pci + "nvme/nvme1",
		"san/iscsi":                             "devices/platform/host3/session1/target3:0:0/3:0:0:0/block/sdc/sdc1",
		"san/fc":                                pci + "host4/rport-4:0-1/target4:0:1/4:0:1:0/block/sdd",
		"san/multipath":                         "devices/virtual/block/dm-0",
		"devices/virtual/block/dm-0/slaves/sdd": pci + "host4/rport-4:0-1/target4:0:1/4:0:1:0/block/sdd",
		"san/tcp":                               "devices/virtual/nvme-fabrics/ctl/nvme2/nvme2n1",
		"san/paths":                             "devices/virtual/nvme-subsystem/nvme-subsys3/nvme3n1",
		"devices/virtual/nvme-subsystem/nvme-subsys3/nvme3": "devices/virtual/nvme-fabrics/ctl/nvme3",
		"san/nbd": "devices/virtual/block/nbd0",
	})
	for _, controller := range []string{pci + "nvme/nvme1", "devices/virtual/nvme-fabrics/ctl/nvme3"} {
		must(t, os.WriteFile(filepath.Join(root, controller, "transport"), nil, 0o600))
	}
	for kind, shared := range map[string]bool{"own": false, "san": true} {
		all, err := filepath.Glob(filepath.Join(root, kind, "*"))
		must(t, err)
		for _, link := range all {
			if way, err := networkTransport(link); err != nil || (way != "") != shared {
				t.Errorf("%s: reached by %q, %v", link, way, err)
			}
		}
	}
	if _, err := networkTransport(filepath.Join(root, "own/none")); err == nil {
		t.Error("a device that is not there is taken for the machine's own")
	}
}

func run(t *testing.T, command ...string) string {
	t.Helper()
	out, err := exec.Command(command[0], command[1:]...).CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %v %s", command, err, out)
	}
	return strings.TrimSpace(string(out))
}

func FuzzParse(f *testing.F) {
	f.Add("node-name = \"x\"\nnetwork = \"dhcp\"")
	f.Add("interface=eth0,192.0.2.10/24;dhcp")
	f.Fuzz(func(t *testing.T, s string) {
		_, _ = parseFile([]byte(s))
		_, _ = commandLine(s)
		m, _ := testMachine(t)
		if _, err := m.Set(Network, s); err != nil {
			return
		}
		files, _ := filepath.Glob(m.Systemd + "/network/*")
		for _, file := range files {
			if text, err := os.ReadFile(file); err != nil || strings.Count(string(text), "[Match]") != 1 {
				t.Errorf("%q gives %v\n%s", s, err, text)
			}
		}
	})
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
