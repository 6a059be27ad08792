package connect

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/lab/sanlab"
	"lunar/internal/eventually"
)

func TestMain(m *testing.M) { labtest.Main(m) }

type site struct{ *sanlab.Site }

func openLab(t *testing.T, tools ...string) (context.Context, *lab.Lab) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("`make suite NAME=san` runs it")
	}
	return labtest.Open(t, 20*time.Minute, append(tools, "mkfs.xfs", "qemu-io")...)
}

func newSite(t *testing.T, config lab.ClusterConfig, tools ...string) site {
	ctx, l := openLab(t, tools...)
	return site{sanlab.NewSite(ctx, t, l, config)}
}

func (s site) must(err error) {
	s.T.Helper()
	labtest.Check(s.T, err)
}

// ctl runs lunarctl on the first node, and checks whether it succeeds and what it prints.
func (s site) ctl(succeeds bool, input, command string, words ...string) {
	s.T.Helper()
	out, err := s.Nodes[0].CtlInput(s.Ctx, input+"\n", strings.Fields(command)...)
	if err != nil {
		out = err.Error()
	}
	s.T.Logf("%s\n%s", command, out)
	if succeeds != (err == nil) {
		s.T.Fatalf("success: %v", err == nil)
	}
	for _, word := range words {
		if !strings.Contains(out, word) {
			s.T.Errorf("the output lacks %q", word)
		}
	}
}

// await polls slowly, since each call starts programs in a kernel.
func (s site) await(what string, check func() error) {
	s.T.Helper()
	eventually.NoError(s.T, what, func() error {
		err := check()
		if err != nil {
			time.Sleep(time.Second)
		}
		return err
	})
}

func (s site) awaitProblem(present bool, text string) {
	s.T.Helper()
	s.await(fmt.Sprintf("problem %q: %v", text, present), func() error {
		status, err := s.Nodes[0].API.Status(s.Ctx)
		if err == nil && strings.Contains(fmt.Sprint(status.Problems), text) != present {
			err = fmt.Errorf("%v", status.Problems)
		}
		return err
	})
}

func (s site) io(n *lab.ClusterNode, command string) {
	s.T.Helper()
	s.must(n.AwaitLUN(s.Ctx, lab.ClusterTarget))
	_, err := lab.Run(s.Ctx, "qemu-io", "-f", "raw", "-c", command, "-c", "flush", n.URL(lab.ClusterTarget))
	s.must(err)
}

// checkHidden looks for a secret in the logs, the events and the audit log.
func (s site) checkHidden(secret string) {
	s.T.Helper()
	var text string
	for _, command := range []string{"log", "log --audit"} {
		out, err := s.Nodes[0].Ctl(s.Ctx, strings.Fields(command)...)
		s.must(err)
		text += out
	}
	logs, _ := filepath.Glob(s.Lab.Path("*.log"))
	for _, log := range logs {
		data, err := os.ReadFile(log)
		s.must(err)
		text += string(data)
	}
	if len(logs) == 0 || strings.Contains(text, secret) {
		s.T.Errorf("one of %d logs has the secret", len(logs))
	}
}
