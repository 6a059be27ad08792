package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"
)

// rowRun is one run of a row on one target.
type rowRun struct {
	*targetSet
	target  *Target
	load    Workload
	seconds float64
}

// rowMethod prepares a run and measures it.
type rowMethod func(rowRun, context.Context) (Sample, error)

// rowSide is one of the things that a row compares.
type rowSide struct {
	name   string
	target string    // that it uses, if that has another name
	method rowMethod // if it is not the row's
	local  bool      // it does not run on the slow disk
}

// benchRow compares lunard with its peers under one load.
type benchRow struct {
	name    string // if it is not the load's
	load    Workload
	method  rowMethod // nil is rowRun.plain
	mine    string    // the target that is judged, if it is not lunardName
	peers   []rowSide
	bars    []SpeedBar
	seconds float64 // the least length of a run
	rounds  int     // if it is not the number of -rounds
	local   bool    // it does not run on the slow disk
}

// benchSection is a group of rows that share their targets. Each section starts new targets on new disks.
type benchSection struct {
	name string
	targetShape
	// prepare, if not nil, runs on each lunard before the first row.
	prepare func(rowRun, context.Context) error
	local   bool // it does not run on the slow disk
	anyPeer bool // its rows suit every target of -peers, and not only other builds of lunard
	rows    []benchRow
}

// errBarMissed says that everything was measured, and that a goal was missed.
var errBarMissed = errors.New("a goal is missed")

// selectSections returns the sections with the requested rows, for each kind of disk. The rows have their full names,
// the sides that will run, and the bars of their disk.
func (o *benchOptions) selectSections(table []benchSection) (selected []benchSection) {
	for _, slow := range []bool{false, true} {
		for _, s := range table {
			rows := s.rows
			s.slow, s.rows = slow, nil
			for _, row := range rows {
				row.name = s.diskName() + "/" + s.name + "/" + cmp.Or(row.name, row.load.String())
				if slow && (s.local || row.local) || !o.only.MatchString(row.name) {
					continue
				}
				row.peers = o.selectPeers(s, row)
				row.bars = slices.DeleteFunc(slices.Clone(row.bars), func(b SpeedBar) bool { return b.slow != slow })
				s.rows = append(s.rows, row)
			}
			if len(s.rows) > 0 {
				selected = append(selected, s)
			}
		}
	}
	return selected
}

func (o *benchOptions) selectPeers(s benchSection, row benchRow) []rowSide {
	peers := slices.DeleteFunc(slices.Clone(row.peers), func(p rowSide) bool {
		return o.spdk == "" && peerFamily(p.name) == spdk || p.local && s.slow
	})
	for _, name := range o.peers {
		if s.anyPeer || s.cluster == nil && !s.startedByRows && isLunard(name) {
			peers = append(peers, rowSide{name: name})
		}
	}
	return peers
}

func isLunard(target string) bool {
	return target == lunardName || target == noCache || strings.HasPrefix(target, lunardName+"=")
}

// rowReport collects the outcomes of rows. A row that fails does not keep the others from running.
type rowReport struct {
	out      io.Writer
	verdicts []barVerdict
	failures error
}

// measure runs a row, and prints its result. start returns the run of a side on the target of that name.
func (r *rowReport) measure(ctx context.Context, row benchRow, rounds int, start func(string) (rowRun, error)) {
	result, err := row.measure(ctx, rounds, start)
	if err != nil {
		fmt.Fprintf(r.out, "%s\n  FAILED\n", row.name)
		r.failures = errors.Join(r.failures, fmt.Errorf("%s: %w", row.name, err))
		return
	}
	result.print(r.out, row.name, row.load)
	for _, bar := range row.bars {
		r.verdicts = append(r.verdicts, bar.judge(row.name, result))
	}
}

// finish prints the goals. A failure takes precedence over errBarMissed.
func (r *rowReport) finish() error {
	printVerdicts(r.out, r.verdicts)
	if r.failures == nil && anyMissed(r.verdicts) {
		return errBarMissed
	}
	return r.failures
}

// measure lets the sides take turns, so that noise affects all of them alike. Every second round reverses their order.
func (row benchRow) measure(ctx context.Context, rounds int, start func(string) (rowRun, error)) (rowResult, error) {
	sides := append([]rowSide{{name: cmp.Or(row.mine, lunardName)}}, row.peers...)
	runs, result := make([]rowRun, len(sides)), make(rowResult, len(sides))
	for i, side := range sides {
		run, err := start(cmp.Or(side.target, side.name))
		if err != nil {
			return nil, err
		}
		run.load, run.seconds = row.load, max(run.seconds, row.seconds)
		runs[i], result[i].name = run, side.name
	}
	for round := range cmp.Or(row.rounds, rounds) {
		for i := range sides {
			if round%2 == 1 {
				i = len(sides) - 1 - i
			}
			s, err := row.methodOf(sides[i])(runs[i], ctx)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", sides[i].name, err)
			}
			result[i].runs = append(result[i].runs, s)
		}
	}
	for _, side := range result {
		if medians(side.runs).IOPS == 0 { // any ratio to it would meet its goal
			return nil, fmt.Errorf("%s completed no command in most rounds", side.name)
		}
	}
	return result, nil
}

func (row benchRow) methodOf(side rowSide) rowMethod {
	switch {
	case side.method != nil:
		return side.method
	case row.method != nil:
		return row.method
	}
	return rowRun.plain
}

// compareTargets measures the sections one after another.
func compareTargets(ctx context.Context, o benchOptions, programs benchPrograms, sections []benchSection) error {
	report := rowReport{out: os.Stdout}
	for _, s := range sections {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		began := time.Now()
		fmt.Println()
		printColumns(os.Stdout)
		if err := s.measure(ctx, o, programs, &report); err != nil {
			report.failures = errors.Join(report.failures, fmt.Errorf("%s/%s: %w", s.diskName(), s.name, err))
		}
		fmt.Printf("%s/%s took %.0f s.\n", s.diskName(), s.name, time.Since(began).Seconds())
	}
	return report.finish()
}

func (s benchSection) measure(ctx context.Context, o benchOptions, p benchPrograms, report *rowReport) (err error) {
	set, err := openTargetSet(o, p, s.targetShape)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, set.close()) }()
	start := func(name string) (rowRun, error) {
		run := rowRun{targetSet: set, target: set.find(name), seconds: o.seconds}
		if run.target != nil {
			return run, nil
		}
		started, err := set.start(ctx, name)
		run.target = started
		if err == nil && s.prepare != nil && isLunard(name) {
			err = s.prepare(run, ctx)
		}
		if err != nil {
			set.broken = fmt.Errorf("start %s: %w", name, err)
		}
		return run, set.broken
	}
	for _, row := range s.rows {
		if report.measure(ctx, row, o.rounds, start); set.broken != nil || ctx.Err() != nil {
			return nil // the report has the failure
		}
	}
	if s.startedByRows {
		return nil
	}
	return printHugePages(os.Stdout, set.targets)
}
