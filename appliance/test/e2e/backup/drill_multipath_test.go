package backup

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/guest"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/lab/readme"
)

// TestDrillUnderMultipath lets a virtual machine with open-iscsi and multipathd live through the drill. Nobody
// touches it, and its devices must come back with their paths and their data.
func TestDrillUnderMultipath(t *testing.T) {
	cache := os.Getenv("LUNAR_GUEST_CACHE")
	if cache == "" {
		t.Skip("needs LUNAR_GUEST_CACHE: make suite NAME=backup")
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
	run := func(lines ...string) string {
		t.Helper()
		status, out, err := host.Run(s.ctx, guestLimit, "(set -eo pipefail\n"+strings.Join(lines, "\n")+"\n)")
		if t.Log(out); status != 0 || err != nil {
			t.Fatalf("%q: exit status %d, %v", lines, status, err)
		}
		return out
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
	allPaths := fmt.Sprintf("until test $(multipath -ll | grep -c 'active ready') = %d; do sleep 1; done",
		len(drillLUNs)*nodes) + "; udevadm settle"
	run(allPaths)
	saved, before := s.hostView(), run(describeMaps)
	wantData := func(view []string, found string) {
		t.Helper()
		for _, disk := range view {
			fields := strings.Fields(disk)
			if sum := fields[len(fields)-1]; strings.Count(found, sum) != 1+nodes {
				t.Fatalf("a map and its %d paths should have the data %s:\n%s", nodes, sum, found)
			}
		}
	}
	wantData(saved, before)
	run(writeMaps) // no backup has this, so only the new cluster can show the old data

	s.loseAndRestore(from)
	run(allPaths)
	if after := run(describeMaps); after != before {
		t.Fatalf("the host had\n%s\nand finds\n%s", before, after)
	}
	run(writeMaps)
	written := s.hostView()
	for lun := range written {
		if written[lun] == saved[lun] {
			t.Errorf("the host's write to %+v has not arrived", drillLUNs[lun])
		}
	}
	wantData(written, run(describeMaps))
}

// Scripts for the guest. describeMaps prints the data of each map, and the identity and data of each of its paths.
const (
	describeMaps = `sum() { dd if=$1 iflag=direct bs=1M status=none | sha256sum; }
for map in /dev/disk/by-id/dm-uuid-mpath-*; do
	echo $map; sum $map
	for path in $(ls /sys/block/$(basename $(realpath $map))/slaves); do
		/lib/udev/scsi_id -g -u /dev/$path; sum /dev/$path
	done
done`
	writeMaps = `for map in /dev/disk/by-id/dm-uuid-mpath-*; do
	dd if=/dev/urandom of=$map bs=64k count=1 oflag=direct conv=nocreat,fsync status=none
done`
)

// guestLimit ends a script of the guest that waits in vain.
const guestLimit = 5 * time.Minute
