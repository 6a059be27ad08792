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

// Waiting requests hold buffers that all LUNs share, so a slow source may take only a part of them. Further requests
// get BUSY.
const (
	temporaryPoolShare   = 8
	maxTemporaryRequests = 256
)

// TemporaryTarget serves one LUN whose source may block.
type TemporaryTarget struct {
	Name string
	svc  *Service
	disk *queuedDisk
}

// TemporaryInitiators returns the initiators that a list of initiators, hosts and host groups stands for.
func (svc *Service) TemporaryInitiators(ctx context.Context, allow []string) (initiators []string, _ error) {
	for _, name := range allow {
		if iscsi.ValidName(strings.ToLower(name)) == nil {
			initiators = append(initiators, name)
			continue
		}
		members, err := svc.initiatorsOfHost(ctx, name)
		if err != nil {
			return nil, err
		}
		initiators = append(initiators, members...)
	}
	if len(initiators) == 0 || len(initiators) > records.MaxAllow {
		return nil, api.Errorf(api.Invalid, "name 1 to %d initiators that may log in", records.MaxAllow)
	}
	return initiators, nil
}

// initiatorsOfHost prefers a host to a host group of the same name, since that admits fewer initiators.
func (svc *Service) initiatorsOfHost(ctx context.Context, name string) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, operation.DatabaseTimeout)
	defer cancel()
	hosts, err := svc.deps.Exports.deps.DB.HostDirectory(ctx)
	if err != nil {
		return nil, operation.APIError(err)
	}
	entry := cmp.Or(hosts.Find(records.KindHost, name), hosts.Find(records.KindGroup, name))
	if entry == nil {
		return nil, api.Errorf(api.Invalid, "%.80q is not an initiator name, a host or a host group", name).
			WithHint("see `lunarctl host list`")
	}
	return hosts.Initiators(entry), nil
}

// AddTemporary offers a target to the result of TemporaryInitiators. chap may be nil. The caller must call Serve.
func (svc *Service) AddTemporary(
	id string, size int64, initiators []string, chap *api.AttachmentCHAP, readOnly bool,
) (*TemporaryTarget, error) {
	if svc.deps.Witness {
		return nil, errWitness
	}
	policy := &iscsi.Policy{Initiators: []string{}}
	if chap != nil {
		policy.CHAP = &iscsi.Credentials{User: chap.User, Secret: []byte(chap.Secret),
			MutualUser: chap.MutualUser, MutualSecret: []byte(chap.MutualSecret)}
	}
	for _, name := range initiators {
		policy.Initiators = append(policy.Initiators, strings.ToLower(name))
	}
	tbl := svc.deps.Exports
	t := &TemporaryTarget{temporaryPrefix + id, svc, &queuedDisk{
		table: tbl, size: size, requests: make(chan queuedRequest, maxTemporaryRequests),
	}}
	identity := records.NewDiskID()
	naa, _ := hex.DecodeString(identity.NAA) // it was just made
	lu, err := scsi.NewLogicalUnit(t.disk,
		scsi.UnitOptions{NAA: naa, Serial: identity.Serial, ReadOnly: readOnly, PhysicalBlock: layout.Sector})
	if err != nil {
		return nil, err
	}
	target := scsi.NewTarget(t.Name,
		scsi.TargetOptions{Buffers: tbl.deps.Engine.Pool(), Log: tbl.deps.Log, Post: tbl.post})
	if err := cmp.Or(lu.SetPortGroups(portGroups(tbl.ownGroup(), scsi.ActiveOptimized)), target.Map(0, lu)); err != nil {
		return nil, err
	}
	return t, svc.deps.Front.AddTarget(iscsi.Export{Name: t.Name, Target: target, Access: policy})
}

func (tbl *Table) ownGroup() uint16 {
	if m := tbl.deps.Membership.Current(); m != nil && m.Shared {
		return tbl.deps.DB.Number()
	}
	return iscsi.DefaultGroup
}

// CheckUnused refuses while a host is logged in.
func (t *TemporaryTarget) CheckUnused() error { return t.svc.checkLoggedOutHere(t.Name) }

// Serve answers the requests one at a time until ctx ends, and then removes the target. Hosts see unix.ENOSPC from
// write as a lack of space, and every other failure as a medium error. A flush has no effect.
func (t *TemporaryTarget) Serve(ctx context.Context, read, write func(p []byte, off int64) error) {
	d := t.disk
	d.read, d.write = read, write
	context.AfterFunc(ctx, func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.closed = true
		close(d.requests)
	})
	for r := range d.requests {
		result := ctx.Err()
		if result == nil {
			result = r.run()
		}
		if errors.Is(result, unix.ENOSPC) {
			result = unix.ENOSPC
		} else if result != nil {
			result = unix.EIO
		}
		d.table.temporaryBytes.Add(-r.bytes)
		_ = d.table.post(r.lane, func() { r.done(result) }) // it fails only if the lane has ended
	}
	ending, cancel := context.WithTimeout(context.WithoutCancel(ctx), abortLimit)
	defer cancel()
	front := t.svc.deps.Front
	err := errors.Join(front.SetAccess(t.Name, &iscsi.Policy{Initiators: []string{}}),
		front.DropForbidden(ending, t.Name), front.RemoveTarget(ending, t.Name))
	if err != nil {
		d.table.deps.Log.Warn("a target was not removed cleanly", "target", t.Name, "error", err)
	}
}

// queuedDisk is a scsi.Backend that hands its requests to the goroutine of Serve.
type queuedDisk struct {
	table       *Table
	size        int64
	read, write func(p []byte, off int64) error // only for that goroutine

	mu       sync.Mutex // orders the sends to requests, which never block, and its closing
	closed   bool
	requests chan queuedRequest
}

type queuedRequest struct {
	lane  int
	bytes int64
	run   func() error
	done  func(error)
}

// Read implements scsi.Backend.
func (d *queuedDisk) Read(lane int, p []byte, off int64, done func(error)) {
	d.submit(queuedRequest{lane, int64(len(p)), func() error { return d.read(p, off) }, done})
}

// Write implements scsi.Backend.
func (d *queuedDisk) Write(lane int, p []byte, off int64, _ bool, done func(error)) {
	d.submit(queuedRequest{lane, int64(len(p)), func() error { return d.write(p, off) }, done})
}

// CompareAndWrite implements scsi.Backend.
func (d *queuedDisk) CompareAndWrite(lane int, expect, data []byte, off int64, _ bool, done func(int, error)) {
	miscompare := -1
	run := func() error {
		present := make([]byte, len(expect))
		if err := d.read(present, off); err != nil {
			return err
		}
		for i := range present {
			if present[i] != expect[i] {
				miscompare = i
				return nil
			}
		}
		return d.write(data, off)
	}
	d.submit(queuedRequest{lane, int64(len(expect) + len(data)), run, func(err error) { done(miscompare, err) }})
}

func (d *queuedDisk) submit(r queuedRequest) {
	var err error = unix.EBUSY
	waiting := d.table.temporaryBytes.Add(r.bytes) - r.bytes
	if waiting < d.table.deps.Engine.Pool().Size()/temporaryPoolShare {
		err = d.enqueue(r)
	}
	if err != nil {
		d.table.temporaryBytes.Add(-r.bytes)
		r.done(err)
	}
}

func (d *queuedDisk) enqueue(r queuedRequest) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.closed {
		return unix.EIO
	}
	select {
	case d.requests <- r:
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

// Unmap implements scsi.Backend. The LUN is not thin, so hosts cannot ask for it.
func (*queuedDisk) Unmap(_ int, _, _ int64, done func(error)) { done(unix.EROFS) }
