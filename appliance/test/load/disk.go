package load

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"lunar/iscsi/scsi"
)

// Path is a node's portal to the LUN.
type Path struct {
	Name   string // of the node
	Portal string // host:port
}

// Timeouts of an initiator.
const (
	commandLimit = 8 * time.Second        // per command and path; then the path counts as lost
	patientLimit = 45 * time.Second       // in its place, where no path is meant to fail
	noPathLimit  = 60 * time.Second       // without any path
	loginPause   = 100 * time.Millisecond // between two tries
)

// Disk is a LUN with several paths, of which the first is preferred. It uses a path until
// that is lost. It is not safe for concurrent use.
type Disk struct {
	// RetryPause is the wait before a refused command is repeated; at least a millisecond.
	RetryPause time.Duration

	target, name   string
	isid           uint32
	paths          []Path
	current        int
	session        *Session
	record         *LatencyLog
	retries        int           // commands resent after BUSY and the like
	pace           time.Duration // pause before each command
	limit          time.Duration // replaces commandLimit if set
	outage         time.Duration // replaces noPathLimit if it is longer
	failBackWanted atomic.Bool
}

// isids gives each disk of this process its own I_T nexus.
var isids atomic.Uint32

// NewDisk returns a disk that logs in at its first command.
func NewDisk(r *LatencyLog, target, name string, paths ...Path) *Disk {
	return &Disk{target: target, name: name, isid: isids.Add(1), paths: paths, record: r}
}

// Outlast makes commands wait through an outage of that length, and sets the pause before each command.
func (d *Disk) Outlast(outage, pace time.Duration) { d.outage, d.pace = outage, pace }

// Close ends the session.
func (d *Disk) Close() {
	if d.session != nil {
		d.session.Close()
		d.session = nil
	}
}

// CurrentNode returns the name of the node whose path is in use.
func (d *Disk) CurrentNode() string { return d.paths[d.current].Name }

// FailBack makes the next command use the preferred path. Any goroutine may call it.
func (d *Disk) FailBack() { d.failBackWanted.Store(true) }

// Do runs a command until a target has answered with GOOD, by any path. An error is an I/O error,
// or the end of ctx.
func (d *Disk) Do(ctx context.Context, kind OperationKind, cdb, out []byte, want int) ([]byte, error) {
	d.prepare()
	o := d.record.Begin(kind, d.CurrentNode())
	data, lost, err := d.do(ctx, o.Start, cdb, out, want)
	switch {
	case err != nil:
		d.record.Drop(o)
	case lost:
		d.record.End(o, PathLost, o.Path) // the one that was lost
	default:
		d.record.End(o, kind, d.CurrentNode())
	}
	return data, err
}

// prepare sleeps for the pace and carries out a pending FailBack.
func (d *Disk) prepare() {
	time.Sleep(d.pace)
	if d.failBackWanted.Swap(false) && d.current != 0 {
		d.Close()
		d.current = 0
	}
}

// do retries the command across paths and also reports whether it lost one.
func (d *Disk) do(ctx context.Context, start time.Time, cdb, out []byte, want int) (data []byte, lost bool, err error) {
	for {
		was := d.current
		if err := d.connect(ctx); err != nil {
			return nil, lost, err
		}
		lost = lost || d.current != was
		a, err := d.session.Do(cdb, out, want)
		switch {
		case errors.Is(err, ErrPath):
			lost = true
			d.nextPath()
			if ctx.Err() != nil {
				return nil, lost, ctx.Err()
			}
		case err != nil:
			return nil, lost, err
		case a.Status == scsi.Good:
			return a.Data, lost, nil
		case Unavailable(&a): // the path works, but its node cannot serve
			lost = true
			d.nextPath()
			d.pause(time.Since(start))
		case shouldRetry(&a):
			d.retries++
			d.pause(time.Since(start))
		default:
			return nil, lost, fmt.Errorf("I/O error through %s, command %02x, after %v: %w",
				d.CurrentNode(), cdb[0], time.Since(start).Round(time.Millisecond), a.Err())
		}
		if time.Since(start) > max(noPathLimit, d.outage) {
			return nil, lost, fmt.Errorf("command %02x has not ended within %v", cdb[0], max(noPathLimit, d.outage))
		}
	}
}

// Unavailable reports whether the node cannot serve at present. The command had no effect, and
// multipath would try another path.
func Unavailable(a *CommandResult) bool {
	return a.Status == scsi.CheckCondition && a.Sense == 0x02040C
}

// shouldRetry reports whether an initiator would resend the command.
func shouldRetry(a *CommandResult) bool {
	return a.Status == scsi.Busy || a.Status == scsi.TaskSetFull || a.Status == scsi.CheckCondition && a.Key() == keyUnitAttention
}

// nextPath closes the current path and selects the next.
func (d *Disk) nextPath() {
	d.Close()
	d.current = (d.current + 1) % len(d.paths)
}

func (d *Disk) connect(ctx context.Context) error {
	for start := time.Now(); d.session == nil; {
		s, err := TryLogin(ctx, d.paths[d.current].Portal, d.target, d.name, d.isid, cmp.Or(d.limit, commandLimit))
		if err == nil && len(d.paths) > 1 {
			err = s.DeclareMultipath()
		}
		if err == nil {
			d.session = s
			return nil
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if time.Since(start) > max(noPathLimit, d.outage) {
			return fmt.Errorf("no path within %v: %w", max(noPathLimit, d.outage), err)
		}
		d.nextPath()
		time.Sleep(loginPause / time.Duration(len(d.paths)))
	}
	return nil
}

// pause waits before a retry. The wait grows, so that retries do not starve a node that recovers,
// and adds at most 2 % to the time that a command is seen to take.
func (d *Disk) pause(waited time.Duration) {
	time.Sleep(max(time.Millisecond, d.RetryPause, waited/50))
}
