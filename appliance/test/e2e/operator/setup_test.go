package operator

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
)

const (
	iqn         = "iqn.2026-01.example:vms"
	testLimit   = 5 * time.Minute
	diskSize    = 512 << 20
	smallEngine = "\n[engine]\nrings = 1\nbuffer_pool_mib = 32\n"
)

func TestMain(m *testing.M) { labtest.Main(m) }

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// shell runs command lines on a node. $T is its target, and $DISK the device of its volume V.
type shell struct {
	t    *testing.T
	ctx  context.Context
	lab  *lab.Lab
	node *lab.Lunard
	disk *lab.Loop
}

// newShell starts a node with the image V/a and a target without LUNs. Its volumes are in ./files.
func newShell(t *testing.T, fs string, tools ...string) *shell {
	t.Helper()
	s := &shell{t: t}
	s.ctx, s.lab = labtest.Open(t, testLimit, append(tools, "mkfs."+fs)...)
	var err error
	s.disk, err = s.lab.Loop("disk", diskSize)
	check(t, err)
	s.node, err = s.lab.Lunard(s.ctx, lab.Config{Extra: smallEngine + fmt.Sprintf("[namespace]\nmount = %q\n", s.lab.Path("files"))})
	check(t, err)
	s.run("lunarctl volume add $DISK --name V --format " + fs +
		"; lunarctl target create --allow all $T; lunarctl image create V/a --size 8M")
	return s
}

func (s *shell) try(line string) (string, error) {
	return lab.Run(s.ctx, "env", "-C", s.lab.Dir, "LUNAR_SOCKET="+s.node.Socket, "T="+iqn, "DISK="+s.disk.Path, "BIN="+s.lab.Bin,
		"bash", "-eo", "pipefail", "-c", "PATH=$BIN:$PATH; "+line)
}

func (s *shell) run(line string) string {
	s.t.Helper()
	out, err := s.try(line)
	if err != nil {
		s.t.Fatalf("%s: %v", line, err)
	}
	return strings.TrimSpace(out)
}

func (s *shell) refused(line, words string) {
	s.t.Helper()
	if out, err := s.try("exec 2>&1; " + line); err == nil || !strings.Contains(out, words) {
		s.t.Errorf("%s: %v, %q; want a refusal with %q", line, err, out, words)
	}
}

func (s *shell) login() *load.Session {
	s.t.Helper()
	host, err := load.Login(s.ctx, fmt.Sprint(s.node.Address, ":", s.node.Ports[0]), iqn, "iqn.2026-01.example:host", 1, time.Minute)
	check(s.t, err)
	s.t.Cleanup(host.Close)
	return host
}
