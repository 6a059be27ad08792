package main

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

// The load on the remote API.
const (
	apiClients = 100
	apiRate    = 500 // requests a second, of all clients
	apiImages  = 50
	apiTargets = 10
	minShare   = 0.95 // of both rates, for a run to count
)

// apiBench is a node on which to measure what other work costs the machines.
type apiBench struct {
	benchOptions
	priority string // engine.priority
	lab      *lab.Lab
	client   string
	export   *lab.Export
	callers  []*apiCaller
}

// measureAPI compares a node whose lanes have the normal priority with one whose lanes are raised.
func measureAPI(ctx context.Context, o benchOptions, l *lab.Lab, client string) error {
	var nodes []*apiBench
	for _, priority := range []string{"normal", "raised"} {
		b := &apiBench{benchOptions: o, priority: priority, lab: l, client: client}
		if err := b.setUp(ctx); err != nil {
			return err
		}
		nodes = append(nodes, b)
	}
	if err := nodes[0].reportCost(ctx); err != nil {
		return err
	}
	var errs []error
	for _, write := range []bool{false, true} {
		load := Workload{Write: write, Random: true, Block: 4 << 10, Depth: 32, Connections: 8}
		if o.only.MatchString(load.String()) {
			errs = append(errs, comparePriorities(ctx, nodes, load))
		}
	}
	return errors.Join(errs...)
}

func (b *apiBench) setUp(ctx context.Context) error {
	device, err := b.lab.Loop(b.priority+"-disk", deviceSize)
	if err != nil {
		return err
	}
	node, err := b.lab.Lunard(ctx, lab.Config{
		Name: b.priority, Extra: fmt.Sprintf("[api]\naddress = '127.0.0.1:0'\n[engine]\npriority = %q\n", b.priority),
	})
	if err != nil {
		return err
	}
	if _, err := node.ExpectPriority(b.priority); err != nil {
		return err
	}
	if b.export, err = node.ServeImage(ctx, device.Path, fmt.Sprint(imageSize), iqn); err != nil {
		return err
	}
	local := api.NewClient(node.Socket)
	defer local.Close()
	for i := range apiImages {
		image, err := local.CreateImage(ctx, api.CreateImage{Image: fmt.Sprintf("Volume1/vm-%d.img", i), Size: 16 << 20})
		if err == nil && i < apiTargets {
			_, err = local.AttachImage(ctx, image.Name(), api.AttachImage{AttachedHost: api.AttachedHost{Initiator: iqn}})
		}
		if err != nil {
			return err
		}
	}
	if err := fill(ctx, b.client, &Target{Name: lunardName, Export: b.export}); err != nil {
		return err
	}
	for i := range apiClients {
		caller, err := newAPICaller(ctx, local, i)
		if err != nil {
			return err
		}
		b.callers = append(b.callers, caller)
	}
	return nil
}

// reportCost prints lunard's CPU time for a request while there is no I/O.
func (b *apiBench) reportCost(ctx context.Context) error {
	const seconds = 4
	before, err := cpuSeconds(b.export.Target.PID())
	if err != nil {
		return err
	}
	stop := startCallers(ctx, b.callers)
	time.Sleep(seconds * time.Second)
	rate, callErr := stop()
	after, err := cpuSeconds(b.export.Target.PID())
	fmt.Printf("%.0f requests/s alone: %.0f µs of lunard's CPU time each\n", rate, (after-before)*1e6/(rate*seconds))
	return errors.Join(callErr, err)
}

// otherWork is what runs beside the I/O.
type otherWork string

const (
	noWork    otherWork = "alone"
	apiWork   otherWork = "beside requests"
	busyLoops otherWork = "beside busy loops" // one per CPU, as when a backup compresses
)

// apiSeries is the runs of one node beside one kind of work.
type apiSeries struct {
	node             *apiBench
	work             otherWork
	p99, iops, rates []float64
}

// comparePriorities runs a load at half of its full rate, in turns on each node beside each kind of work.
func comparePriorities(ctx context.Context, nodes []*apiBench, load Workload) error {
	first := nodes[0]
	full, err := measure(ctx, first.client, first.export, load, 2*first.seconds)
	if err != nil {
		return err
	}
	var all []*apiSeries
	for _, work := range []otherWork{noWork, apiWork, busyLoops} {
		for _, b := range nodes {
			all = append(all, &apiSeries{node: b, work: work})
		}
	}
	for round := range first.rounds {
		for i := range all { // so that none is always first
			if err := all[(round+i)%len(all)].run(ctx, load, full.IOPS/2); err != nil {
				return err
			}
		}
	}
	fmt.Printf("%s, at half of %.0f IOPS\n", load, full.IOPS)
	for same := range slices.Chunk(all, len(nodes)) {
		fmt.Printf("  %s: p99 raised ÷ normal = %.2f\n", same[0].work, middle(same[1].p99)/middle(same[0].p99))
		for _, series := range same {
			err = errors.Join(err, series.report(full.IOPS/2))
		}
	}
	return err
}

// report prints the series. It fails if it fell short of its pace, unless busy loops took the CPUs.
func (s *apiSeries) report(pace float64) error {
	iops, rate := middle(s.iops), middle(s.rates)
	fmt.Printf("    %s: %.0f IOPS, %.0f requests/s, p99 %.0f µs of %.0f\n",
		s.node.priority, iops, rate, middle(s.p99), s.p99)
	if s.work != busyLoops && iops < minShare*pace || s.work == apiWork && rate < minShare*apiRate {
		return fmt.Errorf("%s, %s: %.0f IOPS and %.0f requests/s are too few", s.node.priority, s.work, iops, rate)
	}
	return nil
}

func middle(v []float64) float64 { return slices.Sorted(slices.Values(v))[len(v)/2] }

// run measures a load once, at a fixed rate. The client is raised for both nodes, since a node's work does not
// delay a real host.
func (s *apiSeries) run(ctx context.Context, load Workload, iops float64) error {
	b := s.node
	stop, err := b.startWork(ctx, s.work)
	if err != nil {
		return err
	}
	load.Rate = int(iops)
	output, err := lab.Run(ctx, slices.Concat([]string{"nice", "-n", "-10", b.client},
		load.arguments(b.export.URLs[0], b.seconds))...)
	rate, workErr := stop()
	if err := errors.Join(err, workErr); err != nil {
		return err
	}
	sample, err := parseClient(output)
	s.p99, s.iops, s.rates = append(s.p99, sample.P99), append(s.iops, sample.IOPS), append(s.rates, rate)
	return err
}

// startWork starts other work. stop returns the requests a second that it made.
func (b *apiBench) startWork(ctx context.Context, work otherWork) (stop func() (float64, error), err error) {
	if work == apiWork {
		return startCallers(ctx, b.callers), nil
	}
	var loops []*lab.Process
	for work == busyLoops && len(loops) < runtime.NumCPU() {
		loop, err := b.lab.Start("sh", "-c", "while :; do :; done")
		if err != nil {
			return nil, err // the lab ends the others
		}
		loops = append(loops, loop)
	}
	return func() (float64, error) {
		for _, loop := range loops {
			loop.Kill()
		}
		return 0, nil
	}, nil
}
