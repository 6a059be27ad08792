package systemd

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"lunar/appliance/test/lab/labtest"
)

// TestAppliance tests the appliance package: setup by credentials, the console, and an upgrade of
// both packages.
func TestAppliance(t *testing.T) {
	_, deb := requireArtifacts(t)
	second, err := filepath.Glob(filepath.Join(filepath.Dir(deb), "lunar-appliance_*.deb"))
	labtest.Check(t, err)
	if len(second) != 1 {
		t.Fatal(second)
	}
	const key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGPKSUTyz1HwHReFVvD5obVsALAgJRNarH4TRpNePnAS admin"
	m := boot(t, "lunar", "--private-network", "--set-credential=lunar.node-name:n7", "--set-credential=lunar.ssh-key:"+key,
		"--set-credential=lunar.network:192.0.2.7", "--set-credential=lunar.join-address:192.0.2.1",
		"--set-credential=lunar.join-token:none")
	m.sh("dpkg -i /deb/" + filepath.Base(deb) + " && dpkg --force-depends -i /deb/" + filepath.Base(second[0]))
	m.sh("systemctl start lunar-configure && systemctl restart lunard")
	m.show("systemctl status --no-pager lunar-configure; ls -l /run/lunar-appliance /run/systemd/network; systemctl list-unit-files 'lunar*' --no-pager")
	for command, want := range map[string]string{
		"hostname": "n7", "cat /run/lunar-appliance/authorized_keys": key, "cat /run/systemd/network/50-lunar-00.network": "DHCP=yes",
		"systemctl is-enabled lunar-configure lunar-slot-good": "enabled\nenabled",
		"journalctl -o cat -u lunar-configure":                 "the setting network is wrong",
		"systemctl show -p ActiveState,ConditionResult lunar-slot-good; systemctl start lunar-slot-good; systemctl show -p ConditionResult lunar-slot-good": "ConditionResult=no",
	} {
		if out := m.sh(command); !strings.Contains(out, want) {
			t.Errorf("%s: %q, and not %q", command, out, want)
		}
	}
	m.awaitProperty("lunard.service", "StatusText", "192.0.2.1")
	on := m.console("")
	for _, want := range []string{"Node      n7", "Serving 0 volumes", "WRONG   the setting network is wrong", "ssh       on, for root, by key"} {
		if !strings.Contains(on, want) {
			t.Errorf("the console has no %q", want)
		}
	}
	m.console(`m; sleep 1; printf 2; sleep 1; printf 'n8\r'; sleep 3; printf '\r'`)
	if out := m.sh("hostname"); out != "n8" {
		t.Errorf("the console did not rename the machine: %q", out)
	}
	m.sh("systemctl restart lunar-configure")
	if out := m.sh("hostname"); out != "n8" {
		t.Errorf("what was set at the console does not hold: %q", out)
	}
	if out, err := m.try("lunarctl system status"); err == nil || !strings.Contains(out, "not booted from an appliance image") {
		t.Errorf("%v %s", err, out)
	}
	m.sh("echo 'colour = 1' >>/etc/lunar/lunard.toml; systemctl restart lunard || true")
	m.awaitProperty("lunard.service", "ActiveState", "failed")
	if off := m.console(""); !strings.Contains(off, "WRONG   lunard is not running") ||
		!strings.Contains(off, "colour") {
		t.Error("the console does not say why lunard is gone")
	}
	m.sh("sed -i '/colour/d' /etc/lunar/lunard.toml && systemctl restart lunard")
	m.sh("dpkg -i /deb/" + filepath.Base(os.Getenv("LUNAR_DEB_NEXT")) + " && dpkg --force-depends -i /deb/" + filepath.Base(second[0]))
	m.awaitProperty("lunard.service", "ActiveState", "active")
	m.sh("dpkg -r lunar-appliance && ! grep -r ^AuthorizedKeysFile /etc/ssh /usr/share/lunar-appliance")
	m.sh("dpkg -P lunar-appliance && test ! -e /etc/ssh/sshd_config.d/lunar-appliance.conf && systemctl restart lunard")
}

// console runs the console program on its own terminal for some seconds. keys is a shell command
// that prints its input.
func (m *nspawnMachine) console(keys string) string {
	m.t.Helper()
	if keys != "" {
		keys = "printf " + keys + ";"
	}
	return m.show("(sleep 2; " + keys + " : ; sleep 2) | TERM=linux timeout 12 script -qec 'lunarctl system console' /dev/null | head -c 20000 || true")
}

// TestHostKey simulates a power cut after the first boot has created the ssh host key but before
// its data reached the disk. It needs no machine.
func TestHostKey(t *testing.T) {
	if _, err := exec.LookPath("ssh-keygen"); err != nil {
		t.Skip(err)
	}
	unit, err := os.ReadFile("../../../../systemd/appliance/ssh.conf")
	labtest.Check(t, err)
	_, command, found := strings.Cut(string(unit), "ExecStartPre=/bin/sh -c '")
	command, _, ended := strings.Cut(command, "'\n")
	if !found || !ended {
		t.Fatalf("no command makes the key:\n%s", unit)
	}
	dir := t.TempDir()
	labtest.Check(t, os.WriteFile(dir+"/host_ed25519_key", nil, 0o600))
	for range 2 { // the second time it is kept
		if out, err := execute("sh", "-c", strings.ReplaceAll(command, "/var/lib/lunar-appliance/ssh", dir)); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	if out, err := execute("ssh-keygen", "-y", "-f", dir+"/host_ed25519_key"); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}

// TestPurge checks that each package's script removes its state but keeps copies of LUNs: one on
// which blkid finds two file systems, and an encrypted guest disk. sshd must be restarted, because
// it reads its host key from that state at each connection. The test needs no machine.
func TestPurge(t *testing.T) {
	for script, state := range map[string]string{"lunar.postrm": "/var/lib/lunar", "lunar-appliance.postrm": "/var/lib/lunar-appliance"} {
		text, err := os.ReadFile("../../../../systemd/deb/" + script)
		labtest.Check(t, err)
		root := t.TempDir()
		dir := root + state
		labtest.Check(t, os.MkdirAll(dir+"/ssh", 0o700))
		labtest.Check(t, os.WriteFile(dir+"/ssh/key", []byte("secret"), 0o600))
		there := strings.NewReplacer("/var/lib/", root+"/var/lib/", "/etc/lunar", root+"/etc/lunar",
			"/ClusterStorage", root+"/ClusterStorage", "/run/systemd/system", root).Replace(string(text))
		copied, secret := dir+"/lun", dir+"/secret"
		if script == "lunar.postrm" {
			_, err = execute("mke2fs", "-q", "-t", "ext4", copied, "4M")
			labtest.Check(t, err)
			f, err := os.OpenFile(copied, os.O_WRONLY, 0)
			labtest.Check(t, err)
			_, err = f.WriteAt([]byte("_BHRfS_M"), 64<<10+64) // a stale btrfs signature
			labtest.Check(t, errors.Join(err, f.Close()))
			labtest.Check(t, os.WriteFile(secret, append([]byte("LUKS\xba\xbe\x00\x01"), make([]byte, 4<<20)...), 0o600))
		}
		labtest.Check(t, os.WriteFile(root+"/deb-systemd-invoke", []byte("#!/bin/sh\necho $@ >>"+root+"/invoked\n"), 0o700))
		if out, err := execute("sh", "-c", "PATH="+root+":$PATH\n"+there, script, "purge"); err != nil {
			t.Fatalf("%s: %v: %s", script, err, out)
		}
		left, err := execute("sh", "-c", "find "+root+"/var/lib -type f | sort")
		labtest.Check(t, err)
		if want := map[string]string{"lunar.postrm": copied + "\n" + secret + "\n"}[script]; left != want {
			t.Errorf("%s left %q, and not %q", script, left, want)
		}
		invoked, _ := os.ReadFile(root + "/invoked")
		if want := map[string]string{"lunar-appliance.postrm": "restart ssh.service\n"}[script]; string(invoked) != want {
			t.Errorf("%s invoked %q, and not %q", script, invoked, want)
		}
	}
}

func TestScriptsAnnounceTheMirrorFormat(t *testing.T) {
	bin := t.TempDir()
	labtest.Check(t, os.WriteFile(bin+"/lunarctl", []byte("#!/bin/sh\necho '\"mirror\": {'\n"), 0o700))
	for arguments, says := range map[string]string{
		"preinst upgrade 0.8~1": "unavailable", "prerm upgrade 0.8~1": "cannot use a copy",
		"preinst upgrade 0.9~1": "", "prerm upgrade 0.9~1": "",
	} {
		out, err := execute("sh", "-c", "PATH="+bin+":$PATH sh ../../../../systemd/deb/lunar."+arguments+" 2>&1")
		if err != nil || !strings.Contains(out, says) || says == "" && out != "" {
			t.Errorf("%s: %q, %v", arguments, out, err)
		}
	}
}

// TestScriptsGuardOldReleases runs the package's scripts as dpkg does. The test needs no machine.
func TestScriptsGuardOldReleases(t *testing.T) {
	const old, previous = "0.7~20261229.012713.g612151bb01", "0.8~20261230.012713.g929a534100"
	for _, c := range []struct {
		script, version string
		running         int // nodes
		says            string
		fails           bool
	}{
		{"prerm", old, 1, "is not supported", false},
		{"prerm", previous, 1, "", false},
		{"preinst", old, 2, "stop lunard on all nodes", true},
		{"preinst", old, 1, "", false},
		{"preinst", old, 0, "", false},
		{"preinst", previous, 2, "", false},
	} {
		bin, nodes := t.TempDir(), strings.Repeat(`echo '"present": true,'; `, c.running)
		labtest.Check(t, os.WriteFile(bin+"/lunarctl", []byte("#!/bin/sh\n"+nodes+"\n"), 0o700))
		out, err := execute("sh", "-c",
			"PATH="+bin+":$PATH sh ../../../../systemd/deb/lunar."+c.script+" upgrade "+c.version+" 2>&1")
		if (err != nil) != c.fails || !strings.Contains(out, c.says) || c.says == "" && out != "" {
			t.Errorf("%+v: %q, %v", c, out, err)
		}
	}
}
