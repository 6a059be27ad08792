package hypervisors

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/bars"
)

// ownPreferred has the priorities of a host's three paths to a disk.
const ownPreferred = "50 50 130"

// pauseBar is multipath's fast_io_fail_tmo and time for the takeover.
const pauseBar = 10 * time.Second

// pauseMargin extends pauseBar to the 30 s after which a Linux guest times its disk out.
const pauseMargin = 20 * time.Second

func TestHostsThatAreNodes(t *testing.T) {
	s := newSite(t)
	s.logInLate(s.hosts[0], s.hosts[2])
	for i, h := range s.hosts {
		s.awaitPaths(h, ownPreferred)
		s.guests[i].runOn(s.ctx, h)
	}
	s.expectLocalIO("with the last release")

	s.upgrade()
	t.Logf("multipath -ll:\n%s", s.shell(s.hosts[0], "multipath -ll"))
	s.expectLocalIO("after the upgrade")
	s.kill("kill -9 of the coordinator", s.coordinator())
	s.kill("kill -9 of another node", s.otherThan(s.coordinator()))
	s.cutSAN("lost SAN path of the coordinator", s.coordinator())
	s.cutSAN("lost SAN path of another node", s.otherThan(s.coordinator()))
	s.expectDirectIO()
	s.migrate(s.guests[0], s.hosts[1])
	s.expectGuestDisksAreLeftAlone(s.hosts[0])
	s.expectFlushers(s.hosts[0])
	s.expectValidation(s.hosts[0])

	for _, g := range s.guests {
		g.halt()
		for _, g.host = range s.hosts {
			labtest.Check(t, g.writer.Verify(g.disk()))
		}
	}
	s.await("no failure", func() error { return nil })
	labtest.Check(t, s.Stop())
	labtest.Check(t, s.CheckFileSystem(s.ctx))
}

// logInLate has all hosts log in while one does not reach a node, whose path a later round has to add.
func (s *hypervisorSite) logInLate(h, away *hypervisorHost) {
	labtest.Check(s.t, h.Host.CutPortal(s.ctx, away.Portal()))
	s.onAll(s.logIn)
	s.awaitPaths(h, "50 130")
	labtest.Check(s.t, h.Host.RestorePortal(s.ctx, away.Portal()))
	s.onAll(s.logIn)
}

func (s *hypervisorSite) coordinator() *hypervisorHost {
	var n *lab.ClusterNode
	s.await("a coordinator", func() (err error) {
		n, err = s.Coordinator(s.ctx)
		return err
	})
	return s.hosts[slices.Index(s.Nodes, n)]
}

func (s *hypervisorSite) otherThan(h *hypervisorHost) *hypervisorHost {
	return s.hosts[(slices.Index(s.hosts, h)+1)%len(s.hosts)]
}

// measure tells the longest command that the guests have seen during an event on a host.
func (s *hypervisorSite) measure(event string, h *hypervisorHost, do func()) {
	s.t.Helper()
	for _, g := range s.guests {
		g.longest.Store(0)
	}
	do()
	s.awaitSteps(10)
	longest := map[bool]time.Duration{}
	for _, g := range s.guests {
		longest[g.host == h] = max(longest[g.host == h], time.Duration(g.longest.Load()).Round(time.Millisecond))
	}
	s.t.Logf("pause at %s: %v on that host, %v on the others", event, longest[true], longest[false])
	bars.PromiseWithMargin(s.t, "a command at "+event, max(longest[true], longest[false]), pauseBar, pauseMargin)
}

// upgrade replaces one lunard after the other. Each stays away until its host's guest has gone on without it.
func (s *hypervisorSite) upgrade() {
	programs := s.packagedPrograms()
	for _, h := range s.hosts {
		s.measure("the upgrade of "+h.Name, h, func() {
			labtest.Check(s.t, h.Stop())
			s.awaitSteps(20)
			h.Bin = programs
			labtest.Check(s.t, h.Restart(s.ctx))
			s.awaitAllPaths() // also: an upgraded node is nothing special to the other hosts
		})
	}
}

func (s *hypervisorSite) kill(event string, h *hypervisorHost) {
	s.measure(event, h, func() {
		h.Kill()
		s.awaitSteps(20)
		labtest.Check(s.t, h.Restart(s.ctx))
		s.awaitAllPaths()
	})
	s.expectLocalIO("after the " + event)
}

func (s *hypervisorSite) cutSAN(event string, h *hypervisorHost) {
	s.measure(event, h, func() {
		labtest.Check(s.t, h.CutPath())
		s.awaitPaths(h, "10 50 50")
		if share := s.localShares()[h.Name]; share > 1 {
			s.t.Errorf("%.1f %% of the I/O of %s takes its node, which has no path", share, h.Name)
		}
		labtest.Check(s.t, h.RestorePath())
		s.awaitAllPaths()
	})
	s.expectLocalIO("after the " + event)
}

func (s *hypervisorSite) migrate(g *writingGuest, to *hypervisorHost) {
	g.halt()
	g.host = to
	labtest.Check(s.t, g.writer.Verify(g.disk()))
	g.runOn(s.ctx, to)
	s.expectLocalIO("after a migration")
}

func (s *hypervisorSite) awaitAllPaths() {
	s.t.Helper()
	for _, h := range s.hosts {
		s.awaitPaths(h, ownPreferred)
	}
}

func (s *hypervisorSite) expectLocalIO(when string) {
	s.t.Helper()
	shares := s.localShares()
	s.t.Logf("on the own node %s, in %%: %v", when, shares)
	for name, share := range shares {
		if share < 99 {
			s.t.Errorf("%s, only %.1f %% of the I/O of %s stays on its node", when, share, name)
		}
	}
}

// expectDirectIO checks that the nodes do not pass their hosts' I/O on to the coordinator. First writes may go there,
// and a restarted node has to get its layouts, so it waits for a stretch without any.
func (s *hypervisorSite) expectDirectIO() {
	count := func() (direct, redirected uint64) {
		for _, h := range s.hosts {
			c, err := h.IOCounters(s.ctx)
			labtest.Check(s.t, err)
			direct, redirected = direct+c.DirectReads+c.DirectWrites, redirected+c.RedirectedReads+c.RedirectedWrites
		}
		return direct, redirected
	}
	s.await("direct I/O", func() error {
		const commands = 100
		directBefore, redirectedBefore := count()
		s.awaitSteps(commands)
		direct, redirected := count()
		if direct -= directBefore; redirected > redirectedBefore || direct < uint64(len(s.guests)*(commands-1)) {
			return fmt.Errorf("%d direct, %d redirected", direct, redirected-redirectedBefore)
		}
		return nil
	})
}

func (s *hypervisorSite) expectGuestDisksAreLeftAlone(h *hypervisorHost) {
	_, err := h.API.AddVolume(s.ctx, api.AddVolume{Device: s.guests[0].device, Format: "xfs", AllowUnfenced: true})
	if err == nil || !strings.Contains(err.Error(), "is on LUN 0 of this cluster's target") {
		s.t.Errorf("a guest's disk as a volume: %v", err)
	}
}

// expectFlushers looks for PF_MEMALLOC_NOIO on each thread of lunard, also those that io_uring has made.
func (s *hypervisorSite) expectFlushers(h *hypervisorHost) {
	const script = `cat /proc/$(pgrep -ox lunard)/task/*/stat | while read -r _ name _ _ _ _ _ _ flags _; do
		echo "$name $((flags >> 19 & 1))"; done`
	if out := s.shell(h, script); !strings.Contains(out, "(lunard) 1") || strings.Contains(out, " 0") {
		s.t.Errorf("not all threads are I/O flushers:\n%s", out)
	}
}

// expectValidation compares `cluster validate` with what multipathd makes of the same files.
func (s *hypervisorSite) expectValidation(h *hypervisorHost) {
	complaints := func() (found []string) {
		v, err := h.API.ValidateCluster(s.ctx)
		labtest.Check(s.t, err)
		for _, c := range v.Checks {
			// The machine around the kernels may have an lvm.conf.
			if strings.HasPrefix(c.Name, "hypervisors") && c.Outcome != api.Pass && !strings.HasPrefix(c.Found, "LVM") {
				found = append(found, c.Found)
			}
		}
		return found
	}
	if found := complaints(); len(found) > 0 {
		s.t.Errorf("validate finds %q", found)
	}
	s.shell(h, `printf 'overrides {\n\tno_path_retry fail\n}\n' >>/etc/multipath.conf; multipathd reconfigure`)
	s.await("maps that do not queue", func() error {
		_, err := h.Host.Shell(s.ctx, "sleep 1; dmsetup table | grep multipath | grep -v queue_if_no_path")
		return err
	})
	if found := complaints(); len(found) != 1 || !strings.Contains(found[0], h.Name+" has no_path_retry fail") {
		s.t.Errorf("with overrides, validate finds %q", found)
	}
}
