package hypervisors

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/rpc"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
)

const (
	target    = lab.ClusterTarget
	packaged  = "../../../../systemd/hypervisor/"
	imageSize = 128 << 20
	lease     = "60s"            // none has to expire
	testLimit = 55 * time.Minute // these two catch hangs; generous for a busy machine
	stepLimit = 4 * time.Minute
)

func TestMain(m *testing.M) {
	if len(os.Args) == 2 && os.Args[1] == agentFlag {
		fmt.Fprintln(os.Stderr, runAgent())
		os.Exit(1)
	}
	labtest.Main(m)
}

// hypervisorHost is a node with an initiator.
type hypervisorHost struct {
	*lab.ClusterNode
	agent *rpc.Client
}

// hypervisorSite is three hosts of the last release, with a guest on each.
type hypervisorSite struct {
	*lab.Cluster
	t      *testing.T
	ctx    context.Context //nolint:containedctx // of the test, whose helpers all need it
	lab    *lab.Lab
	hosts  []*hypervisorHost
	guests []*writingGuest
}

func newSite(t *testing.T) *hypervisorSite {
	t.Helper()
	release := os.Getenv("LUNAR_UPGRADE_FROM")
	if release == "" {
		t.Skip("needs a release's programs: make suite NAME=hypervisors")
	}
	ctx, l := labtest.Open(t, testLimit, "mkfs.xfs", "xfs_repair", "ip")
	l.PinKernels = true
	c, err := l.Cluster(ctx, lab.ClusterConfig{OwnKernels: true, MiB: 1024, Size: 1 << 30, Bin: release, Lease: lease})
	labtest.Check(t, err)
	s := &hypervisorSite{Cluster: c, t: t, ctx: ctx, lab: l}
	labtest.Check(t, c.Serve(ctx, imageSize))
	s.makeDisks()
	self, err := os.Executable()
	labtest.Check(t, err)
	s.run("cp", self, l.Path("agent"))
	s.run("cp", packaged+"login", l.Path("login"))
	initiator := lab.InitiatorConfig{Multipath: s.packagedFile("multipath.conf")}
	for _, n := range c.Nodes {
		s.hosts = append(s.hosts, &hypervisorHost{ClusterNode: n})
	}
	s.onAll(func(h *hypervisorHost) error { return h.Host.StartInitiator(ctx, initiator) })
	for _, h := range s.hosts {
		s.startAgent(h)
	}
	return s
}

// onAll calls do for all hosts at once.
func (s *hypervisorSite) onAll(do func(*hypervisorHost) error) {
	s.t.Helper()
	var all sync.WaitGroup
	errs := make([]error, len(s.hosts))
	for i, h := range s.hosts {
		all.Go(func() { errs[i] = do(h) })
	}
	all.Wait()
	labtest.Check(s.t, errors.Join(errs...))
}

func (s *hypervisorSite) run(argv ...string) {
	s.t.Helper()
	_, err := lab.Run(s.ctx, argv...)
	labtest.Check(s.t, err)
}

func (s *hypervisorSite) shell(h *hypervisorHost, script string, args ...string) string {
	s.t.Helper()
	out, err := h.Host.Shell(s.ctx, script, args...)
	labtest.Check(s.t, err)
	return out
}

func (s *hypervisorSite) packagedFile(name string) string {
	s.t.Helper()
	text, err := os.ReadFile(packaged + name)
	labtest.Check(s.t, err)
	return string(text)
}

// makeDisks gives the target a LUN for each guest.
func (s *hypervisorSite) makeDisks() {
	first := s.Nodes[0].API
	for i := 1; i < len(s.Nodes); i++ {
		image := fmt.Sprintf("%s/guest%d.img", lab.ClusterVolume, i)
		_, err := first.CreateImage(s.ctx, api.CreateImage{Image: image, Size: imageSize})
		labtest.Check(s.t, err)
		_, err = first.Map(s.ctx, target, api.Map{Image: image})
		labtest.Check(s.t, err)
	}
	targets, err := first.Targets(s.ctx)
	labtest.Check(s.t, err)
	for i, l := range targets[0].LUNs {
		s.guests = append(s.guests, &writingGuest{
			device: "/dev/disk/by-id/dm-uuid-mpath-3" + l.NAA, writer: load.NewDeviceWriter(uint32(i+1), guestBlocks),
		})
	}
}

func (s *hypervisorSite) startAgent(h *hypervisorHost) {
	_, err := h.Host.Start(s.ctx, s.lab.Path("agent"), agentFlag)
	labtest.Check(s.t, err)
	s.await("the agent", func() (err error) {
		h.agent, err = rpc.Dial("tcp", net.JoinHostPort(h.Address, agentPort))
		return err
	})
	s.t.Cleanup(func() { _ = h.agent.Close() })
}

// logIn runs one round of lunar-login@.service.
func (s *hypervisorSite) logIn(h *hypervisorHost) error {
	_, err := h.Host.Shell(s.ctx, `LUNAR_PORTAL=$1 ./login "$2" >>"$3-login.log" 2>&1`, h.Portal(), target, h.Name)
	return err
}

// packagedPrograms returns a folder with this tree's programs, whose lunard has the environment of the package's
// drop-in.
func (s *hypervisorSite) packagedPrograms() string {
	_, environment, _ := strings.Cut(s.packagedFile("lunard.conf"), "\nEnvironment=")
	environment, _, _ = strings.Cut(environment, "\n")
	dir := s.lab.Path("packaged")
	labtest.Check(s.t, os.Mkdir(dir, 0o755))
	labtest.Check(s.t, os.Symlink(filepath.Join(s.lab.Bin, "lunarctl"), dir+"/lunarctl"))
	script := fmt.Sprintf("#!/bin/sh\n%s exec %s/lunard \"$@\"\n", environment, s.lab.Bin)
	labtest.Check(s.t, os.WriteFile(dir+"/lunard", []byte(script), 0o755))
	return dir
}

// await ends the test unless check succeeds in time, and at once if a guest has failed.
func (s *hypervisorSite) await(what string, check func() error) {
	s.t.Helper()
	err := lab.Poll(stepLimit, func() error {
		for i, g := range s.guests {
			if err := g.failure.Load(); err != nil {
				s.t.Fatalf("guest %d on %s: %v", i+1, g.host.Name, *err)
			}
		}
		return check()
	})
	if err != nil {
		s.t.Fatalf("%s: %v", what, err)
	}
}

// awaitSteps waits until each guest has completed that many more commands.
func (s *hypervisorSite) awaitSteps(n int64) {
	s.t.Helper()
	var goals []int64
	for _, g := range s.guests {
		goals = append(goals, g.steps.Load()+n)
	}
	for i, g := range s.guests {
		s.await("the guests' I/O", func() error {
			if lacking := goals[i] - g.steps.Load(); lacking > 0 {
				return fmt.Errorf("guest %d lacks %d commands", i+1, lacking)
			}
			return nil
		})
	}
}

// awaitPaths waits until the host's working paths to each disk have these priorities, in rising order.
func (s *hypervisorSite) awaitPaths(h *hypervisorHost, priorities string) {
	s.t.Helper()
	const script = `sleep 1; multipathd show paths raw format '%w %p %t %T' |
		awk '/^36024c55.* active ready/ { print $1, $2 }' | sort -k1,1 -k2,2n |
		awk '{ p[$1] = p[$1] " " $2 } END { for (w in p) print p[w] }'`
	want := strings.Fields(strings.Repeat(priorities+" ", len(s.guests)))
	s.await("the paths of "+h.Name, func() error {
		out, err := h.Host.Shell(s.ctx, script)
		if err == nil && !slices.Equal(strings.Fields(out), want) {
			err = fmt.Errorf("their priorities are %q, not %s", out, priorities)
		}
		return err
	})
}

// traffic returns the bytes of each host's sessions, by lunard's counters: at its own node, and at all.
func (s *hypervisorSite) traffic() (own, all map[string]uint64) {
	s.t.Helper()
	var sessions api.Sessions
	s.await("the sessions of all nodes", func() (err error) {
		if sessions, err = s.Nodes[0].API.Sessions(s.ctx); err == nil && len(sessions.Silent) > 0 {
			err = fmt.Errorf("%v do not answer", sessions.Silent)
		}
		return err
	})
	own, all = map[string]uint64{}, map[string]uint64{}
	for i := range sessions.Sessions {
		x := &sessions.Sessions[i]
		name := strings.TrimPrefix(x.Initiator, lab.InitiatorPrefix)
		if all[name] += x.Read + x.Written; x.Node == name {
			own[name] += x.Read + x.Written
		}
	}
	return own, all
}

// localShares returns the percentage of each busy host's next commands that its own node serves.
func (s *hypervisorSite) localShares() map[string]float64 {
	s.t.Helper()
	const commands = 200
	ownBefore, allBefore := s.traffic()
	s.awaitSteps(commands)
	own, all := s.traffic()
	shares := map[string]float64{}
	for _, g := range s.guests {
		name := g.host.Name
		if all[name] < allBefore[name]+(commands-1)*load.Block || own[name] < ownBefore[name] {
			s.t.Fatalf("the counters of %s miss commands: %d bytes, and before %d", name, all[name], allBefore[name])
		}
		shares[name] = float64(1000*(own[name]-ownBefore[name])/(all[name]-allBefore[name])) / 10
	}
	return shares
}
