package daytwo

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"os"
	"strconv"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/schedule"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
)

const (
	mib     = int64(1) << 20
	volume  = lab.ClusterVolume
	pace    = 40 * time.Millisecond // before each command of each of the twelve writers
	holdBar = 200 * time.Millisecond

	// Of each writer. LUNAR_BLOCKS, up to 512, fragments the image more and takes longer.
	writerBlocks = 64
)

var check = labtest.Check

func TestMain(m *testing.M) { labtest.Main(m) }

// loadedCluster is a cluster under verified load.
type loadedCluster struct {
	*lab.Cluster
	t    *testing.T // of the present phase
	ctx  context.Context
	lab  *lab.Lab
	load *load.ClusterLoad

	measuredTo   time.Time      // commands until then are accounted for
	longest, lag load.Operation // of this phase, outside the kills
}

func TestDayTwo(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("needs LUNAR_LONG: make suite NAME=daytwo")
	}
	ctx, l := labtest.Open(t, 15*time.Minute, "mkfs.xfs", "ip", "qemu-img", "nbdcopy")
	t.Setenv(schedule.ClockVariable, l.Path("clock"))
	cluster, err := l.Cluster(ctx, lab.ClusterConfig{})
	check(t, err)
	c := &loadedCluster{Cluster: cluster, t: t, ctx: ctx, lab: l}
	c.resizeLUN(1024 * mib)
	check(t, c.Serve(ctx, 128*mib))
	blocks, _ := strconv.Atoi(os.Getenv("LUNAR_BLOCKS"))
	c.load, err = load.StartNarrowClusterLoad(ctx, cluster, pace, cmp.Or(blocks, writerBlocks))
	check(t, err)
	t.Cleanup(c.load.Abandon)
	c.awaitWrites()
	c.measuredTo = time.Now()

	var longest time.Duration
	for _, phase := range []struct {
		name string
		run  func()
	}{
		{"first growth", func() { c.grow(1536 * mib) }},
		{"hourly snapshots", c.hourlySnapshots},
		{"second growth", func() { c.grow(2048 * mib) }},
		{"backup chain", c.backupChain},
		{"changes during backups", c.changesDuringBackups},
	} {
		t.Run(phase.name, func(t *testing.T) {
			c.t, c.longest, c.lag = t, load.Operation{}, load.Operation{}
			phase.run()
			c.awaitWrites()
			c.measure()
			longest = max(longest, c.longest.Took)
			t.Logf("longest command: %v through %s at %s; this machine's timers were up to %v late", c.longest.Took.Round(time.Millisecond),
				c.longest.Path, c.longest.Start.Format(time.StampMilli), c.lag.Took.Round(time.Millisecond))
		})
	}
	c.load.Finish(ctx)
	t.Log(c.load)
	check(t, errors.Join(c.load.Record.Errors()...))
	check(t, c.Eject(ctx))
	check(t, c.Stop())
	check(t, c.CheckFileSystem(ctx))
	t.Logf("longest hold of I/O outside the kills: %v (bar %v)", longest.Round(time.Millisecond), holdBar)
	if longest >= holdBar {
		t.Error("the bar is missed")
	}
}

// measure accounts for the commands since measuredTo, as their initiators timed them.
func (c *loadedCluster) measure() {
	now := time.Now()
	for kind, worst := range map[load.OperationKind]*load.Operation{
		load.Direct: &c.longest, load.Redirected: &c.longest, load.PathLost: &c.longest, load.TimerLag: &c.lag,
	} {
		if o := c.load.Record.Longest(kind, c.measuredTo, now, nil); o.Took > worst.Took {
			*worst = o
		}
	}
	c.measuredTo = now
}

// awaitWrites waits until the commands in flight have ended and further writes are acknowledged.
func (c *loadedCluster) awaitWrites() {
	since, before := time.Now(), c.load.Acknowledged()
	check(c.t, lab.Poll(0, func() error {
		check(c.t, errors.Join(c.load.Record.Errors()...))
		for _, n := range c.Nodes {
			if c.load.Record.Pending(n.Name, since) || c.load.Acknowledged() < before+50 {
				return errors.New("the writers stand still")
			}
		}
		return nil
	}))
}

// ctl runs lunarctl on a node, and decodes its output into out unless that is nil.
func (c *loadedCluster) ctl(node int, out any, args ...string) {
	c.t.Helper()
	text, err := c.Nodes[node%len(c.Nodes)].Ctl(c.ctx, append(args, "--json")...)
	check(c.t, err)
	if out != nil {
		check(c.t, json.Unmarshal([]byte(text), out))
	}
}

func (c *loadedCluster) resizeLUN(size int64) {
	for _, n := range c.Nodes {
		check(c.t, n.Path.Limit(uint64(size)))
	}
}

// grow enlarges the LUN, and the volume through a node that does not coordinate it.
func (c *loadedCluster) grow(size int64) {
	coordinator, err := c.Coordinator(c.ctx)
	check(c.t, err)
	c.resizeLUN(size)
	text, err := c.Others(coordinator)[0].Ctl(c.ctx, "volume", "grow", volume)
	check(c.t, err)
	c.t.Log(text)
	for i := range c.Nodes {
		var v api.VolumeDetail
		if c.ctl(i, &v, "volume", "show", volume); v.Size < size-128*mib || v.Size > size { // less the log
			c.t.Errorf("node %d sees %d bytes of %d", i+1, v.Size, size)
		}
	}
}
