package manual

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/alerts/alerttest"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/lab/readme"
)

const (
	storyPage  = "first-hour.md"
	storyLimit = 25 * time.Minute
	storyWait  = 4 * time.Minute // for a lease to expire, an alert's delay, or a kernel on a busy machine
	storyHost  = "host1"
	storyMail  = "mail.example.org:25"
)

// storySite is what the first hour begins with: three fresh nodes that see one disk, a host and a mail server.
// Each machine has a kernel of its own.
type storySite struct {
	t        *testing.T
	ctx      context.Context
	lab      *lab.Lab
	cluster  *lab.Cluster
	machines map[string]*lab.Host
	mail     *alerttest.Receiver
	typed    *strings.Replacer // turns the manual's addresses into the lab's
	shown    *strings.Replacer // and back
	tokens   []string          // that were printed and are not yet used
}

func newStorySite(t *testing.T) *storySite {
	ctx, l := labtest.Open(t, storyLimit, "mkfs.xfs", "iscsid", "multipathd", "iscsi-inq")
	l.PinKernels = true
	c, err := l.Cluster(ctx, lab.ClusterConfig{
		OwnKernels: true, Apart: true, Size: 4 << 30, Agent: lab.PowerSwitch, Lease: "30s",
	})
	check(t, err)
	host, err := l.KernelHost(ctx, storyHost, 512, c.Network)
	check(t, err)
	check(t, host.StartInitiator(ctx, lab.InitiatorConfig{
		Name: "iqn.1993-08.org.debian:01:host1", Multipath: readme.Fenced(t, storyPage, "conf")[0],
	}))
	mail := alerttest.Mail(t, alerttest.MailOptions{Host: c.Network.Address(254).String(), TLS: api.MailPlain})
	later := "--when " + time.Now().Add(6*time.Hour).Format("15:04") // so that no schedule falls due in the test
	s := &storySite{
		t: t, ctx: ctx, lab: l, cluster: c, mail: mail, machines: map[string]*lab.Host{storyHost: host},
		typed: strings.NewReplacer("192.0.2.10", c.Network.Address(1).String(), storyMail, mail.Settings.Server,
			"--when 02:30", later, "--when 03:30", later, "--encrypt", "--encrypt --env-file "+l.Path("backup.env")),
		shown: strings.NewReplacer(append([]string{mail.Settings.Server, storyMail}, exampleTerms(c.Network)...)...),
	}
	check(t, os.Mkdir(l.Path("share"), 0o700))
	check(t, os.WriteFile(l.Path("backup.env"), []byte("LUNAR_BACKUP_PASSWORD=northgate-7712-lantern\n"), 0o600))
	check(t, os.WriteFile(l.Path("password.txt"), []byte("a password of some length\n"), 0o600))
	for _, n := range c.Nodes {
		s.machines[n.Name] = n.Host
		check(t, n.Host.AtBoot(ctx, `mkdir -p /dev/disk/by-id; ln -s "$1" /dev/disk/by-id/SOME-DISK
mount -m --bind share /mnt/backup`, n.Path.Path))
	}
	return s
}

// shell returns a function that runs a line as if it were typed on the machine.
func (s *storySite) shell(machine string) func(string) (string, error) {
	return func(line string) (string, error) {
		if strings.Contains(line, "TOKEN") {
			line, s.tokens = strings.Replace(line, "TOKEN", s.tokens[0], 1), s.tokens[1:]
		}
		return s.machines[machine].Shell(s.ctx, "set -o pipefail; PATH=$1:$PATH\n"+s.typed.Replace(line), s.lab.Bin)
	}
}

var printedToken = regexp.MustCompile(`--token (\S+)`)

// run runs a block. Of several machines, the page shows what the first prints.
func (s *storySite) run(b readme.Block) {
	if len(b.Nodes) == 0 {
		s.t.Fatalf("%q names no machine", b.Commands)
	}
	for _, machine := range b.Nodes {
		printed := expectOutput(s.t, storyPage, b, s.shell(machine), s.shown)
		for _, m := range printedToken.FindAllStringSubmatch(printed, -1) {
			s.tokens = append(s.tokens, m[1])
		}
		b.Output = nil
	}
}

// await repeats a command until it succeeds.
func (s *storySite) await(machine, line string) {
	s.t.Helper()
	check(s.t, lab.Poll(storyWait, func() error {
		_, err := s.shell(machine)(line)
		return err
	}))
}

// awaitMail waits for a mail with that text, and returns it.
func (s *storySite) awaitMail(text string) (body string) {
	s.t.Helper()
	check(s.t, lab.Poll(storyWait, func() error {
		all := s.mail.Bodies()
		i := slices.IndexFunc(all, func(body string) bool { return strings.Contains(body, text) })
		if i < 0 {
			return fmt.Errorf("no mail says %q: %q", text, all)
		}
		body = all[i]
		return nil
	}))
	return body
}

func (s *storySite) awaitPaths(n int) {
	s.await(storyHost, fmt.Sprintf("test $(multipath -ll | grep -c 'active *ready') = %d; udevadm settle", n))
}

// cutPower switches the coordinator off.
func (s *storySite) cutPower() {
	s.await("n1", "lunarctl volume list | grep -w n1")
	s.machines["n1"].PowerOff()
}

func (s *storySite) awaitFailover() {
	s.await("n2", "lunarctl volume list | grep -w 'n[23]'")
	mail := s.awaitMail("node n1 is down")
	if shown := readme.Fenced(s.t, storyPage, "mail")[0]; !sameShape(shown, mail) {
		s.t.Errorf("the page shows the mail\n%s\nbut it is\n%s", shown, mail)
	}
}

// expectOnlyHostAdmitted logs in to every node with the host's initiator name, and with another.
func (s *storySite) expectOnlyHostAdmitted() {
	for i, n := range s.cluster.Nodes {
		inquire := fmt.Sprintf("iscsi-inq iscsi://%s/%s/0 -i ", s.cluster.Network.Address(byte(i+1)), iqn)
		s.await(n.Name, inquire+hostName)
		if out, err := s.shell(n.Name)(inquire + "iqn.2026-01.example:stranger"); err == nil {
			s.t.Errorf("node %s admits an initiator that nobody has allowed: %s", n.Name, out)
		}
	}
}

// storySteps has what happens before the block with a command: what the reader does by hand, or waits for.
var storySteps = map[string]func(*storySite){
	"lunarctl cluster status": func(s *storySite) {
		s.await("n1", "lunarctl cluster status --json | jq -e '.voters == 3 and .living == 3'")
	},
	"lunarctl volume show Volume1": func(s *storySite) {
		for _, n := range s.cluster.Nodes {
			check(s.t, n.AwaitState(s.ctx, api.Direct, storyWait))
		}
	},
	"iscsiadm -m discovery -t sendtargets -p 192.0.2.10": func(s *storySite) {
		for _, n := range s.cluster.Nodes {
			check(s.t, n.AwaitLUN(s.ctx, iqn))
		}
	},
	"iscsiadm -m session --rescan": func(s *storySite) {
		for _, n := range s.cluster.Nodes {
			s.await(n.Name, "lunarctl target show "+iqn+" | grep 'trial.img.*Online'")
		}
	},
	"multipath -ll":                          func(s *storySite) { s.awaitPaths(3) },
	"echo two >>/mnt/vm1/notes && sync":      (*storySite).cutPower,
	"lunarctl status":                        (*storySite).awaitFailover,
	"mount -m /dev/mapper/mpathb /mnt/trial": func(s *storySite) { s.awaitPaths(6) },
	"lunarctl node list": func(s *storySite) {
		check(s.t, s.cluster.Nodes[0].StartServing(s.ctx, iqn))
		s.awaitPaths(3)
		s.await("n2", "lunarctl status")
	},
}

// TestFirstHour follows the page from three fresh nodes to a restored file.
func TestFirstHour(t *testing.T) {
	skipUnlessLong(t)
	s, steps := newStorySite(t), 0
	for _, section := range readme.Sections(t, storyPage) {
		for _, block := range section.Blocks {
			if step := storySteps[block.Commands[0]]; step != nil {
				step(s)
				steps++
			}
			s.run(block)
		}
	}
	if steps != len(storySteps) {
		t.Errorf("the page has %d of the %d commands in storySteps", steps, len(storySteps))
	}
	s.expectOnlyHostAdmitted()
	s.awaitMail("a test of alert channel ops")
	s.awaitMail("RESOLVED")
	s.await(storyHost, `umount /mnt/vm1; mount /dev/mapper/mpatha /mnt/vm1; test "$(xargs </mnt/vm1/notes)" = "one two"`)
}
