package main

import (
	"context"
	"fmt"
	"regexp"
	"strconv"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/internal/clock"
)

const (
	diskSize  = 384 << 20 // enough for XFS
	imageSize = 64 << 20
	waitLimit = 10 * time.Minute
)

// cluster has a mirrored volume that its first server coordinates.
type cluster struct {
	servers  [2]server
	powerOff func()
}

type server struct {
	name, disk string
	api        *api.Client
	portal     string
	counter    string // the address at which system calls are counted, or ""
}

// startCluster returns a cluster that exports a fully written image.
func startCluster(ctx context.Context, l *lab.Lab, o options) (c *cluster, err error) {
	if o.beneath == "" {
		c, err = startUserMode(ctx, l)
	} else {
		c, err = startQEMU(ctx, l, o)
	}
	if err != nil {
		return nil, err
	}
	if err := c.addVolume(ctx); err != nil {
		return nil, err
	}
	first := c.servers[0].api
	if _, err := first.CreateImage(ctx, api.CreateImage{Image: lab.ClusterImage, Size: imageSize}); err != nil {
		return nil, err
	}
	if _, err := lab.CreateOpenTarget(ctx, first, lab.ClusterTarget); err != nil {
		return nil, err
	}
	if err := lab.MapAsLUN0(ctx, first, lab.ClusterTarget, lab.ClusterImage); err != nil {
		return nil, err
	}
	_, err = c.runClient(ctx, workload{write: true, kib: 1024, depth: 4, many: imageSize >> 20})
	return c, err
}

func (c *cluster) addVolume(ctx context.Context) error {
	add := api.AddVolume{Name: lab.ClusterVolume, Format: "xfs"}
	for _, s := range c.servers {
		add.Mirror = append(add.Mirror, api.MirrorDisk{Node: s.name, Device: s.disk})
	}
	if _, err := c.servers[0].api.AddVolume(ctx, add); err != nil {
		return err
	}
	return await(ctx, func() error {
		v, err := c.currentVolume(ctx)
		if err == nil && v.Coordinator == c.servers[1].name {
			c.servers[0], c.servers[1] = c.servers[1], c.servers[0]
		}
		if err != nil {
			return err
		}
		return c.check(ctx)
	})
}

// await calls ready until it succeeds, but seldom, because a query takes the servers' processor time.
func await(ctx context.Context, ready func() error) error {
	ctx, cancel := context.WithTimeout(ctx, waitLimit)
	defer cancel()
	for {
		err := ready()
		if err == nil || clock.Sleep(ctx, time.Second) != nil {
			return err
		}
	}
}

// currentVolume fails unless both copies are current.
func (c *cluster) currentVolume(ctx context.Context) (api.VolumeDetail, error) {
	v, err := c.servers[0].api.Volume(ctx, lab.ClusterVolume)
	if err != nil {
		return v, err
	}
	if v.Mirror == nil || len(v.Mirror.Copies) != len(c.servers) {
		return v, fmt.Errorf("the volume has not two copies: %+v", v.Mirror)
	}
	for i := range v.Mirror.Copies {
		if got := &v.Mirror.Copies[i]; got.State != api.CopyCurrent || !got.Complete {
			return v, fmt.Errorf("a copy is not current: %+v", got)
		}
	}
	return v, nil
}

// check fails unless both copies are current, and the first server coordinates.
func (c *cluster) check(ctx context.Context) error {
	v, err := c.currentVolume(ctx)
	if err == nil && v.Coordinator != c.servers[0].name {
		return fmt.Errorf("the coordinator is %q instead of %s", v.Coordinator, c.servers[0].name)
	}
	return err
}

var completed = regexp.MustCompile(`Run completed in ([0-9.]+) seconds`)

// runClient returns the seconds that the I/O has taken, without the login.
func (c *cluster) runClient(ctx context.Context, w workload) (float64, error) {
	argv := []string{
		"qemu-img", "bench", "-f", "raw", "--pattern", "1",
		"-s", fmt.Sprint(w.kib, "k"), "-d", strconv.Itoa(w.depth), "-c", strconv.Itoa(w.many),
	}
	if w.kib < 64 {
		argv = append(argv, "-S", "68k") // so that no layer merges requests
	}
	if w.write {
		argv = append(argv, "-w")
	}
	out, err := lab.Run(ctx, append(argv, fmt.Sprintf("iscsi://%s/%s/0", c.servers[0].portal, lab.ClusterTarget))...)
	if err != nil {
		return 0, err
	}
	found := completed.FindStringSubmatch(out)
	if found == nil {
		return 0, fmt.Errorf("qemu-img has printed no time: %s", out)
	}
	return strconv.ParseFloat(found[1], 64)
}
