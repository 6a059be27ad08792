package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/internal/hugepages"
)

// fioPlain is fio without O_DSYNC. It is the peer for reads and for overwrites of unshared blocks,
// for which lunard does not promise a cache flush either.
const fioPlain = "fio"

const fioDsync = "fio-dsync"

// benchImage is a sparse image that is written by a client of lunard or by fio.
type benchImage interface {
	// fill writes all of it once.
	fill(ctx context.Context) error
	// snapshot lets a second file share all of its blocks.
	snapshot(ctx context.Context) error
	write(ctx context.Context, l Workload, seconds float64) (Sample, error)
}

// lunImage is an image of lunard.
type lunImage struct {
	client string
	node   *lab.Lunard
	export *lab.Export
	unit   int // see benchOptions
}

func (l *lunImage) fill(ctx context.Context) error {
	_, err := measure(ctx, l.client, l.export, wholeLUN, 0)
	return err
}

// overrideUnit sets the volume's allocation unit, unless unit is 0.
func overrideUnit(ctx context.Context, node *lab.Lunard, unit int) error {
	if unit == 0 {
		return nil
	}
	return node.Script(ctx, "volume set Volume1 --allocation-unit "+strconv.Itoa(unit))
}

func (l *lunImage) snapshot(ctx context.Context) error {
	const take = "snapshot create Volume1/disk.img --name first"
	version, err := api.NewClient(l.node.Socket).Version(ctx)
	if err == nil {
		err = l.node.UseReflinks(ctx, lab.ClusterVolume) // to share blocks, as fio's file does
	}
	if err != nil {
		return err
	}
	if !slices.Contains(version.Features, api.FeatureAllocationUnit) { // such a release copies blocks, and waits
		return l.node.Script(ctx, take)
	}
	if err := overrideUnit(ctx, l.node, l.unit); err != nil {
		return err
	}
	return l.node.Script(ctx, take+" --wait")
}

func (l *lunImage) write(ctx context.Context, load Workload, seconds float64) (Sample, error) {
	return measure(ctx, l.client, l.export, load, seconds)
}

// fioImage is an image that fio writes.
type fioImage struct {
	path  string
	size  int64
	dsync bool // O_DSYNC: a write is answered when it is durable
	aio   bool // Linux AIO, as most programs use, in place of io_uring
}

func (f *fioImage) fill(ctx context.Context) error {
	_, err := f.fio(ctx, "--rw=write", "--bs=1m", "--iodepth=8")
	return err
}

func (f *fioImage) snapshot(ctx context.Context) error {
	clone := []string{"cp", "--reflink=always", "--remove-destination", f.path, f.path + ".snapshot"}
	if _, err := lab.Run(ctx, clone...); err != nil {
		return err
	}
	_, err := lab.Run(ctx, "sync", "-f", f.path)
	return err
}

// write runs fio on the load's part of the file. Without time_based fio takes no block twice, and
// ends early when none is left.
func (f *fioImage) write(ctx context.Context, load Workload, seconds float64) (Sample, error) {
	args := []string{
		"--rw=randwrite", fmt.Sprint("--bs=", load.Block), fmt.Sprint("--iodepth=", load.Depth),
		fmt.Sprint("--offset=", load.Offset), fmt.Sprint("--size=", load.Size),
		fmt.Sprintf("--ramp_time=%dms", warmUp(seconds).Milliseconds()),
		fmt.Sprintf("--runtime=%.0fms", seconds*1000),
	}
	if f.dsync {
		args = append(args, "--sync=dsync")
	}
	return f.fio(ctx, args...)
}

// run is what a target does to the file under load, without the network: one thread keeps the
// commands of all connections under way, with registered buffers and in batches. The file is not
// registered: the kernel would release it only some time after fio's end, and keep the mount busy.
func (f *fioImage) run(ctx context.Context, load Workload, seconds float64) (Sample, error) {
	pattern, depth := load.verb(), load.Depth*load.Connections
	if load.Random {
		pattern = "rand" + pattern
	}
	engine := "--fixedbufs"
	if f.aio {
		engine = "--ioengine=libaio"
	}
	return f.fio(ctx, "--rw="+pattern, fmt.Sprint("--bs=", load.Block), fmt.Sprint("--iodepth=", depth),
		fmt.Sprint("--iodepth_batch_submit=", depth), fmt.Sprint("--iodepth_batch_complete_max=", depth),
		engine, "--norandommap", "--time_based",
		fmt.Sprintf("--ramp_time=%dms", warmUp(seconds).Milliseconds()), fmt.Sprintf("--runtime=%.0fms", seconds*1000))
}

func (f *fioImage) fio(ctx context.Context, args ...string) (Sample, error) {
	output, err := lab.Run(ctx, append([]string{
		"env", hugepages.FioEnv, "fio", hugepages.FioFlag,
		"--name=image", "--filename=" + f.path, "--ioengine=io_uring", "--direct=1", "--lat_percentiles=1",
		"--fallocate=none", "--output-format=json", fmt.Sprint("--size=", f.size),
	}, args...)...)
	if err != nil {
		return Sample{}, err
	}
	return parseFio([]byte(output))
}

// fioFigures is what fio reports of one direction.
type fioFigures struct {
	IOPS  float64 `json:"iops"`
	Total float64 `json:"total_ios"`
	// Latency includes the submission, as that of the iSCSI clients does.
	Latency struct {
		Percentile map[string]float64 `json:"percentile"` // nanoseconds
	} `json:"lat_ns"`
}

// parseFio extracts the statistics of fio's only job, which either writes or reads.
func parseFio(output []byte) (Sample, error) {
	var report struct {
		Jobs []struct{ Read, Write fioFigures }
	}
	if err := json.Unmarshal(output, &report); err != nil {
		return Sample{}, fmt.Errorf("fio's report: %w", err)
	}
	if len(report.Jobs) != 1 || report.Jobs[0].Write.Total+report.Jobs[0].Read.Total == 0 {
		return Sample{}, errors.New("fio's report: no I/O")
	}
	w := report.Jobs[0].Write
	if w.Total == 0 {
		w = report.Jobs[0].Read
	}
	return Sample{
		IOPS: w.IOPS, Completed: w.Total,
		P50: w.Latency.Percentile["50.000000"] / 1000, P99: w.Latency.Percentile["99.000000"] / 1000,
	}, nil
}
