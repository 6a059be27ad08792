package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

const (
	holdBar = 200 * time.Millisecond
	// afterDeletion is how long the load continues while XFS frees a snapshot's blocks and the
	// coordinator examines the image.
	afterDeletion = 8 * time.Second
	// maxLoadSeconds ends a client that is not stopped.
	maxLoadSeconds = 600
)

// measureHolds fragments an image, and prints the longest command of any initiator while snapshots
// of it are taken and deleted.
func (b *snapshotBench) measureHolds(ctx context.Context) error {
	image, client := b.lun(coordinatorNode), b.nodes[coordinatorNode].API
	if err := errors.Join(image.fill(ctx), image.snapshot(ctx)); err != nil {
		return err
	}
	// Each block of one half is written, in random order, and becomes an extent.
	if _, err := lab.Run(ctx, append([]string{b.client}, b.loads()[0].arguments(image.export.URLs[0], 0)...)...); err != nil {
		return err
	}
	take := func() error {
		request := api.CreateSnapshot{Images: []string{lab.ClusterImage}, Name: "second", Wait: true}
		_, err := client.CreateSnapshot(ctx, request)
		return err
	}
	var missed error
	for _, step := range []struct {
		name  string
		do    func() error
		after time.Duration
	}{
		{"no operation", func() error { return nil }, 2 * time.Second},
		{"take a snapshot", take, time.Second},
		{"delete an older snapshot", func() error { return b.deleteSnapshot(ctx, "first") }, afterDeletion},
		{"delete the last snapshot", func() error { return b.deleteSnapshot(ctx, "second") }, afterDeletion},
	} {
		extents, err := countExtents(filepath.Join(b.mount, filepath.Base(lab.ClusterImage)))
		if err != nil {
			return err
		}
		took, longest, err := b.underLoad(ctx, step.do, step.after)
		if err != nil {
			return fmt.Errorf("%s: %w", step.name, err)
		}
		fmt.Printf("%-25s %7d extents, took %5d ms, longest command %4d ms (bar %v)\n",
			step.name, extents, took.Milliseconds(), longest.Milliseconds(), holdBar)
		if longest >= holdBar {
			missed = errors.Join(missed, fmt.Errorf("%s: the bar is missed", step.name))
		}
	}
	return missed
}

// underLoad calls do while an initiator reads and another writes through each node. The load ends
// some time after do.
func (b *snapshotBench) underLoad(ctx context.Context, do func() error, after time.Duration) (took, longest time.Duration, err error) {
	loading, stop := context.WithCancel(ctx)
	var clients sync.WaitGroup
	var samples [4]Sample
	var errs [4]error
	for i := range samples {
		load := Workload{Write: i%2 == 0, Random: true, Block: 4 << 10, Depth: 8, Connections: 1}
		clients.Go(func() { samples[i], errs[i] = runUntilDone(loading, b.client, b.cluster.Nodes[i/2].URL(iqn), load) })
	}
	time.Sleep(time.Second) // logins and warm-up
	began := time.Now()
	err = do()
	took = time.Since(began)
	time.Sleep(after)
	stop()
	clients.Wait()
	for _, s := range samples {
		longest = max(longest, time.Duration(s.Max)*time.Microsecond)
	}
	return took, longest, errors.Join(append(errs[:], err, ctx.Err())...)
}

// runUntilDone runs the client until ctx ends and its commands have completed.
func runUntilDone(ctx context.Context, client, url string, load Workload) (Sample, error) {
	var output bytes.Buffer
	cmd := exec.CommandContext(ctx, client, load.arguments(url, maxLoadSeconds)...)
	cmd.Stdout, cmd.Stderr, cmd.WaitDelay = &output, os.Stderr, startLimit
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	if err := cmd.Run(); !errors.Is(err, context.Canceled) {
		return Sample{}, errors.Join(errors.New("the client did not run to the end"), err)
	}
	return parseClient(output.String())
}
