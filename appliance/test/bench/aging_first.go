package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"

	"lunar/appliance/test/lab"
)

// qemuModes are the ways in which QEMU can do its I/O. The fastest one is the peer.
var qemuModes = []string{"native", "io_uring", "threads"}

// The writers that are lunard, by their volume's unit.
const (
	defaultUnitWriter = "lunard"
	smallUnitWriter   = "lunard, unit 4 KiB"
)

// firstBurst is a number of 4 KiB writes, each the first into its 64 KiB since the snapshot.
type firstBurst struct {
	depth        int
	first, count int64 // in the order of scatterStep
}

// firstBursts returns the bursts for an image. They have no cluster in common.
func firstBursts(size int64) []firstBurst {
	clusters := size / clusterSize
	return []firstBurst{{depth: 32, count: clusters / 8}, {depth: 1, first: clusters / 8, count: clusters / 32}}
}

// scatterStep returns a distance that visits each cluster once before it returns, if size is a power
// of two. The golden section keeps successive ones far apart; qemu-img takes less than 2 GiB.
func scatterStep(size int64) int64 {
	return (min(size, 2<<30)/clusterSize*618/1000 | 1) * clusterSize
}

var benchResult = regexp.MustCompile(`Run completed in ([0-9.]+) seconds`)

// run returns the writes a second. The client is the same for iSCSI and NBD, and its cache mode sets
// FUA on every write.
func (b firstBurst) run(ctx context.Context, url string, size int64) (float64, error) {
	step := scatterStep(size)
	output, err := lab.Run(ctx, "qemu-img", "bench", "-w", "-f", "raw", "-t", "directsync", "--pattern=90",
		"-s", fmt.Sprint(smallBlock), "-S", fmt.Sprint(step), "-o", fmt.Sprint(b.first*step%size),
		"-c", fmt.Sprint(b.count), "-d", fmt.Sprint(b.depth), url)
	if err != nil {
		return 0, err
	}
	match := benchResult.FindStringSubmatch(output)
	if match == nil {
		return 0, fmt.Errorf("qemu-img bench tells no time: %q", output)
	}
	seconds, err := strconv.ParseFloat(match[1], 64)
	return float64(b.count) / seconds, err
}

// measureBesideQEMU compares first writes after a snapshot with those to a qcow2 overlay on the
// volume's own XFS. Each writer has a new image or overlay in each round.
func (r *agingRun) measureBesideQEMU(ctx context.Context) error {
	size := r.size / 2
	n, err := r.startNode(ctx, 4*size)
	if err != nil {
		return err
	}
	base, err := n.freshImage(ctx, "base", size)
	if err != nil {
		return err
	}
	if err := base.close(ctx); err != nil {
		return err
	}
	if err := r.countFirstWrites(ctx, base); err != nil || r.countsOnly {
		return err
	}
	writers, samples := append([]string{defaultUnitWriter, smallUnitWriter}, qemuModes...), SampleSet{}
	rounds := 3 * r.rounds // a burst at depth 1 lasts under a second, so it varies with the disk's flushes
	for round := range rounds {
		fmt.Fprintf(os.Stderr, "first writes: round %d of %d\n", round+1, rounds)
		for i := range writers {
			name := writers[(round+i)%len(writers)]
			err := r.withWriter(ctx, name, base, func(url string) error {
				for _, burst := range firstBursts(size) {
					rate, err := burst.run(ctx, url, size)
					if err != nil {
						return err
					}
					samples.add(Workload{Depth: burst.depth}, name, Sample{IOPS: rate})
				}
				return nil
			})
			if err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
		}
	}
	for _, name := range writers {
		var rates []float64
		for _, sample := range samples[Workload{Depth: 1}][name] {
			rates = append(rates, sample.IOPS)
		}
		fmt.Fprintf(os.Stderr, "first writes a second at depth 1, by round, %s: %.0f\n", name, rates)
	}
	results := samples.medians()
	for _, burst := range firstBursts(size) {
		r.addFirstWrites(burst.depth, results[Workload{Depth: burst.depth}])
	}
	return nil
}

// firstWriteBars bound what one first write costs the disk. They allow the level of depth 1, where nothing is batched:
// the unit is read once and written once, and one more request or flush for each write misses a bar.
var firstWriteBars = struct{ readKiB, writtenKiB, requests, flushes figureBar }{
	atMost(66), atMost(88), atMost(5.75), atMost(3.5),
}

// countFirstWrites adds the disk's work for each first write after a snapshot, which decides their rate.
func (r *agingRun) countFirstWrites(ctx context.Context, base agingImage) error {
	return withSnapshot(ctx, base, clusterSize, func(url string) error {
		for _, burst := range firstBursts(base.size) {
			c, err := lab.CountRequests(func() error { return errorOf(burst.run(ctx, url, base.size)) }, base.node.device)
			if err != nil {
				return err
			}
			add := func(name string, total int64, bar figureBar) {
				r.table.add(fmt.Sprintf("first write at depth %d: %s", burst.depth, name),
					float64(total)/float64(burst.count), bar, "%d for %d writes", total, burst.count)
			}
			add("KiB read", c.BytesRead>>10, firstWriteBars.readKiB)
			add("KiB written", c.BytesWritten>>10, firstWriteBars.writtenKiB)
			add("disk reads and writes", c.Reads+c.Writes, firstWriteBars.requests)
			add("flushes", c.Flushes, firstWriteBars.flushes)
		}
		return nil
	})
}

func (r *agingRun) addFirstWrites(depth int, rates map[string]Sample) {
	best := qemuModes[0]
	for _, mode := range qemuModes {
		if rates[mode].IOPS > rates[best].IOPS {
			best = mode
		}
	}
	mine, small, theirs := rates[defaultUnitWriter].IOPS, rates[smallUnitWriter].IOPS, rates[best].IOPS
	label := fmt.Sprint("first writes at depth ", depth)
	r.table.add(label+" ÷ QEMU", mine/theirs, atLeast(1), "%.0f ÷ %.0f a second, aio=%s", mine, theirs, best)
	r.table.add(label+" ÷ unit 4 KiB", mine/small, noBar, "%.0f ÷ %.0f a second", mine, small)
}

// withWriter calls fn with the URL of a disk that has the content of base, and must keep its old blocks.
func (r *agingRun) withWriter(ctx context.Context, name string, base agingImage, fn func(url string) error) error {
	switch name {
	case defaultUnitWriter:
		return withSnapshot(ctx, base, clusterSize, fn)
	case smallUnitWriter:
		return withSnapshot(ctx, base, smallBlock, fn)
	}
	return r.withOverlay(ctx, base, name, fn)
}

func withSnapshot(ctx context.Context, base agingImage, unit int64, fn func(url string) error) error {
	n, im := base.node, base.node.image("written", base.size)
	for _, step := range []func() error{
		func() error { return n.setUnit(ctx, unit) },
		func() error { return errorOf(n.freshImage(ctx, "written", base.size)) }, // a clone would copy twice
		func() error { return im.finishedSnapshot(ctx, "first") },
		func() error { return fn(im.url()) },
		func() error { return im.close(ctx) },
		func() error { return im.deleteSnapshot(ctx, "first") },
		func() error { return n.api.DeleteImage(ctx, im.name, true) },
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// withOverlay has qemu-storage-daemon export an overlay over base's file. Lazy reference counts save
// it flushes, and lose no data.
func (r *agingRun) withOverlay(ctx context.Context, base agingImage, mode string, fn func(url string) error) error {
	overlay := filepath.Join(base.node.mount, "overlay.qcow2")
	_, err := lab.Run(ctx, "qemu-img", "create", "-f", "qcow2", "-o", "lazy_refcounts=on",
		"-F", "raw", "-b", base.file(), overlay)
	if err != nil {
		return err
	}
	port, err := lab.FreePort()
	if err != nil {
		return err
	}
	file := "driver=file,cache.direct=on,aio=" + mode
	p, err := r.lab.Start("qemu-storage-daemon",
		"--blockdev", file+",node-name=base-file,read-only=on,filename="+base.file(),
		"--blockdev", "driver=raw,node-name=base,read-only=on,file=base-file",
		"--blockdev", file+",node-name=overlay-file,filename="+overlay,
		"--blockdev", "driver=qcow2,node-name=disk,cache.direct=on,file=overlay-file,backing=base",
		"--nbd-server", fmt.Sprint("addr.type=inet,addr.host=127.0.0.1,addr.port=", port),
		"--export", "type=nbd,id=disk,node-name=disk,writable=on")
	if err != nil {
		return err
	}
	url := "nbd://" + net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) + "/disk"
	if err := awaitReady(p, func() error { return errorOf(lab.Run(ctx, "qemu-img", "info", url)) }); err != nil {
		return fmt.Errorf("qemu-storage-daemon: %w\n%s", err, p.Log())
	}
	return errors.Join(fn(url), p.Stop(), os.Remove(overlay))
}
