package upgrade

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// Release 0.7 knows no host groups, and must enforce their access rules from the target alone.
func TestHostGroupAfterARollback(t *testing.T) {
	ctx, l := labtest.Open(t, testLimit, "mkfs.xfs", "iscsi-inq")
	old := labtest.ReleaseDir(ctx, t, l, "612151b")
	disk, err := l.Loop("disk", 1<<30)
	labtest.Check(t, err)
	n, err := l.Lunard(ctx, lab.Config{})
	labtest.Check(t, err)
	labtest.Check(t, n.Script(ctx, "volume add "+disk.Path+" --format xfs", "image create Volume1/a --size 1MiB",
		"host create a --initiator iqn.a", "host-group create g --host a"))
	mapped, err := n.Ctl(ctx, "host-group", "map", "g", "Volume1/a")
	labtest.Check(t, err)
	_, err = n.CtlInput(ctx, "twelve-bytes\n", "host-group", "chap", "g", "--user", "u")
	labtest.Check(t, err)
	groupTarget := regexp.MustCompile(`iqn\S+`).FindString(mapped)
	for _, bin := range []string{old, l.Bin} {
		labtest.Check(t, n.Stop())
		n.Bin = bin
		labtest.Check(t, n.Start(ctx))
		for _, c := range []struct{ initiator, account, want string }{
			{"iqn.a", "u%twelve-bytes@", "LUNAR"}, {"iqn.a", "", "Authentication failure"},
			{"iqn.b", "u%twelve-bytes@", "Authorization failure"},
		} {
			url := fmt.Sprintf("iscsi://%s127.0.0.1:%d/%s/0", c.account, n.Ports[0], groupTarget)
			if out, err := lab.Run(ctx, "iscsi-inq", "-i", c.initiator, url); !strings.Contains(fmt.Sprint(out, err), c.want) {
				t.Errorf("%s: %+v: %s%v", bin, c, out, err)
			}
		}
	}
}
