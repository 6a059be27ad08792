package transfer

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// shell runs a command line as people type it, with lunarctl on the path and its node set.
func shell(ctx context.Context, t *testing.T, l *lab.Lab, n *lab.Lunard, line string) (string, error) {
	t.Helper()
	cmd := exec.CommandContext(ctx, "bash", "-o", "pipefail", "-c", line)
	cmd.Dir = l.Path("")
	cmd.Env = append(os.Environ(), "LUNAR_SOCKET="+n.Socket, "PATH="+l.Bin+":"+os.Getenv("PATH"))
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// TestThroughPipes exports to standard output and imports from standard input. An interrupted
// transfer must leave nothing behind.
func TestThroughPipes(t *testing.T) {
	ctx, l := openLab(t)
	n, err := l.Lunard(ctx, lab.Config{})
	labtest.Check(t, err)
	addVolume(ctx, t, l, n, "V", "xfs", 1024*mib)
	raw := newDiskFile(ctx, t, l, 192*mib)
	ctl(ctx, t, n, "image", "import", raw, "V/a.img")
	ctl(ctx, t, n, "snapshot", "create", "V/a.img", "--name", "monday")
	for _, line := range []string{
		"lunarctl image export V/a.img - | cmp - disk.raw",
		"lunarctl image export V/a.img@monday - | gzip -1 | gunzip | cmp - disk.raw",
		"lunarctl image export V/a.img >(cmp - disk.raw >differs)  && sleep 1 && test ! -s differs",
		"lunarctl image export V/a.img@monday monday.qcow2 && qemu-img compare monday.qcow2 disk.raw",
		"lunarctl image import - V/b.img --size 192M <disk.raw && lunarctl image export V/b.img - | cmp - disk.raw",
		"lunarctl image import <(cat disk.raw) V/c.img --size 192MiB --thick",
		"lunarctl image export V/a.img - | lunarctl image import - V/b.img --size 201326592 --force",
	} {
		if out, err := shell(ctx, t, l, n, line); err != nil {
			t.Errorf("%s: %v\n%s", line, err, out)
		}
	}
	checkSparse(ctx, t, n, raw, "V/b.img", raw)
	for line, want := range map[string]string{
		"head -c 100M disk.raw | lunarctl image import - V/no.img --size 192M":                   "ended after 104857600 bytes of 201326592",
		"cat disk.raw | lunarctl image import - V/no.img --size 100M":                            "is longer than",
		"cat disk.raw | lunarctl image import - V/no.img":                                        "needs --size",
		"cat monday.qcow2 | lunarctl image import - V/no.img --size 192M":                        "in the format qcow2",
		"lunarctl image export V/a.img - --format qcow2 | cat":                                   "only raw images",
		"false | lunarctl image import - V/no.img --size 192M":                                   "is empty",
		"(cat disk.raw; sleep 20) | timeout -s INT 2 lunarctl image import - V/no.img --size 1T": "interrupted",
	} {
		if out, err := shell(ctx, t, l, n, line); err == nil || !strings.Contains(out, want) {
			t.Errorf("%s: %v, want %q\n%s", line, err, want, out)
		}
	}
	if left, _ := filepath.Glob(l.Path("-")); len(left) > 0 {
		t.Error("there is a file that is called -")
	}
	for _, image := range []string{"V/a.img", "V/b.img", "V/c.img"} {
		ctl(ctx, t, n, "image", "delete", image, "--force")
	}
	ctl(ctx, t, n, "snapshot", "delete", "V@monday", "--force")
	checkNoLeftovers(ctx, t, n, l)
}
