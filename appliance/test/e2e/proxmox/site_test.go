package proxmox

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/lab/readme"
)

func TestMain(m *testing.M) { labtest.Main(m) }

const volume = lab.ClusterVolume

var (
	check         = labtest.Check
	pluginDir, _  = filepath.Abs(readme.Root + "/integrations/proxmox")
	sandboxCmd, _ = filepath.Abs("sandbox.sh")
)

// testSite is a Lunar node or cluster with an empty volume and the remote API.
type testSite struct {
	t       *testing.T
	ctx     context.Context
	lab     *lab.Lab
	node    *lab.Lunard  // the first
	cluster *lab.Cluster // nil for a single node
	api     *api.Client
	servers string
}

// singleNode starts a node with two portals on the loopback interface.
func singleNode(t *testing.T, size int64, files bool) *testSite {
	return openSite(t).startNode(size, files, "")
}

// openSite returns a site without a node.
func openSite(t *testing.T) *testSite {
	s := &testSite{t: t, servers: labtest.FreeAddress(t)}
	s.ctx, s.lab = labtest.Open(t, 30*time.Minute, "perl", "qemu-io")
	return s
}

// startNode is singleNode with the programs in bin, or with the lab's.
func (s *testSite) startNode(size int64, files bool, bin string) *testSite {
	t := s.t
	disk, err := s.lab.Loop("disk", size)
	check(t, err)
	extra := fmt.Sprintf("[api]\naddress = %q\n[engine]\nrings = 1\nbuffer_pool_mib = 32\n", s.servers)
	if files {
		extra += fmt.Sprintf("[namespace]\nmount = %q\n", s.lab.Path("files"))
	}
	s.node, err = s.lab.Lunard(s.ctx, lab.Config{Portals: 2, Bin: bin, Extra: extra})
	check(t, err)
	s.api = api.NewClient(s.node.Socket)
	_, err = s.api.AddVolume(s.ctx, api.AddVolume{Device: disk.Path, Name: volume, Format: "xfs"})
	check(t, err)
	return s
}

func clusterOf(t *testing.T, nodes int) *testSite {
	s := &testSite{t: t}
	s.ctx, s.lab = labtest.Open(t, 30*time.Minute, "qemu-io")
	var err error
	s.cluster, err = s.lab.Cluster(s.ctx, lab.ClusterConfig{
		Nodes: nodes, Lease: "30s", Profile: "default", Extra: readme.Fenced(t, "proxmox.md", "toml")[0],
	})
	check(t, err)
	check(t, s.cluster.Serve(s.ctx, 1<<20))
	s.node, s.api = s.cluster.Nodes[0].Lunard, s.cluster.Nodes[0].API
	for _, n := range s.cluster.Nodes {
		s.servers += n.Address + ","
	}
	return s
}

// token makes a token for the volume, once the remote API listens.
func (s *testSite) token(role string) (made api.CreatedAPIToken) {
	check(s.t, lab.Poll(time.Minute, func() (err error) {
		made, err = s.api.CreateAPIToken(s.ctx, api.CreateAPIToken{Name: role, Role: role, Volumes: []string{volume}, Replace: true})
		if err == nil && (made.Server == "" || made.Reason != "") {
			err = fmt.Errorf("the remote API is off: %s", made.Reason)
		}
		return err
	}))
	return made
}

func equal[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("%s: got %v, want %v", what, got, want)
	}
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Fatalf("got %v, want an error with %q", err, text)
	}
}

// sandboxedHost is a hypervisor: the namespaces of a process that sandbox.sh has started.
type sandboxedHost struct {
	*testSite
	*lab.Process
	name string
}

// startHost runs a program in a sandbox, and waits until the script ready succeeds. enter is the
// command, if any, that selects its network.
func (s *testSite) startHost(name string, enter []string, ready string, argv ...string) *sandboxedHost {
	p, err := s.lab.Start(slices.Concat(enter, []string{sandboxCmd, name}, argv)...)
	check(s.t, err)
	h, began := &sandboxedHost{s, p, name}, time.Now()
	check(s.t, lab.Poll(10*time.Minute, func() error {
		select {
		case <-p.Exited():
			s.t.Fatalf("%s has ended:\n%s", name, p.Log())
		case <-time.After(time.Second + time.Since(began)/4): // in emulation, each try is costly
		}
		_, err := h.trySh("test -e /run/sandbox; " + ready)
		return err
	}))
	return h
}

func (h *sandboxedHost) command(argv ...string) []string {
	return slices.Concat([]string{"nsenter", "--mount", "--uts", "--net", "--target", fmt.Sprint(h.PID())}, argv)
}

func (h *sandboxedHost) trySh(script string) (string, error) {
	prelude := fmt.Sprintf("cd %q; PATH=/run/bin:$PATH; ", h.lab.Dir)
	out, err := lab.Run(h.ctx, h.command("bash", "-eo", "pipefail", "-c", prelude+script)...)
	return strings.TrimSpace(out), err
}

func (h *sandboxedHost) sh(script string) string {
	h.t.Helper()
	out, err := h.trySh(script)
	if err != nil {
		h.t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return out
}

// await repeats a script until it succeeds.
func (h *sandboxedHost) await(script string) {
	h.t.Helper()
	check(h.t, lab.Poll(2*time.Minute, func() error {
		time.Sleep(500 * time.Millisecond)
		_, err := h.trySh(script)
		return err
	}))
}

// follow runs a section of the manual, with pairs of placeholders and values.
func (h *sandboxedHost) follow(page, heading string, values ...string) (out string) {
	h.t.Helper()
	for _, line := range readme.Commands(h.t, page, heading) {
		out = h.sh(strings.NewReplacer(values...).Replace(line))
	}
	return out
}
