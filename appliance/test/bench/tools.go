package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

// This file has the methods of the rows that time a whole program.

const (
	transferSize = 256 * mebibyte
	toolRuns     = 10 // of a program that answers at once
)

// timeOperations returns the rate of work, which consists of count operations.
func (r rowRun) timeOperations(count float64, work func() error) (Sample, error) {
	return r.target.countRequests(func() (Sample, error) {
		began := time.Now()
		err := work()
		return Sample{IOPS: count / time.Since(began).Seconds(), Completed: count}, err
	})
}

// timeTransfer returns the MiB per second of a program that copies an image.
func (r rowRun) timeTransfer(ctx context.Context, argv ...string) (Sample, error) {
	return r.timeOperations(transferSize/mebibyte, func() error {
		_, err := lab.Run(ctx, argv...)
		return err
	})
}

func (r rowRun) lunarctl(args ...string) []string {
	n := r.target.node
	return append([]string{filepath.Join(n.Bin, "lunarctl"), "--socket", n.Socket}, args...)
}

func (r rowRun) readBackup(ctx context.Context) (Sample, error) {
	n := r.target.node
	output, err := n.Ctl(ctx, "backup", "begin", lab.ClusterVolume, "--image", lab.ClusterImage, "--json")
	if err != nil {
		return Sample{}, err
	}
	var backup api.Backup
	if err := json.Unmarshal([]byte(output), &backup); err != nil {
		return Sample{}, err
	}
	s, err := r.timeTransfer(ctx, "nbdcopy", backup.Images[0].URI, "null:")
	return s, errors.Join(err, n.Script(ctx, "backup end "+lab.ClusterVolume))
}

func (r rowRun) readQemuNBD(ctx context.Context) (Sample, error) {
	socket := r.lab.Path("nbd")
	p, err := r.lab.Start("qemu-nbd", "--read-only", "--persistent", "--shared=8", "--format=raw", "--cache=none",
		"--aio=native", "--socket="+socket, r.target.File)
	if err != nil {
		return Sample{}, err
	}
	uri := "nbd+unix:///?socket=" + socket
	if err := awaitReady(p, func() error { _, err := lab.Run(ctx, "nbdinfo", "--size", uri); return err }); err != nil {
		return Sample{}, err
	}
	s, err := r.timeTransfer(ctx, "nbdcopy", uri, "null:")
	return s, errors.Join(err, p.Stop())
}

// importSource returns a file of random data, which the first call creates. It stays in the page cache.
func (r rowRun) importSource() (string, error) {
	path := r.lab.Path("source")
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, os.ErrExist) {
		return path, nil
	}
	if err != nil {
		return "", err
	}
	defer f.Close() //nolint:errcheck // it is synced
	if _, err := io.CopyN(f, rand.Reader, transferSize); err != nil {
		return "", err
	}
	return path, f.Sync()
}

func (r rowRun) importImage(ctx context.Context) (Sample, error) {
	const image = lab.ClusterVolume + "/imported.img"
	source, err := r.importSource()
	if err != nil {
		return Sample{}, err
	}
	s, err := r.timeTransfer(ctx, r.lunarctl("image", "import", source, image, "--format", "raw")...)
	if err != nil {
		return Sample{}, err
	}
	return s, r.target.node.Script(ctx, "image delete "+image+" --force")
}

// timeCopyTo is timeTransfer for a program that creates a file, which it removes afterwards.
func (r rowRun) timeCopyTo(ctx context.Context, file string, argv ...string) (Sample, error) {
	s, err := r.timeTransfer(ctx, append(argv, file)...)
	if err != nil {
		return Sample{}, err
	}
	return s, os.Remove(file)
}

func (r rowRun) importByQemu(ctx context.Context) (Sample, error) {
	source, err := r.importSource()
	if err != nil {
		return Sample{}, err
	}
	return r.timeCopyTo(ctx, r.target.File+".imported", "qemu-img", "convert", "-W", "-t", "none", "-f", "raw", source)
}

func (r rowRun) exportImage(ctx context.Context) (Sample, error) {
	return r.timeCopyTo(ctx, r.lab.Path("exported"),
		r.lunarctl("image", "export", "--format", "raw", lab.ClusterImage)...)
}

func (r rowRun) exportByQemu(ctx context.Context) (Sample, error) {
	return r.timeCopyTo(ctx, r.lab.Path("exported"),
		"qemu-img", "convert", "-W", "-T", "none", "-t", "none", "-f", "raw", r.target.File)
}

// timeRepeatedly returns the calls per second.
func (r rowRun) timeRepeatedly(call func() error) (Sample, error) {
	return r.timeOperations(toolRuns, func() error {
		for range toolRuns {
			if err := call(); err != nil {
				return err
			}
		}
		return nil
	})
}

func (r rowRun) listVolumes(ctx context.Context) (Sample, error) {
	return r.timeRepeatedly(func() error { return r.target.node.Script(ctx, "volume list") })
}

func (r rowRun) showTgtd(ctx context.Context) (Sample, error) {
	return r.timeRepeatedly(func() error { return r.target.Export.Tgtadm(ctx, "--op", "show", "--mode", "sys") })
}
