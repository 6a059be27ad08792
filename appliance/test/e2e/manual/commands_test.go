package manual

import (
	"os"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/lab/readme"
)

// notRunHere lists, by page, the sections whose commands need more than the lab has.
var notRunHere = map[string][]string{
	readme.Front: {"Try it", "Install"},                             // make targets; e2e/systemd
	"install.md": {"Install the package", "Manage it with systemd"}, // e2e/systemd
	"connect.md": {
		"Linux", "Reuse a LUN number", // e2e/operator, in a guest
		"Proxmox VE", "Windows", // not tested
	},
	// e2e/proxmox runs these pages, but only unpacks the plugin's package.
	"reference/proxmox.md": {
		"Install the plugin", "Add the storage", "Create a VM and snapshots", "Clone a VM",
		"Keep disks on the storage network", "Require CHAP", "After a failover",
	},
	"reference/libvirt.md": {"Define the pool", "Start a VM", "Directory pool"},
	"recovery.md":          {"Everything is lost"}, // e2e/backup
	"reference/files.md":   {"Directory storage for Proxmox VE"},

	"reference/esxi.md": {"Set the path policy", "Connect", "Check the offloads"}, // not tested
	"upgrade.md":        {"Upgrade a node"},                                       // e2e/systemd

	"backup-destinations.md": {"Add a destination", "Use and test it"}, // e2e/destinations

	"development/release.md": {
		"Create the keys", "Build a release", "Verify a release", "Install from the repository", // e2e/systemd
		"Use the CSI driver", // e2e/systemd copies the image to a folder instead of a registry
		"Add the fixtures",   // e2e/fixtures
	},
	"installer.md": {"Boot the installer", "Install unattended"}, // make suite NAME=install

	"development/library.md": {"Use them in your module"}, // TestLibraryInAnotherModule

	"reference/hypervisors.md": {
		"Install", "Connect the hosts", // e2e/hypervisors has the package's files, e2e/systemd the package
		"Start and migrate a guest", // not tested
	},
	"maintenance.md": { // they need a machine agent; e2e/maintenance runs them
		"Inspect a node", "Reboot a node", "Rolling update", "If the update stops",
	},
	"reference/kubernetes.md": {
		"Prepare the Kubernetes nodes",                                     // not tested
		"Install the driver", "Enable CHAP", "Create a pod and a snapshot", // make suite NAME=chart
		"Replace the token", "Repair a file system", "After a failover", // e2e/csi does that without Kubernetes
	},
	"reference/appliance.md": {"Build the image", "Update one node", "Add kernel arguments"}, // need the bootable image

	"mirror.md": { // a mirror needs a kernel for each node; e2e/mirror does the same through the API
		"Create a mirror", "Failures", "When a volume waits for a node", "Replace a disk or a server",
		"Verify the copies",
	},

	"node-network.md": {"Change the network"}, // needs systemd-networkd; TestNodeNetwork of e2e/web has it
}

// pageScenario provides what a page assumes, and checks what its commands achieve.
type pageScenario struct {
	nodes int      // 0 means 1
	sites []string // in the place of nodes
	setup func(*exampleCluster)
	after map[string]func(*exampleCluster) // by heading
}

var scenarios = map[string]pageScenario{
	"reference/api.md": apiScenario,
	"replication.md":   replicationScenario,
	readme.Front: {setup: func(s *exampleCluster) {
		s.start()
		s.nodes[0].Run("cp secret.txt password.txt")
	}, after: map[string]func(*exampleCluster){
		"Open the console": onFirst("curl -fsSk --noproxy '*' https://192.0.2.10:9443/ | grep -i '<title>'"),
	}},
	"install.md":                 {setup: func(*exampleCluster) {}},
	"installer.md":               {setup: func(*exampleCluster) {}},
	"mirror.md":                  {setup: func(*exampleCluster) {}},
	"node-network.md":            {setup: func(*exampleCluster) {}},
	"maintenance.md":             {setup: (*exampleCluster).start},
	"reference/configuration.md": {setup: (*exampleCluster).start},
	"setup.md":                   {setup: (*exampleCluster).start},
	"connect.md":                 {setup: (*exampleCluster).serve},
	"snapshots.md":               {setup: (*exampleCluster).serve},
	"reference/kubernetes.md":    {setup: (*exampleCluster).serve},
	"repair.md":                  {setup: (*exampleCluster).serve},
	"reference/files.md":         {setup: (*exampleCluster).serve},
	"reference/proxmox.md":       {setup: (*exampleCluster).serve},
	"reference/libvirt.md":       {setup: (*exampleCluster).serve},
	"reference/esxi.md":          {setup: (*exampleCluster).serve},
	"development/library.md":     {setup: func(*exampleCluster) {}},
	"development/release.md":     {setup: func(*exampleCluster) {}},
	"upgrade.md":                 {nodes: 3, setup: (*exampleCluster).serve},
	"schedules.md": {setup: func(s *exampleCluster) {
		s.serve()
		for _, node := range s.nodes {
			node.Run("(umask 077; echo LUNAR_BACKUP_PASSWORD=northgate-7712-lantern >offsite.env)")
		}
		labtest.AvoidScheduledRuns()
	}},
	"qos.md": {setup: func(s *exampleCluster) {
		s.serve()
		labtest.AvoidScheduledRuns()
	}},
	"monitor.md": {setup: func(s *exampleCluster) { // e2e/alerts has receivers
		s.serve()
		s.nodes[0].Values["mail.example.org"] = "127.0.0.1"
		s.nodes[0].Run("cp secret.txt password.txt", "echo http://127.0.0.1/hook >url.txt")
	}},
	"troubleshooting.md": {setup: (*exampleCluster).serve},
	"reference/api-conventions.md": {
		setup: func(s *exampleCluster) {
			s.serve()
			s.nodes[0].Values["/run/lunar/lunard.sock"] = "sock"
		},
		after: map[string]func(*exampleCluster){"Repeating a request": func(s *exampleCluster) {
			s.nodes[0].Run("test $(lunarctl snapshot list | grep -c mail.img) = 1")
		}},
	},
	"console.md": {setup: func(s *exampleCluster) {
		s.nodes[0].Run("cp secret.txt password.txt")
		s.start()
	}},
	"reference/appliance.md": {setup: func(s *exampleCluster) { // random data stands in for the image
		s.start()
		s.nodes[0].Values["VERSION"] = "1.0"
		s.nodes[0].Run("head -c 1M /dev/urandom | tee lunar-VERSION.root.img | zstd >lunar-VERSION.img.zst")
	}},
	"volumes.md": {
		setup: func(s *exampleCluster) {
			s.start()
			s.nodes[0].Run("qemu-img create -f vhdx web.vhdx 1G", "qemu-io -c 'write -P 7 1M 1M' web.vhdx")
		},
		after: map[string]func(*exampleCluster){
			"Import and export": onFirst("qemu-img compare web.vhdx web.qcow2", "qemu-img compare web.vhdx files/Volume1/web2.img",
				"truncate -s 3G ../disk; losetup -c /dev/disk/by-id/SOME-DISK"),
			"Grow a volume": onFirst("test $(df -m --output=size files/Volume1 | tail -1) -gt 2500"),
		},
	},
	"move.md": {setup: func(s *exampleCluster) {
		s.serve()
		s.addSpareVolume()
		s.nodes[0].Run("qemu-io -f raw -c 'write -P 7 1M 4M' files/Volume1/db.img")
	}, after: map[string]func(*exampleCluster){
		"Drain a volume": onFirst("qemu-io -f raw -c 'read -P 7 1M 4M' files/Volume2/db.img"),
	}},
	"backup.md": {setup: (*exampleCluster).serve},
	"restore.md": {setup: func(s *exampleCluster) {
		s.serve()
		s.addSpareVolume()
		s.nodes[0].Run(readme.Commands(s.t, "backup.md", "Back up to a folder")...)
		s.nodes[0].Run(readme.Commands(s.t, "backup.md", "Compress and encrypt")...)
	}, after: map[string]func(*exampleCluster){
		"Restore an image":      onFirst("qemu-img compare files/Volume1/db.img files/Volume1/db-back.img"),
		"Restore a volume":      onFirst("qemu-img compare files/Volume1/db.img files/Volume2/db.img"),
		"Restore without Lunar": onFirst("qemu-img compare files/Volume1/db.img db.raw"),
	}},
	"backup-destinations.md": {setup: (*exampleCluster).serve},
	"reference/backup-nbd.md": {setup: (*exampleCluster).serve, after: map[string]func(*exampleCluster){
		"Full backup":    onFirst("qemu-io -f raw -c 'write -P 9 3M 40M' files/Volume1/db.img"),
		"Import a chain": onFirst("qemu-img compare files/Volume1/db.img files/Volume1/db-restored.img"),
	}},
	"cluster.md": {nodes: 3, setup: (*exampleCluster).start, after: map[string]func(*exampleCluster){
		"Create a cluster": func(s *exampleCluster) { s.join(s.nodes[2:]); s.addVolume() },
		"Live migration":   (*exampleCluster).checkMigration,
	}},
	"reference/hypervisors.md": {nodes: 3, setup: (*exampleCluster).start, after: map[string]func(*exampleCluster){
		"Create the cluster": func(s *exampleCluster) { s.join(s.nodes[2:]) },
		"Create a disk": func(s *exampleCluster) {
			for _, node := range s.nodes {
				node.Await("test -e files/Volume1/web.img")
			}
		},
	}},
	"recovery.md": {nodes: 3, setup: (*exampleCluster).loseDisk, after: map[string]func(*exampleCluster){
		"A disk is lost": func(s *exampleCluster) {
			s.nodes[2].Await("qemu-io -f raw -c 'read -P 7 1M 4M' files/Volume1/db.img")
			s.nodes[0].Await("lunarctl target show " + iqn + " | grep -i 'db.img.*online'")
		},
		"A node fails": func(s *exampleCluster) {
			s.nodes[2].Kill()
			s.nodes[0].Await("lunarctl node list | grep -i '^n3 .*down'")
		},
		"Save and restore the database": func(s *exampleCluster) {
			s.nodes[1].Await("lunarctl target show " + iqn + "; qemu-io -f raw -c 'read -P 7 1M 4M' files/Volume1/db.img")
		},
	}},
}

func onFirst(commands ...string) func(*exampleCluster) {
	return func(s *exampleCluster) { s.nodes[0].Run(commands...) }
}

// TestCoverage fails on commands without a scenario, and on a heading above that no page has.
func TestCoverage(t *testing.T) {
	for _, page := range pages(t) {
		named := slices.Clone(notRunHere[page])
		for heading := range scenarios[page].after {
			named = append(named, heading)
		}
		for _, section := range readme.Sections(t, page) {
			named = slices.DeleteFunc(named, func(heading string) bool { return heading == section.Heading })
			if len(section.Blocks) > 0 && scenarios[page].setup == nil && page != storyPage {
				t.Errorf("%s: no scenario runs %q", page, section.Heading)
			}
		}
		if len(named) > 0 {
			t.Errorf("%s has no sections %q", page, named)
		}
	}
	if !slices.Equal(readme.Commands(t, readme.Front, "Install"), readme.Commands(t, "install.md", "Install the package")) {
		t.Error("the README and install.md install the package differently")
	}
}

func skipUnlessLong(t *testing.T) {
	t.Helper()
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("needs LUNAR_LONG: make suite NAME=manual")
	}
}

func TestCommands(t *testing.T) {
	skipUnlessLong(t)
	for page, plan := range scenarios {
		t.Run(strings.ReplaceAll(strings.TrimLeft(page, "./"), "/", "-"), func(t *testing.T) { runPage(t, page, plan) })
	}
}

func runPage(t *testing.T, page string, plan pageScenario) {
	s := newSite(t, plan)
	plan.setup(s)
	for _, section := range readme.Sections(t, page) {
		if slices.Contains(notRunHere[page], section.Heading) {
			continue
		}
		for _, block := range section.Blocks {
			s.run(page, block)
		}
		if after := plan.after[section.Heading]; after != nil {
			after(s)
		}
	}
}
