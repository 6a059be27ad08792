package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

const (
	mib       = int64(1) << 20
	gib       = int64(1) << 30
	limit     = 20 * time.Minute
	nodes     = 3
	images    = 4
	imageSize = 32 * mib
)

// long selects the full sizes of `make suite NAME=backup`.
var long = os.Getenv("LUNAR_LONG") != ""

func TestMain(m *testing.M) { labtest.Main(m) }

func openLab(t *testing.T) (context.Context, *lab.Lab) {
	t.Helper()
	return labtest.Open(t, limit, "mkfs.xfs", "ip", "nbdcopy", "nbdinfo", "qemu-img", "qemu-io")
}

func newCluster(t *testing.T) *labtest.Cluster {
	t.Helper()
	ctx, l := openLab(t)
	mountDestination(ctx, t, l, 512*mib) // before the nodes get their mount namespaces
	c := labtest.StartCluster(ctx, t, l, lab.ClusterConfig{Nodes: nodes})
	c.AddEmptyVolume()
	for i := range images {
		c.Check(c.Export(ctx, image(i), target(i), imageSize))
	}
	return c
}

func image(i int) string  { return fmt.Sprintf("%s/i%d.img", lab.ClusterVolume, i) }
func target(i int) string { return fmt.Sprintf("iqn.2026-01.lunar.test:i%d", i) }

// targets returns those of newCluster.
func targets() (all []string) {
	for i := range images {
		all = append(all, target(i))
	}
	return all
}

// runTool runs a program that reads a backup.
func runTool(ctx context.Context, t *testing.T, argv ...string) string {
	t.Helper()
	out, err := lab.Run(ctx, argv...)
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return out
}

// beginBackup runs lunarctl backup begin.
func beginBackup(ctx context.Context, t *testing.T, n *lab.Lunard, args ...string) (b api.Backup) {
	t.Helper()
	out, err := n.Ctl(ctx, append([]string{"--json", "backup", "begin", lab.ClusterVolume}, args...)...)
	labtest.Check(t, err)
	labtest.Check(t, json.Unmarshal([]byte(out), &b))
	return b
}

// listBackups runs lunarctl backup list.
func listBackups(ctx context.Context, n *lab.Lunard) (all []api.Backup, err error) {
	out, err := n.Ctl(ctx, "--json", "backup", "list")
	if err == nil {
		err = json.Unmarshal([]byte(out), &all)
	}
	return all, err
}

var errLeft = errors.New("something of the backup is left")

// awaitReleased waits until all nodes have released the backup.
func awaitReleased(c *labtest.Cluster, n *lab.ClusterNode, b api.Backup) time.Duration {
	c.T.Helper()
	began := time.Now()
	c.AwaitWithin(time.Minute, "the release of the backup", func() error {
		all, err := n.API.Backups(c.Ctx)
		if err != nil || len(all) > 0 {
			return fmt.Errorf("%w: %+v, %w", errLeft, all, err)
		}
		snapshots, err := n.API.Snapshots(c.Ctx, lab.ClusterVolume)
		if err != nil {
			return err
		}
		for _, s := range snapshots {
			if s.Name == b.Snapshot || s.Name == "backup-"+b.ID {
				return fmt.Errorf("%w: snapshot %s", errLeft, s.Name)
			}
		}
		name := lab.ClusterVolume + "/after.img"
		_, err = n.API.CreateImage(c.Ctx, api.CreateImage{Image: name, Size: mib})
		return errors.Join(err, n.API.DeleteImage(c.Ctx, name, true))
	})
	return time.Since(began).Round(time.Millisecond)
}
