package backup

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"lunar/appliance/test/guest"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/lab/readme"
)

// TestDrillUnderMultipath lets a virtual machine with open-iscsi and multipathd live through the drill. Nobody
// touches it, and its devices must come back with their paths and their data.
func TestDrillUnderMultipath(t *testing.T) {
	cache := os.Getenv("LUNAR_GUEST_CACHE")
	if cache == "" {
		t.Skip("by hand: it boots a guest; set LUNAR_GUEST_CACHE to the folder for its image")
	}
	s := newDrillSite(t)
	image, err := guest.BuildImage(s.ctx, cache, os.Stderr)
	labtest.Check(t, err)
	s.setKey("LUNAR_BACKUP_PASSWORD=a key of some length")
	from := s.folder + " --env-file " + s.envFile
	s.build(from + " --encrypt")
	host, err := guest.StartMachine(s.ctx, s.lab,
		guest.MachineOptions{Drives: []guest.Drive{{File: image.Disk, Snapshot: true}}, Direct: &image})
	labtest.Check(t, err)
	defer host.Close()
	run := func(lines ...string) {
		t.Helper()
		status, out, err := host.Run(s.ctx, limit, "(set -e\n"+strings.Join(lines, "\n")+"\n)")
		if t.Log(out); status != 0 || err != nil {
			t.Fatalf("%q: exit status %d, %v", lines, status, err)
		}
	}
	run("echo InitiatorName="+drillHost+" >/etc/iscsi/initiatorname.iscsi",
		"cat >/etc/multipath.conf <<END", readme.Fenced(t, "connect.md", "conf")[0],
		"defaults {", "find_multipaths no", "}", "blacklist {", `devnode "^(vd|dm-)"`, "}", "END",
		"modprobe dm-multipath; systemctl restart multipathd")
	for node := range s.nodes {
		run(fmt.Sprintf("until ip route add %s via 10.0.2.2; do sleep 1; done", s.network.Address(byte(node+1))))
		for _, target := range []string{vmsTarget, dbTarget} {
			record := "iscsiadm -m node -T " + target + " -p " + s.portal(node)
			set := record + " -o update -n node.session.auth."
			run(record+" -o new", set+"authmethod -v CHAP", set+"username -v host1", set+"password -v "+hostSecret,
				record+" --login")
		}
	}
	const view = `for disk in /dev/disk/by-id/dm-uuid-mpath-*; do
		echo $disk $(dd if=$disk iflag=direct bs=1M | md5sum); done`
	allPaths := fmt.Sprintf("until test $(multipath -ll | grep -c 'active ready') = %d; do sleep 1; done; udevadm settle",
		len(drillLUNs)*nodes)
	run(allPaths, view+" >/tmp/before", fmt.Sprintf("test $(wc -l </tmp/before) = %d", len(drillLUNs)))
	s.loseAndRestore(from)
	run(allPaths, view+" | diff /tmp/before -")
}
