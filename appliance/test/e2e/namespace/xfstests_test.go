package clusterfs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

const (
	// xfstests names the variable with the path of an xfstests checkout, a copy of which is built.
	xfstests = "LUNAR_XFSTESTS"
	// xfsOnly names the variable that selects other tests: "all", or their numbers.
	xfsOnly = "LUNAR_XFSTESTS_ONLY"

	xfsRunners = 4 // at once; they mostly wait
	xfsLimit   = 20 * time.Minute
)

// TestXFSTests runs xfstests' generic group on a node other than the coordinator, and compares the
// results with xfsExpected.
func TestXFSTests(t *testing.T) {
	source := os.Getenv(xfstests)
	if source == "" || os.Getenv("LUNAR_LONG") == "" {
		t.Skip("it takes minutes: make suite NAME=namespace runs it, with a checkout of xfstests at " + xfstests)
	}
	b := newTestCluster(t)
	folder := b.buildXFSTests(source)
	tests := xfsTests(t, folder)
	_, others := b.roles()
	found := make([]map[string]testOutcome, xfsRunners)
	t.Run("generic", func(t *testing.T) { // ends when all runners have
		for i := range found {
			t.Run(fmt.Sprint(i), func(t *testing.T) {
				t.Parallel()
				found[i] = b.runXFSTests(t, others[0], folder, i, tests)
			})
		}
	})
	checkOutcomes(t, tests, found)
	b.ejectAndCheck()
}

// buildXFSTests prepares the folder for testdata/xfstests.sh.
func (b *testCluster) buildXFSTests(source string) string {
	b.t.Helper()
	folder := b.lab.Path("xfs")
	for _, name := range []string{"test", "scratch"} {
		labtest.Check(b.t, os.MkdirAll(filepath.Join(folder, name), 0o755))
	}
	b.run("cp", "-a", source, filepath.Join(folder, "xfstests"))
	b.run("sh", "testdata/xfstests-build.sh", filepath.Join(folder, "xfstests"))
	b.run("cp", "testdata/xfstests.config", filepath.Join(folder, "config"))
	b.run("cp", os.Args[0], filepath.Join(folder, mountProgram))
	b.addUsers(folder)
	return folder
}

// addUsers copies the machine's user databases and adds the users that xfstests needs.
func (b *testCluster) addUsers(folder string) {
	b.t.Helper()
	const first = 64000
	for file, line := range map[string]string{"passwd": "%[1]s:x:%[2]d:%[2]d::/:/bin/bash\n", "group": "%[1]s:x:%[2]d:\n", "shadow": "%[1]s:*:20000::::::\n"} {
		text, err := os.ReadFile(filepath.Join("/etc", file))
		labtest.Check(b.t, err)
		for i, user := range []string{"fsgqa", "fsgqa2", "123456-fsgqa"} {
			text = fmt.Appendf(text, line, user, first+i)
		}
		labtest.Check(b.t, os.WriteFile(filepath.Join(folder, file), text, 0o644))
	}
}

// xfsTests lists the numbers of the tests to run.
func xfsTests(t *testing.T, folder string) []string {
	t.Helper()
	only := os.Getenv(xfsOnly)
	switch only {
	case "":
		return xfsExpected.tests()
	case "all":
	default:
		return strings.Fields(only)
	}
	files, err := filepath.Glob(filepath.Join(folder, "xfstests/tests/generic/[0-9][0-9][0-9]"))
	labtest.Check(t, err)
	var out []string
	for _, file := range files {
		if test := filepath.Base(file); !isListed(xfsLeftOut, test) {
			out = append(out, test)
		}
	}
	return out
}

// runXFSTests runs each xfsRunners-th test, in folders of its own.
func (b *testCluster) runXFSTests(t *testing.T, n *lab.ClusterNode, folder string, runner int, tests []string) map[string]testOutcome {
	t.Helper()
	name := fmt.Sprintf("xfs-%d", runner)
	for _, device := range []string{"lunar-test", "lunar-scratch"} {
		labtest.Check(t, os.MkdirAll(b.pathOn(n, filepath.Join(name, device)), 0o755))
	}
	args := []string{"--mount", "--propagation", "private", "--pid", "--fork", "--kill-child", "sh", "testdata/xfstests.sh", folder, name}
	for i := runner; i < len(tests); i += xfsRunners {
		args = append(args, "generic/"+tests[i])
	}
	log := b.runUnshared(t, n, filepath.Join(lab.ClusterVolume, name), args)
	if keep := os.Getenv("LUNAR_KEEP"); keep != "" {
		labtest.Check(t, os.WriteFile(filepath.Join(keep, name+".log"), []byte(log), 0o600))
		labtest.Check(t, os.CopyFS(filepath.Join(keep, name), os.DirFS(filepath.Join(folder, name))))
	}
	return parseOutcomes(filepath.Join(folder, "xfstests"), filepath.Join(folder, name), log)
}

// runUnshared runs unshare with the environment for mount.fuse, and returns its output.
func (b *testCluster) runUnshared(t *testing.T, n *lab.ClusterNode, folders string, args []string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(b.ctx, xfsLimit)
	defer cancel()
	fuse, err := findFUSE(n.PID())
	labtest.Check(t, err)
	fd, err := unix.PidfdOpen(n.PID(), 0)
	labtest.Check(t, err)
	node := os.NewFile(uintptr(fd), "node")
	defer node.Close()
	cmd := exec.CommandContext(ctx, "unshare", args...)
	cmd.ExtraFiles = []*os.File{node} // nodeFD
	cmd.Env = append(slices.Clip(os.Environ()), fuseEnv+"="+fuse, foldersEnv+"="+folders)
	cmd.SysProcAttr, cmd.WaitDelay = &syscall.SysProcAttr{Setpgid: true}, time.Second
	out, err := cmd.CombinedOutput()
	if ctx.Err() != nil {
		t.Errorf("not ended: %v", ctx.Err())
	}
	if err != nil && !errors.As(err, new(*exec.ExitError)) {
		t.Fatal(err)
	}
	return string(out)
}
