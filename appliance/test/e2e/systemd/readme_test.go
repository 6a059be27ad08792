package systemd

import (
	"strings"
	"testing"

	"lunar/appliance/test/lab/readme"
)

// TestReadmeInstalling runs the package and systemd commands of install.md. The volume's unit is
// stopped as soon as the command that brought the volume online has answered.
func TestReadmeInstalling(t *testing.T) {
	requireArtifacts(t)
	dev := disk(t)
	m := boot(t, "readme", "--private-network", "--bind="+dev)
	m.sh("mkdir /root/build && ln -s /deb /root/build/deb")
	lines := readme.Commands(t, "install.md", "Install the package")
	lines = append(lines, readme.Commands(t, "volumes.md", "Add a volume")[0])
	lines = append(lines, readme.Commands(t, "install.md", "Manage it with systemd")...)
	if lines[0] != "make deb" { // the make target of this test has done that
		t.Fatalf("the section begins with %q", lines[0])
	}
	script := strings.ReplaceAll(strings.Join(lines[1:], "\n"), "/dev/disk/by-id/SOME-DISK", dev)
	m.sh("set -e; cd /root\n" + script)
	const offLine = "lunarctl volume list | grep -E 'taken off ?line'"
	m.sh(offLine)
	m.sh("lunarctl volume online Volume1 && systemctl stop " + unit + " && " + offLine)
}
