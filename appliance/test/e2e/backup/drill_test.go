package backup

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/lab/readme"
)

const (
	drillHeading     = "Everything is lost"
	maxDrillCommands = 5

	drillHost                = "iqn.2026-01.example:host1"
	vmsTarget, dbTarget      = "iqn.2026-01.example:vms", "iqn.2026-01.example:db"
	hostSecret, targetSecret = "secret-of-the-host", "secret-of-lunar"
	someDisk                 = "/dev/disk/by-id/SOME-DISK"
)

// drillLUNs is what the host is configured to use, through the portal of each node.
var drillLUNs = []struct {
	target string
	number int
	image  string
}{{vmsTarget, 0, "vm1.img"}, {vmsTarget, 5, "web/vm2.img"}, {dbTarget, 1, "db.img"}}

// drillSite has three machines, which keep their names and addresses when all else is destroyed.
type drillSite struct {
	t       *testing.T
	ctx     context.Context
	lab     *lab.Lab
	network *lab.Network
	nodes   []*readme.Shell
	disks   int // how many the site has had

	folder, envFile string // all that survives
}

func newDrillSite(t *testing.T) *drillSite {
	ctx, l := labtest.Open(t, limit, "mkfs.xfs", "ip", "qemu-img", "qemu-io", "iscsi-inq")
	s := &drillSite{t: t, ctx: ctx, lab: l, folder: l.Path("destination"), envFile: l.Path("backup.env")}
	labtest.Check(t, os.Mkdir(s.folder, 0o700))
	var err error
	s.network, err = l.Network(ctx)
	labtest.Check(t, err)
	for i := range nodes {
		node := readme.NewShell(ctx, t, l, fmt.Sprint("n", i+1), "DISK")
		_, err := node.Host.Join(ctx, s.network, byte(i+1))
		labtest.Check(t, err)
		node.Run("export PATH=$PWD/build/bin:$PATH", "mv lunard.toml template.toml")
		s.nodes = append(s.nodes, node)
	}
	return s
}

// install starts the nodes without any state, with paths to a blank disk.
func (s *drillSite) install() {
	s.disks++
	for _, node := range s.nodes {
		disk, err := s.lab.Loop(fmt.Sprint("disk", s.disks), 512*mib)
		labtest.Check(s.t, err)
		node.Values[someDisk] = disk.Path + " --allow-unfenced" // a loop device has no reservations
		node.Run("rm -rf state", "sed 's|DISK|"+disk.Path+"|' template.toml >lunard.toml", "systemctl start lunard")
	}
}

var joinToken = regexp.MustCompile(`lunarctl cluster join (\S+) --token (\S+)`)

// follow runs so many of the manual's commands, counting each node's, and returns how many there were.
func (s *drillSite) follow(most int) (count int) {
	for _, block := range readme.Blocks(s.t, "recovery.md", drillHeading) {
		for _, name := range block.Nodes {
			for _, command := range block.Commands {
				if count++; count > most {
					continue
				}
				out := s.nodes[name[1]-'1'].Run(command)
				s.t.Log("\n" + out)
				for i, m := range joinToken.FindAllStringSubmatch(out, -1) {
					s.nodes[i+1].Values["192.0.2.10"], s.nodes[i+1].Values["TOKEN"] = m[1], m[2]
				}
			}
		}
	}
	return count
}

// build makes the first cluster, writes to its disks, and lets its schedule save them in a chain of two.
func (s *drillSite) build(to string) {
	s.install()
	s.follow(maxDrillCommands - 1)
	n1 := s.nodes[0]
	n1.Run("lunarctl image create Volume1/vm1.img --size 24M", "lunarctl image create Volume1/web/vm2.img --size 8M",
		"lunarctl image create Volume1/db.img --size 16M --thick", "lunarctl volume grow Volume1 --auto on",
		"lunarctl image hook Volume1/db.img --before 'touch "+s.lab.Path("hook-ran")+"'")
	for _, target := range []string{vmsTarget, dbTarget} {
		n1.Run("lunarctl target create "+target, "lunarctl target allow "+target+" "+drillHost)
	}
	s.setSecrets()
	for _, l := range drillLUNs {
		n1.Run(fmt.Sprintf("lunarctl target map %s Volume1/%s --lun %d", l.target, l.image, l.number))
	}
	n1.Run("lunarctl schedule create nightly backup Volume1 --when 02:30 --keep '7 daily' --to " + to)
	for round := range 2 {
		for i := range drillLUNs {
			runTool(s.ctx, s.t, "qemu-io", "--image-opts", s.imageOptions(0, i),
				"-c", fmt.Sprintf("write -P %d %dM 2M", 1+i+10*round, i+round), "-c", "flush")
		}
		n1.Run("lunarctl schedule run nightly")
	}
}

func (s *drillSite) setSecrets() {
	s.nodes[0].Run("echo "+hostSecret+" | lunarctl target chap "+vmsTarget+" --user host1",
		"echo "+hostSecret+" | lunarctl target chap "+dbTarget+" --user host1",
		"echo "+targetSecret+" | lunarctl target chap "+dbTarget+" --user lunar --mutual")
}

func (s *drillSite) portal(node int) string {
	return s.network.Address(byte(node+1)).String() + ":3260"
}

func (s *drillSite) imageOptions(node, lun int) string {
	l := drillLUNs[lun]
	return fmt.Sprintf("driver=iscsi,transport=tcp,portal=%s,target=%s,lun=%d,initiator-name=%s,user=host1,password=%s",
		s.portal(node), l.target, l.number, drillHost, hostSecret)
}

// inquire asks a LUN for a page of its vital product data.
func (s *drillSite) inquire(node, lun int, initiator, credentials, page string) (string, error) {
	l := drillLUNs[lun]
	url := fmt.Sprintf("iscsi://%s%s/%s/%d", credentials, s.portal(node), l.target, l.number)
	if l.target == dbTarget && credentials != "" {
		url += "?target_user=lunar&target_password=" + targetSecret
	}
	return lab.Run(s.ctx, "iscsi-inq", "-i", initiator, "-e", "1", "-c", page, url)
}

const hostCredentials = "host1%" + hostSecret + "@"

// designators returns the names of a disk itself, without those of the port by which it is reached.
func (s *drillSite) designators(node, lun int) (names string) {
	page, err := s.inquire(node, lun, drillHost, hostCredentials, "131")
	labtest.Check(s.t, err)
	for designator := range strings.SplitSeq(page, "DEVICE DESIGNATOR") {
		if strings.Contains(designator, "LOGICAL_UNIT") {
			names += fmt.Sprintf("%q", designator)
		}
	}
	if !strings.Contains(names, "NAA") {
		s.t.Fatalf("no NAA in %q", page)
	}
	return names
}

// hostView returns what the host finds of each disk: NAA, serial number, size and data. All paths must agree,
// as multipath needs.
func (s *drillSite) hostView() (view []string) {
	for lun := range drillLUNs {
		for node := range s.nodes {
			var serial string
			labtest.Check(s.t, lab.Poll(time.Minute, func() (err error) { // a host retries too
				serial, err = s.inquire(node, lun, drillHost, hostCredentials, "128")
				return err
			}))
			raw := s.lab.Path("disk.raw")
			runTool(s.ctx, s.t, "qemu-img", "convert", "--image-opts", s.imageOptions(node, lun), raw)
			sum, err := lab.Checksum(raw)
			labtest.Check(s.t, err)
			found := fmt.Sprintln(s.designators(node, lun), strings.TrimSpace(serial), sum)
			if node == 0 {
				view = append(view, found)
			} else if found != view[lun] {
				s.t.Fatalf("node %d serves %s, and the first %s", node+1, found, view[lun])
			}
		}
	}
	return view
}

// wantShutOut checks that nobody gets in with those credentials.
func (s *drillSite) wantShutOut(initiator, credentials string) {
	for lun := range drillLUNs {
		for node := range s.nodes {
			if _, err := s.inquire(node, lun, initiator, credentials, "128"); err == nil {
				s.t.Errorf("%s logs in to %+v on node %d with %q", initiator, drillLUNs[lun], node+1, credentials)
			}
		}
	}
}

// loseAndRestore destroys all but the destination and its key, and follows the manual.
func (s *drillSite) loseAndRestore(from string) {
	for _, node := range s.nodes {
		node.Kill()
		node.Values["/mnt/backup"] = from
	}
	labtest.Check(s.t, os.Remove(s.lab.Path("hook-ran")))
	s.install()
	if count := s.follow(maxDrillCommands); count > maxDrillCommands {
		s.t.Fatalf("the manual needs %d commands", count)
	}
}

// drill takes the destination with its options.
func (s *drillSite) drill(destination string, encrypted bool) {
	s.build(destination)
	before := s.hostView()
	out, err := lab.Run(s.ctx, "grep", "-rlF", "-e", hostSecret, "-e", targetSecret, s.folder)
	if lab.ExitStatus(err) != 1 {
		s.t.Errorf("a secret can be read at the destination: %s, %v", out, err)
	}
	s.loseAndRestore(strings.TrimSuffix(destination, " --encrypt"))
	if !encrypted {
		s.wantShutOut(drillHost, "")
		s.wantShutOut(drillHost, hostCredentials)
		s.setSecrets()
	}
	if after := s.hostView(); fmt.Sprint(after) != fmt.Sprint(before) {
		s.t.Fatalf("the host had\n%s\nand finds\n%s", before, after)
	}
	s.wantShutOut(drillHost, "")
	s.wantShutOut("iqn.2026-01.example:stranger", hostCredentials)

	n2, ran := s.nodes[1], s.lab.Path("hook-ran")
	n2.Await("lunarctl volume show Volume1 | grep '^Auto-grow: *yes'")
	n2.Run("lunarctl image show Volume1/db.img --json | jq -e '.allocated >= .size'",
		"lunarctl image show Volume1/vm1.img --json | jq -e '.allocated < .size / 2'",
		"lunarctl snapshot create Volume1 --name waiting", "test ! -e "+ran,
		"(lunarctl status || true) | grep 'lunarctl volume approve Volume1'",
		"(lunarctl volume approve Volume1 || echo $?) | grep -A2 'before \"touch' | grep -x '[1-9]'",
		"lunarctl schedule list --json | jq -e 'length == 0'",
		"lunarctl volume approve Volume1 --yes", "lunarctl schedule run nightly", "test -e "+ran)
	// The destination has two folders of the name now, and the new one has the newest point.
	n2.Run("lunarctl backup restore Volume1/db.img --as Volume1/back.img --from /mnt/backup |" +
		` grep "from point $(lunarctl backup points --from /mnt/backup | grep -o '^2[^ ]*' | sort | tail -1)"`)
}

func (s *drillSite) setKey(line string) {
	labtest.Check(s.t, os.WriteFile(s.envFile, []byte(line+"\n"), 0o600))
}

func newLongDrill(t *testing.T) *drillSite {
	if !long {
		t.Skip("takes long: make suite NAME=backup")
	}
	return newDrillSite(t)
}

func TestDrillFolder(t *testing.T) {
	s := newDrillSite(t)
	s.setKey("LUNAR_BACKUP_PASSWORD=a key of some length")
	s.drill(s.folder+" --env-file "+s.envFile+" --encrypt", true)
}

func TestDrillRclone(t *testing.T) {
	s := newLongDrill(t)
	s.setKey("LUNAR_BACKUP_PASSWORD=a key of some length")
	s.drill("rclone:"+s.folder+" --env-file "+s.envFile+" --encrypt", true)
}

func TestDrillPlainFolder(t *testing.T) {
	s := newLongDrill(t)
	s.drill(s.folder, false)

	// Once more, from the newer of the two folders, and approved at once.
	n3 := s.nodes[2]
	n3.Run("lunarctl schedule delete nightly")
	for _, target := range []string{vmsTarget, dbTarget} {
		n3.Run("lunarctl target delete --force " + target)
	}
	for _, l := range drillLUNs {
		n3.Await("lunarctl image delete --force Volume1/" + l.image)
	}
	const restore = "lunarctl backup restore Volume1 --from /mnt/backup"
	n3.Run(restore+" --dry-run 2>&1 | grep 'to restore from Volume1-'", "test $(lunarctl image list | grep -c img) = 1",
		restore+" --approve", "lunarctl schedule show nightly", "lunarctl image hook Volume1/db.img | grep touch")
}

func TestDrillRestic(t *testing.T) {
	s := newLongDrill(t)
	s.setKey("RESTIC_PASSWORD=key")
	runTool(s.ctx, t, "env", "RESTIC_PASSWORD=key", "restic", "--no-cache", "-r", s.folder, "init")
	s.drill("restic:"+s.folder+" --env-file "+s.envFile, true)
}
