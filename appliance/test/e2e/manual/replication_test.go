package manual

import (
	"fmt"
	"strings"
)

// replicationScenario has two single nodes with a disk each. South serves the images at first.
var replicationScenario = pageScenario{
	sites: []string{"south", "north"},
	setup: func(s *exampleCluster) {
		s.start()
		for _, node := range s.nodes {
			node.Values["site.token"] = s.lab.Path("carried-token")
			node.Run("mkdir -p /mnt/carried",
				"lunarctl volume add /dev/disk/by-id/SOME-DISK --name Volume1 --format xfs")
		}
		south := s.node("south")
		south.Run("lunarctl image create Volume1/vm1.img --size 100GiB",
			"lunarctl image create Volume1/db.img --size 64MiB", "lunarctl target create "+iqn,
			"lunarctl target map "+iqn+" Volume1/vm1.img", "lunarctl target map "+iqn+" Volume1/db.img",
			"lunarctl target allow "+iqn+" "+hostName, "DISKS=$("+listDisks+")")
		s.node("north").Run("DISKS='" + south.Run(`echo "$DISKS"`) + "'")
		s.useDisk("south", hostName, iqn, "write -P 1 1M 4M")
	},
	after: map[string]func(*exampleCluster){
		"Test a failover": func(s *exampleCluster) {
			s.useTestDisk("north", "read -P 1 1M 4M", "write -P 9 1M 4M")
		},
		"End the test": func(s *exampleCluster) {
			s.node("north").Run(`test "$(lunarctl target list --json)" = '[]'`)
			s.useDisk("south", hostName, iqn, "write -P 2 5M 1M")
		},
		"Planned failover": func(s *exampleCluster) {
			s.expectDisks("north", "read -P 1 1M 4M", "read -P 2 5M 1M", "write -P 3 6M 1M")
		},
		"Failback": func(s *exampleCluster) {
			s.expectDisks("south", "read -P 2 5M 1M", "read -P 3 6M 1M")
			s.node("south").Run("lunarctl replica run vms")
			s.useDisk("south", hostName, iqn, "write -P 4 7M 1M")
			s.node("south").Run("systemctl stop lunar.target")
		},
		"Fail over after a disaster": func(s *exampleCluster) {
			s.node("north").Run(`test "$(`+listDisks+`)" != "$DISKS"`, "DISKS=$("+listDisks+")") // --new-identity
			s.expectDisks("north", "read -P 3 6M 1M", "read -P 0 7M 1M", "write -P 5 8M 1M")
			s.node("south").Run("systemctl start lunard")
			s.node("south").Await("lunarctl replica list | grep -w stale")
		},
		"Make the old site a standby": func(s *exampleCluster) {
			south := s.node("south")
			s.node("north").Await("lunarctl replica run vms")
			south.Values["POINT"] = south.Run(
				"lunarctl replica show vms --json | jq -er '[.points[] | select(.diverged)][-1].name'")
			south.Run("lunarctl replica test vms --point POINT --allow " + drillName)
			s.useTestDisk("south", "read -P 4 7M 1M", "read -P 0 8M 1M")
			south.Await("lunarctl replica test vms --end")
		},
		"Delete a replica": func(s *exampleCluster) {
			s.expectDisks("north", "read -P 5 8M 1M")
			s.node("south").Run("lunarctl image create Volume1/shop/web.img --size 64MiB",
				"head -c 8M /dev/urandom | dd of=files/Volume1/shop/web.img conv=notrunc,fsync")
		},
		"Seed the initial copy": func(s *exampleCluster) {
			s.node("north").Run(
				"lunarctl replica show shop --json | jq -e '.points != [] and all(.points[]; .sent < 1e6)'",
				"lunarctl replica test shop")
			s.node("north").Await("sha256sum <files/Volume1/replica-test/shop/shop/web.img | grep -F '" +
				s.node("south").Run("sha256sum <files/Volume1/shop/web.img") + "'")
		},
	},
}

const (
	hostName  = "iqn.1993-08.org.debian:01:host1"
	drillName = "iqn.1993-08.org.debian:01:drill"
	listDisks = "lunarctl target show " + iqn + " --json | jq -ce '[.luns[] | [.number, .naa // error]]'"
)

// useDisk runs commands of qemu-io on the database's disk, as a host that logs in to a site, and waits until the site
// has seen it leave.
func (s *exampleCluster) useDisk(site, initiator, target string, commands ...string) {
	node := s.node(site)
	lun := node.Run("lunarctl target show " + target +
		` --json | jq -e '.luns[] | select(.image | endswith("db.img")).number'`)
	line := fmt.Sprintf("qemu-io --image-opts driver=iscsi,transport=tcp,portal=127.0.0.1,target=%s,lun=%s,"+
		"initiator-name=%s", target, lun, initiator)
	node.Await(line + " -c 'read 0 4k'")
	node.Run(line + " -c '" + strings.Join(commands, "' -c '") + "'")
	node.Await("test $(lunarctl session list | wc -l) = 1")
}

func (s *exampleCluster) useTestDisk(site string, commands ...string) {
	target := s.node(site).Run("lunarctl replica show vms --json | jq -er .test.target")
	s.node(site).Run("lunarctl target show "+target+" --json | jq -e .chap.user",
		"lunarctl target chap "+target+" --remove")
	s.useDisk(site, drillName, target, commands...)
}

// expectDisks checks that a site serves the disks under the identities in its variable DISKS.
func (s *exampleCluster) expectDisks(site string, commands ...string) {
	s.node(site).Run(`test "$(` + listDisks + `)" = "$DISKS"`)
	s.useDisk(site, hostName, iqn, commands...)
}
