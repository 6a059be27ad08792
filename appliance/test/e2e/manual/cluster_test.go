package manual

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/lab/readme"
)

const (
	iqn      = "iqn.2026-01.example:vms"
	newToken = "lunarctl cluster token"
)

// exampleCluster is the installation that the manual's examples assume: nodes n1, n2 and so on,
// with two networks and one shared disk; or sites of one node, each with a disk of its own.
type exampleCluster struct {
	t     *testing.T
	lab   *lab.Lab
	nodes []*readme.Shell
	names []string          // of the nodes
	shown *strings.Replacer // turns the lab's folders and addresses into the manual's
}

func newSite(t *testing.T, plan pageScenario) *exampleCluster {
	t.Helper()
	ctx, l := labtest.Open(t, 5*time.Minute)
	var networks [2]*lab.Network
	for i := range networks {
		var err error
		networks[i], err = l.Network(ctx)
		check(t, err)
	}
	s := &exampleCluster{t: t, lab: l}
	s.shown = strings.NewReplacer(append(exampleTerms(networks[0]), l.Path("mounts"), "/mnt")...)
	for i := range max(plan.nodes, len(plan.sites), 1) {
		name, diskName := fmt.Sprint("n", i+1), "disk"
		if plan.sites != nil {
			name, diskName = plan.sites[i], plan.sites[i]+"-disk"
		}
		disk, err := l.Loop(diskName, 2<<30)
		check(t, err)
		node := readme.NewShell(ctx, t, l, name, disk.Path)
		for _, network := range networks {
			_, err := node.Host.Join(ctx, network, byte(i+1))
			check(t, err)
		}
		node.Values["192.0.2.10"] = networks[0].Address(1).String()
		for _, folder := range []string{"/mnt/backup", "/mnt/offsite", "/mnt/carried"} {
			node.Values[folder] = l.Path(strings.Replace(folder, "/mnt/", "mounts/", 1))
		}
		node.Values["/etc/lunar/offsite.env"] = "$PWD/offsite.env"
		s.nodes, s.names = append(s.nodes, node), append(s.names, name)
	}
	return s
}

func (s *exampleCluster) node(name string) *readme.Shell {
	i := slices.Index(s.names, name)
	if i < 0 {
		s.t.Fatalf("the scenario has no node %s", name)
	}
	return s.nodes[i]
}

// run runs a block on the nodes that it names, or else on n1. A token that it prints replaces
// TOKEN.
func (s *exampleCluster) run(page string, b readme.Block) {
	if len(b.Nodes) == 0 {
		b.Nodes = []string{"n1"}
	}
	for _, name := range b.Nodes {
		if b.Output != nil {
			expectOutput(s.t, page, b, s.node(name).Try, s.shown)
			continue
		}
		out := s.node(name).Run(b.Commands...)
		if slices.Contains(b.Commands, newToken) {
			for _, node := range s.nodes {
				node.Values["TOKEN"] = out
			}
		}
	}
}

func (s *exampleCluster) start() {
	for _, node := range s.nodes {
		node.Run("export PATH=$PWD/build/bin:$PATH", "systemctl start lunard")
	}
}

// join completes a cluster of three, and waits until all nodes vote and both networks are up.
func (s *exampleCluster) join(nodes []*readme.Shell) {
	for _, node := range nodes {
		node.Run("lunarctl cluster join 192.0.2.10 --token " + s.nodes[0].Run(newToken))
	}
	s.nodes[0].Await("lunarctl cluster status --json | jq -e '.voters == 3 and .living == 3'")
	s.nodes[0].Await("lunarctl network list | grep -cw Up | grep -x 2; lunarctl cluster validate >&2")
}

// addVolume adds Volume1 with the images vm1.img and db.img, and a target without LUNs.
func (s *exampleCluster) addVolume() {
	s.nodes[0].Run("lunarctl volume add /dev/disk/by-id/SOME-DISK --name Volume1 --format xfs --allow-unfenced",
		"lunarctl image create Volume1/vm1.img --size 100GiB", "lunarctl image create Volume1/db.img --size 64MiB",
		"qemu-io -f raw -c 'write -P 7 1M 4M' files/Volume1/db.img",
		"lunarctl target create "+iqn+" --allow "+hostName)
	for _, node := range s.nodes {
		node.Await("test -e files/Volume1/db.img")
	}
}

// addSpareVolume adds the empty Volume2 to a single node.
func (s *exampleCluster) addSpareVolume() {
	disk, err := s.lab.Loop("spare", 2<<30)
	check(s.t, err)
	s.nodes[0].Run("systemctl stop lunar.target", `sed -i "s|devices = \[|&'`+disk.Path+`', |" lunard.toml`,
		"systemctl start lunard", "lunarctl volume add "+disk.Path+" --name Volume2 --format xfs")
	s.nodes[0].Await("test -e files/Volume1/db.img")
}

// loseDisk serves a mapped and backed up volume, and then leaves the nodes a blank disk under its disk's name.
func (s *exampleCluster) loseDisk() {
	s.serve()
	first := s.nodes[0]
	first.Values["/dev/disk/by-id/NEW-DISK"] = first.Values["/dev/disk/by-id/SOME-DISK"]
	first.Run("mkdir -p /mnt/backup", "lunarctl image delete Volume1/vm1.img",
		"lunarctl target map "+iqn+" Volume1/db.img",
		"lunarctl schedule create nightly backup Volume1 --when '0 0 29 2 *' --keep 2 --to /mnt/backup",
		"lunarctl schedule run nightly")
	for _, node := range s.nodes {
		node.Await("lunarctl volume offline Volume1")
	}
	first.Run("blkdiscard -f /dev/disk/by-id/SOME-DISK")
	for _, node := range s.nodes {
		node.Run("blockdev --flushbufs /dev/disk/by-id/SOME-DISK", "! lunarctl volume online Volume1")
	}
}

// serve starts the nodes, joins them if there are several, and adds the volume.
func (s *exampleCluster) serve() {
	s.start()
	if len(s.nodes) > 1 {
		s.nodes[0].Run("lunarctl cluster init")
		s.join(s.nodes[1:])
	}
	s.addVolume()
}

// checkMigration checks that the guest runs on n2, and that ADDRESS is on the chosen network.
func (s *exampleCluster) checkMigration() {
	const monitor = " | socat - unix-connect:vm1.sock"
	s.nodes[1].Await("echo info status" + monitor + " | grep 'status: running'")
	s.nodes[0].Await("echo info status" + monitor + " | grep postmigrate")
	s.nodes[0].Run(`lunarctl network list | grep ^Network2 | grep -F "${ADDRESS%.*}.0/24"`)
}
