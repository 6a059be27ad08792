package elections

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// VolumeHold announces an operation on a volume, such as a repair, that every node must respect. It
// expires with its owner's session.
type VolumeHold struct {
	Reason      string    `json:"reason"`             // at most one hold per volume and reason
	Redirect    bool      `json:"redirect,omitempty"` // all nodes' I/O goes through the coordinator
	Operation   string    `json:"operation"`          // description for users
	Node        string    `json:"node"`               // the owner
	Incarnation uint64    `json:"incarnation"`
	Since       time.Time `json:"since"`
	Backup      *Backup   `json:"backup,omitempty"` // set if the operation is a backup

	created int64 // CreateRevision of its key
}

// copyHolds fills v.Holds.
func (p *electionState) copyHolds(v *View) {
	v.Holds = map[string]map[string]VolumeHold{}
	for name, h := range p.holds {
		volume, reason, _ := strings.Cut(name, "/")
		if v.Holds[volume] == nil {
			v.Holds[volume] = map[string]VolumeHold{}
		}
		v.Holds[volume][reason] = h
	}
}

// HoldHandle is a VolumeHold that this node owns.
type HoldHandle struct {
	VolumeHold
	Volume string

	db  *Client
	inc *incarnationState
}

// Lost returns a channel that is closed when the session that took the hold has ended. Other nodes
// no longer respect the hold then.
func (h *HoldHandle) Lost() <-chan struct{} { return h.inc.lost }

// Hold places a hold on a volume; the caller sets h.Reason, Redirect and Operation. It returns
// ErrInUse, naming the owner, if a hold with that reason exists, and ErrNotFound for an unknown
// volume.
func (c *Coordinators) Hold(ctx context.Context, volume string, h VolumeHold) (*HoldHandle, error) {
	l := c.session.current()
	if l == nil {
		return nil, fmt.Errorf("cluster: hold volume %s: %w", volume, ErrSessionLost)
	}
	h.Node, h.Incarnation, h.Since = c.db.kv.Node, l.incarnation, time.Now().UTC()
	held := &HoldHandle{VolumeHold: h, Volume: volume, db: c.db, inc: l}
	if err := c.db.kv.Retry(ctx, held.acquire); err != nil {
		return nil, fmt.Errorf("cluster: hold volume %s: %w", volume, err)
	}
	return held, nil
}

func (h *HoldHandle) key() string { return store.HoldKeys + h.Volume + "/" + h.Reason }

// acquire makes one attempt. It recognises a hold that an earlier attempt has placed.
func (h *HoldHandle) acquire(ctx context.Context) error {
	op, err := store.PutOpWith(h.key(), &h.VolumeHold, clientv3.WithLease(h.inc.lease))
	if err != nil {
		return err
	}
	session, volume := store.SessionKeys+h.db.kv.Node, store.VolumeKeys+h.Volume
	resp, err := h.db.kv.Etcd.Txn(ctx).
		If(store.Absent(h.key()), store.Present(volume), store.CreatedAt(session, h.inc.revision)).Then(op).
		Else(clientv3.OpGet(h.key()), clientv3.OpGet(session), clientv3.OpGet(volume, clientv3.WithCountOnly())).Commit()
	switch {
	case leaseGone(err):
		return ErrSessionLost
	case err != nil:
		return store.Unavailable(err)
	case resp.Succeeded:
		h.created = resp.Header.Revision
		return nil
	}
	if there := resp.Responses[0].GetResponseRange().Kvs; len(there) > 0 {
		return h.checkExisting(there[0])
	}
	if resp.Responses[2].GetResponseRange().Count == 0 {
		return store.ErrNotFound
	}
	return refusalReason(resp.Responses[1].GetResponseRange().Kvs, h.inc)
}

func (h *HoldHandle) checkExisting(kv *mvccpb.KeyValue) error {
	other, err := store.Decode[VolumeHold](kv)
	if err != nil {
		return err
	}
	o := other.Value
	if o.Node == h.Node && o.Incarnation == h.Incarnation && o.Since.Equal(h.Since) {
		h.created = kv.CreateRevision
		return nil
	}
	return fmt.Errorf("%w: %s on node %s since %s (%s)", store.ErrInUse, o.Operation, o.Node, o.Since.Format(time.TimeOnly), o.Reason)
}

// Release ends the hold. It succeeds if the hold has ended already.
func (h *HoldHandle) Release(ctx context.Context) error {
	err := h.db.kv.Retry(ctx, func(ctx context.Context) error {
		_, err := h.db.kv.Commit(ctx, []clientv3.Cmp{store.CreatedAt(h.key(), h.created)}, clientv3.OpDelete(h.key()))
		return err
	})
	if err != nil {
		return fmt.Errorf("cluster: end the hold of volume %s: %w", h.Volume, err)
	}
	return nil
}

// EndHold ends a hold of this node for which there is no HoldHandle. h must come from a View.
func (c *Coordinators) EndHold(ctx context.Context, volume string, h VolumeHold) error {
	if h.Node != c.db.kv.Node {
		return errors.New("cluster: the hold belongs to another node")
	}
	return (&HoldHandle{VolumeHold: h, Volume: volume, db: c.db}).Release(ctx)
}

// BackupPrefix begins the names of the snapshots that backups take for themselves.
const BackupPrefix = "backup-"

// Backup describes a running backup to the other nodes.
type Backup struct {
	ID       string        `json:"id"`              // 8 hex digits
	Snapshot string        `json:"snapshot"`        // the snapshot that it takes
	Since    string        `json:"since,omitempty"` // base snapshot of an incremental backup
	To       string        `json:"to,omitempty"`    // the destination of a `backup run`
	Ends     time.Time     `json:"ends,omitzero"`   // the backup ends by this time at the latest
	Wait     time.Duration `json:"wait,omitempty"`  // has no effect; the API reports it
}

// Served returns the name of the snapshot that tools read.
func (b *Backup) Served() string { return BackupPrefix + b.ID }

// Uses reports whether the backup needs a snapshot. The names of a destination's snapshots differ
// only in the ID at their end.
func (b *Backup) Uses(snapshot string) bool {
	if b.To != "" {
		return strings.HasPrefix(snapshot, strings.TrimSuffix(b.Snapshot, b.ID))
	}
	return snapshot == b.Snapshot || snapshot == b.Since || snapshot == b.Served()
}
