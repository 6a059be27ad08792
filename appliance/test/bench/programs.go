package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"lunar/appliance/test/lab"
)

// compile builds one of this folder's C programs.
func compile(ctx context.Context, source, program string, libraries ...string) error {
	args := append([]string{"-std=gnu11", "-O2", "-Wall", "-Wextra", "-Werror", "-o", program, source}, libraries...)
	if out, err := exec.CommandContext(ctx, "gcc", args...).CombinedOutput(); err != nil {
		return fmt.Errorf("compile %s: %w\n%s", source, err, out)
	}
	return nil
}

// benchPrograms locates what the benchmarks run beside the product.
type benchPrograms struct {
	source        string // folder of the C programs
	client, batch string
	preload       string // the environment variable that loads preload/hugepages.c
	spdk          string // SPDK's iscsi_tgt, or ""
}

// compilePrograms builds the C programs in the lab's folder.
func compilePrograms(ctx context.Context, o benchOptions, l *lab.Lab) (benchPrograms, error) {
	library := l.Path("hugepages.so")
	p := benchPrograms{
		source: o.source, client: l.Path("client"), batch: l.Path("batch"),
		preload: "LD_PRELOAD=" + library, spdk: o.spdk,
	}
	if err := compile(ctx, filepath.Join(o.source, "client", "client.c"), p.client, "-liscsi"); err != nil {
		return p, err
	}
	if err := compile(ctx, filepath.Join(o.source, "client", "batch.c"), p.batch); err != nil {
		return p, err
	}
	return p, compile(ctx, filepath.Join(o.source, "preload", "hugepages.c"), library, "-shared", "-fPIC")
}

func (p benchPrograms) clientFor(load Workload) string {
	if load.Batched {
		return p.batch
	}
	return p.client
}

const (
	floorPrefix = "floor-"
	startLimit  = 15 * time.Second
)

// startFloor starts floor/floor.c, a minimal target. Like lunard's direct I/O, it uses a loop device
// without going through a file system.
func (f *targetSet) startFloor(ctx context.Context, t *Target, mode string) error {
	device, err := f.newDisk(f.lab, t.Name+".disk", f.size)
	if err != nil {
		return err
	}
	t.device, t.File = device.Path, device.Path
	t.Export, err = f.startFloorOn(ctx, t.Name, mode, device.Path)
	return err
}

// startFloorOn is like startFloor, with an existing disk.
func (f *targetSet) startFloorOn(ctx context.Context, name, mode, disk string) (*lab.Export, error) {
	program := f.lab.Path(name)
	if err := compile(ctx, filepath.Join(f.source, "floor", "floor.c"), program); err != nil {
		return nil, err
	}
	port, err := lab.FreePort()
	if err != nil {
		return nil, err
	}
	p, err := f.lab.Start(program, mode, disk, strconv.Itoa(port))
	if err != nil {
		return nil, err
	}
	address := net.JoinHostPort("127.0.0.1", strconv.Itoa(port))
	url := fmt.Sprintf("iscsi://%s/%s/0", address, iqn)
	return &lab.Export{URLs: []string{url}, Target: p}, awaitReady(p, func() error {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			return err
		}
		return conn.Close()
	})
}

// awaitReady calls ready until it returns nil. It fails when the target p has ended.
func awaitReady(p *lab.Process, ready func() error) error {
	var ended error
	err := lab.Poll(startLimit, func() error {
		select {
		case <-p.Exited():
			ended = errors.New("it has ended")
			return nil
		default:
			return ready()
		}
	})
	return cmp.Or(ended, err)
}

// checkSupported returns an error if the target cannot run the workload. Only the floor targets
// have such limits.
func checkSupported(target string, l Workload) error {
	mode, ok := strings.CutPrefix(target, floorPrefix)
	maxDepth, maxCount := 1, 1
	switch mode {
	case "ring":
		maxCount = 64
	case "deep":
		maxDepth, maxCount = 64, 8
	}
	if ok && (l.Depth > maxDepth || l.Connections > maxCount) {
		return fmt.Errorf("%s takes at most depth %d and %d connections, not %s: choose by -rows",
			target, maxDepth, maxCount, l)
	}
	return nil
}
