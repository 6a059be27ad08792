package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/appliance/test/lab"
)

const (
	deviceSize = 3 << 30
	imageSize  = 1 << 30
	iqn        = "iqn.2026-01.lunar.test:bench"
)

// Target is one of the iSCSI targets that are compared.
type Target struct {
	Name   string
	Export *lab.Export
	File   string // what it serves
	// Polls is set for one that needs a CPU even when it has nothing to do: it is stopped while
	// others run.
	Polls bool
}

// measure runs a load on the target.
func (t *Target) measure(ctx context.Context, client string, l Workload, seconds float64) (s Sample, err error) {
	err = t.awake(func() error {
		s, err = measure(ctx, client, t.Export, l, seconds)
		return err
	})
	return s, err
}

// awake calls fn while the target runs.
func (t *Target) awake(fn func() error) error {
	if err := t.resume(); err != nil {
		return err
	}
	return errors.Join(fn(), t.pause())
}

// lunardName names the target that is compared with all others.
const lunardName = "lunard"

// targetSet starts and owns the requested targets.
type targetSet struct {
	lab     *lab.Lab
	source  string // folder of the C programs
	spdk    string // SPDK's iscsi_tgt
	preload string // see compilePreload
	targets []Target
	labs    []*lab.Lab // of lunards
}

func (f *targetSet) start(ctx context.Context, names []string) (err error) {
	if f.preload, err = f.compilePreload(ctx); err != nil {
		return err
	}
	for _, name := range names {
		export, file, err := f.startTarget(ctx, name)
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		f.targets = append(f.targets, Target{Name: name, Export: export, File: file, Polls: name == spdk})
		if err := f.targets[len(f.targets)-1].pause(); err != nil {
			return err
		}
	}
	return nil
}

// startTarget returns a new target and the file that it serves.
func (f *targetSet) startTarget(ctx context.Context, name string) (*lab.Export, string, error) {
	kind, bin, _ := strings.Cut(name, "=")
	if kind == lunardName {
		return f.startLunard(ctx, cmp.Or(bin, f.lab.Bin))
	}
	if mode, ok := strings.CutPrefix(name, floorPrefix); ok {
		return f.startFloor(ctx, name, mode)
	}
	device, err := f.lab.Loop(name+".disk", deviceSize)
	if err != nil {
		return nil, "", err
	}
	path, err := f.fileOn(ctx, device, name)
	if err != nil {
		return nil, "", err
	}
	export, err := f.startPeer(ctx, name, path)
	return export, path, err
}

func (f *targetSet) startPeer(ctx context.Context, name, path string) (*lab.Export, error) {
	switch name {
	case tgtdAIO:
		return f.lab.Tgtd(ctx, lab.TgtdAIO, path, f.preload)
	case "tgtd-rdwr":
		return f.lab.Tgtd(ctx, lab.TgtdRdwr, path, f.preload)
	case "gotgt":
		return f.lab.Gotgt(filepath.Join(f.lab.Bin, "gotgt"), path)
	case spdk:
		return startSPDK(ctx, f.lab, f.spdk, path, f.preload)
	}
	return nil, errors.New("unknown target: -help lists them")
}

// startLunard starts the build in the folder bin, in a lab of its own: there may be several.
func (f *targetSet) startLunard(ctx context.Context, bin string) (*lab.Export, string, error) {
	own, err := lab.Open(f.lab.Path(fmt.Sprint("l", len(f.targets))), bin)
	if err != nil {
		return nil, "", err
	}
	f.labs = append(f.labs, own)
	device, err := own.Loop("disk", deviceSize)
	if err != nil {
		return nil, "", err
	}
	node, err := own.Lunard(ctx, lab.Config{Extra: "[engine]\nrings = 1\n"}) // as SPDK has one reactor
	if err != nil {
		return nil, "", err
	}
	export, err := node.ServeImage(ctx, device.Path, fmt.Sprint(imageSize), iqn)
	if err != nil {
		return nil, "", err
	}
	// A second mount of the same device is a view of the same file system.
	mount, err := own.Mount(device.Path, "volume", "xfs", unix.MS_NOATIME)
	if err != nil {
		return nil, "", err
	}
	return export, filepath.Join(mount.Path, "disk.img"), nil
}

// close stops the polling targets and closes the labs of the lunards. The rest ends with the main
// lab.
func (f *targetSet) close() (err error) {
	for _, t := range f.targets {
		if t.Polls {
			err = errors.Join(err, t.resume(), t.Export.Target.Stop())
		}
	}
	for _, l := range f.labs {
		err = errors.Join(err, l.Close())
	}
	return err
}

// fileOn creates an XFS with one sparse file and returns the file's path.
func (f *targetSet) fileOn(ctx context.Context, device *lab.Loop, name string) (string, error) {
	mount, err := f.lab.MountXFS(ctx, device, name)
	if err != nil {
		return "", err
	}
	return newSparse(filepath.Join(mount.Path, "disk.img"))
}

// newSparse makes a file of imageSize without blocks.
func newSparse(path string) (string, error) {
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		return "", err
	}
	return path, os.Truncate(path, imageSize)
}
