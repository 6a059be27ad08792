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
	if bin == "" {
		extra += fmt.Sprintf("[replication]\naddress = %q\n", labtest.FreeAddress(t))
	}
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
	return clusterWith(t, lab.ClusterConfig{Nodes: nodes})
}

func clusterWith(t *testing.T, c lab.ClusterConfig) *testSite {
	s := &testSite{t: t}
	s.ctx, s.lab = labtest.Open(t, 90*time.Minute, "qemu-io")
	var err error
	c.Lease, c.Profile, c.Extra = "30s", "default", readme.Fenced(t, "reference/proxmox.md", "toml")[0]
	s.cluster, err = s.lab.Cluster(s.ctx, c)
	check(t, err)
	check(t, s.cluster.Serve(s.ctx, 1<<20))
	s.node, s.api = s.cluster.Nodes[0].Lunard, s.cluster.Nodes[0].API
	for _, n := range s.cluster.Nodes {
		s.servers += n.Address + ","
	}
	return s
}

// token makes a token for the volume or for folders on it, once the remote API listens.
func (s *testSite) token(role string, folders ...string) (made api.CreatedAPIToken) {
	check(s.t, lab.Poll(time.Minute, func() (err error) {
		made, err = s.api.CreateAPIToken(s.ctx, api.CreateAPIToken{
			Name: role, Role: role, Volumes: []string{volume}, Folders: folders, Replace: true,
		})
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

// sandboxedHost is a hypervisor: a kernel of its own, or the namespaces of a process that sandbox.sh
// has started.
type sandboxedHost struct {
	*testSite
	*lab.Process
	name   string
	kernel *lab.Host // nil if it has none
}

// startHost runs a program in a sandbox, and waits until the script ready succeeds. enter is the
// command, if any, that selects its network.
func (s *testSite) startHost(name string, enter []string, ready string, argv ...string) *sandboxedHost {
	p, err := s.lab.Start(slices.Concat(enter, []string{sandboxCmd, name}, argv)...)
	check(s.t, err)
	h := &sandboxedHost{testSite: s, Process: p, name: name}
	h.awaitReady(func() error {
		_, err := h.trySh("test -e /run/sandbox; " + ready)
		return err
	})
	return h
}

// awaitReady calls ready until it succeeds, while the host's process runs.
func (h *sandboxedHost) awaitReady(ready func() error) {
	check(h.t, lab.Poll(10*time.Minute, func() error {
		select {
		case <-h.Exited():
			h.t.Fatalf("%s has ended:\n%s", h.name, h.Log())
		case <-time.After(time.Second):
		}
		return ready()
	}))
}

// command returns how to run a program on a host without a kernel.
func (h *sandboxedHost) command(argv ...string) []string {
	return slices.Concat([]string{"nsenter", "--mount", "--uts", "--net", "--target", fmt.Sprint(h.PID())}, argv)
}

func (h *sandboxedHost) start(argv ...string) (*lab.Process, error) {
	if h.kernel != nil {
		return h.kernel.Start(h.ctx, argv...)
	}
	return h.lab.Start(h.command(argv...)...)
}

func (h *sandboxedHost) run(argv ...string) (string, error) {
	if h.kernel != nil {
		return h.kernel.Run(h.ctx, argv...)
	}
	return lab.Run(h.ctx, h.command(argv...)...)
}

// socket returns the path of a new unix socket on the host, and the one by which the test reaches it.
func (h *sandboxedHost) socket(name string) (inner, outer string) {
	if h.kernel == nil {
		path := h.lab.Path(h.name + "." + name)
		return path, path
	}
	outer, err := h.kernel.Forward("/run/" + name)
	check(h.t, err)
	return "/run/" + name, outer
}

func (h *sandboxedHost) trySh(script string) (string, error) {
	prelude := fmt.Sprintf("cd %q; PATH=/run/bin:$PATH; ", h.lab.Dir)
	out, err := h.run("bash", "-eo", "pipefail", "-c", prelude+script)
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
	check(h.t, lab.Poll(5*time.Minute, func() error {
		began := time.Now()
		_, err := h.trySh(script)
		if err != nil { // a kernel has one processor, which the awaited work needs too
			time.Sleep(500*time.Millisecond + time.Since(began))
		}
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
