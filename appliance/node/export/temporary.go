package export

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/datapath/layout"
	"lunar/iscsi"
	"lunar/iscsi/scsi"
)

// temporaryPrefix begins the names of the targets that only one node has, and that the database lacks.
const temporaryPrefix = "iqn.2026-01.lunar.backup:"

// TemporaryID returns the ID of a TemporaryTarget's name.
func TemporaryID(target string) (id string, ok bool) {
	return strings.CutPrefix(target, temporaryPrefix)
}

// Waiting reads hold buffers that all LUNs share, so a slow source may take only a part of them. Further reads get
// BUSY.
const (
	temporaryPoolShare = 8
	maxTemporaryReads  = 256
)

// TemporaryTarget serves one read-only LUN whose source may block.
type TemporaryTarget struct {
	Name string
	svc  *Service
	disk *queuedDisk
}

// AddTemporary offers a target to some initiators. The caller must call Serve.
func (svc *Service) AddTemporary(id string, size int64, allow []string) (*TemporaryTarget, error) {
	if svc.witness {
		return nil, errWitness
	}
	if len(allow) == 0 || len(allow) > records.MaxAllow {
		return nil, api.Errorf(api.Invalid, "name 1 to %d initiators that may log in", records.MaxAllow)
	}
	policy := &iscsi.Policy{}
	for _, name := range allow {
		if err := iscsi.ValidName(strings.ToLower(name)); err != nil {
			return nil, operation.APIError(err)
		}
		policy.Initiators = append(policy.Initiators, strings.ToLower(name))
	}
	tbl := svc.table
	t := &TemporaryTarget{temporaryPrefix + id, svc, &queuedDisk{
		table: tbl, size: size, reads: make(chan queuedRead, maxTemporaryReads),
	}}
	identity := records.NewDiskID()
	naa, _ := hex.DecodeString(identity.NAA) // it was just made
	lu, err := scsi.NewLogicalUnit(t.disk,
		scsi.UnitOptions{NAA: naa, Serial: identity.Serial, ReadOnly: true, PhysicalBlock: layout.Sector})
	if err != nil {
		return nil, err
	}
	target := scsi.NewTarget(t.Name, scsi.TargetOptions{Buffers: tbl.engine.Pool(), Log: tbl.log, Post: tbl.post})
	if err := cmp.Or(lu.SetPortGroups(portGroups(tbl.ownGroup(), scsi.ActiveOptimized)), target.Map(0, lu)); err != nil {
		return nil, err
	}
	return t, svc.front.AddTarget(iscsi.Export{Name: t.Name, Target: target, Access: policy})
}

func (tbl *Table) ownGroup() uint16 {
	if m := tbl.membership.Current(); m != nil && m.Shared {
		return tbl.db.Number()
	}
	return iscsi.DefaultGroup
}

// CheckUnused refuses while a host is logged in.
func (t *TemporaryTarget) CheckUnused() error { return t.svc.checkLoggedOutHere(t.Name) }

// Serve answers the reads one at a time until ctx ends, and then removes the target.
func (t *TemporaryTarget) Serve(ctx context.Context, read func(p []byte, off int64) error) {
	d := t.disk
	context.AfterFunc(ctx, func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.closed = true
		close(d.reads)
	})
	for r := range d.reads {
		var result error
		if ctx.Err() != nil || read(r.p, r.off) != nil {
			result = unix.EIO
		}
		d.table.temporaryBytes.Add(-int64(len(r.p)))
		_ = d.table.post(r.lane, func() { r.done(result) }) // it fails only if the lane has ended
	}
	ending, cancel := context.WithTimeout(context.WithoutCancel(ctx), abortLimit)
	defer cancel()
	front := t.svc.front
	err := errors.Join(front.SetAccess(t.Name, &iscsi.Policy{Initiators: []string{}}),
		front.DropForbidden(ending, t.Name), front.RemoveTarget(ending, t.Name))
	if err != nil {
		d.table.log.Warn("a target was not removed cleanly", "target", t.Name, "error", err)
	}
}

// queuedDisk is a scsi.Backend that hands its reads to another goroutine.
type queuedDisk struct {
	table *Table
	size  int64

	mu     sync.Mutex // orders the sends to reads, which never block, and its closing
	closed bool
	reads  chan queuedRead
}

type queuedRead struct {
	lane int
	p    []byte
	off  int64
	done func(error)
}

// Read implements scsi.Backend.
func (d *queuedDisk) Read(lane int, p []byte, off int64, done func(error)) {
	n := int64(len(p))
	var err error = unix.EBUSY
	if waiting := d.table.temporaryBytes.Add(n) - n; waiting < d.table.engine.Pool().Size()/temporaryPoolShare {
		err = d.enqueue(queuedRead{lane, p, off, done})
	}
	if err != nil {
		d.table.temporaryBytes.Add(-n)
		done(err)
	}
}

func (d *queuedDisk) enqueue(r queuedRead) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.closed {
		return unix.EIO
	}
	select {
	case d.reads <- r:
		return nil
	default:
		return unix.EBUSY
	}
}

// Size implements scsi.Backend.
func (d *queuedDisk) Size() int64 { return d.size }

// Mapped implements scsi.Backend.
func (d *queuedDisk) Mapped(off int64) (bool, int64) { return true, d.size - off }

// Space implements scsi.Backend.
func (d *queuedDisk) Space() (used, free int64) { return d.size, 0 }

// Flush implements scsi.Backend.
func (*queuedDisk) Flush(_ int, done func(error)) { done(nil) }

// Write implements scsi.Backend.
func (*queuedDisk) Write(_ int, _ []byte, _ int64, _ bool, done func(error)) { done(unix.EROFS) }

// Unmap implements scsi.Backend.
func (*queuedDisk) Unmap(_ int, _, _ int64, done func(error)) { done(unix.EROFS) }

// CompareAndWrite implements scsi.Backend.
func (*queuedDisk) CompareAndWrite(_ int, _, _ []byte, _ int64, _ bool, done func(int, error)) {
	done(-1, unix.EROFS)
}
