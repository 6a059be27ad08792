package backup

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/clock"
)

// pathSnapshotCalls is the peer route by which a backup on any node reaches the coordinator.
const pathSnapshotCalls = "/node/v1/backup-snapshots"

// Limits of a snapshotCall.
const (
	coordinatorWait  = time.Minute // while the volume has no coordinator that answers
	coordinatorRetry = 200 * time.Millisecond
	snapshotCallTime = 5 * time.Minute // without progress
	maxSnapshotMap   = 1 << 30         // bytes of JSON
)

// snapshotRef names an image of a snapshot. Paths need not be UTF-8, which JSON's strings are.
type snapshotRef struct {
	Name string
	Path []byte
	ID   protocol.ImageID
}

func refOf(s protocol.Snapshot) snapshotRef { return snapshotRef{s.Name, []byte(s.Path), s.ID} }

func (r snapshotRef) snapshot() protocol.Snapshot {
	return protocol.Snapshot{Name: r.Name, Path: string(r.Path), ID: r.ID}
}

// snapshotCall asks for Coordinator.MapAroundChanges, with CopyTo for CopySnapshot, or with Sample for
// SampleSnapshot. All can be repeated.
type snapshotCall struct {
	VolumeID    string
	Image, Base snapshotRef
	CopyTo      string
	DataUnit    int64 `json:",omitempty"`
	Sample      bool  `json:",omitempty"`
}

// snapshotAnswer is the result of a snapshotCall.
type snapshotAnswer struct {
	coordinator.SnapshotMap
	Sample layout.Sample `json:",omitzero"`
}

// files returns the files whose progress is that of the call, or nil for the copy of a whole snapshot.
func (call snapshotCall) files() []protocol.ImageID {
	if call.CopyTo != "" {
		return nil
	}
	return []protocol.ImageID{call.Image.ID, call.Base.ID}
}

// awaitFinished waits for those of the images that were listed as unfinished. A snapshotCall would wait for
// them too, but fails with api.Full if one stalls, which a run would take for a full destination.
func (b *activeBackup) awaitFinished(ctx context.Context, images ...protocol.Snapshot) error {
	unfinished := map[protocol.ImageID]bool{}
	for _, s := range images {
		if s.Unfinished {
			unfinished[s.ID] = true
		}
	}
	if len(unfinished) == 0 {
		return nil
	}
	return b.withAttachment(func(att *volumes.Attachment) error {
		return att.IO.AwaitSnapshots(ctx, func(s protocol.Snapshot) bool { return unfinished[s.ID] })
	})
}

// callCoordinator runs call on the volume's coordinator, and follows it if it moves.
func (svc *Service) callCoordinator(
	ctx context.Context, v *volumes.Volume, call snapshotCall,
) (out snapshotAnswer, err error) {
	ctx, cancel := v.WithProgressLimit(ctx, snapshotCallTime, call.files()...)
	defer cancel()
	call.VolumeID = v.ID
	for end := (time.Time{}); ; {
		if peer, absent := svc.peers.Find(svc.failover.CoordinatorName(v)); absent != nil {
			out, err = svc.serveSnapshotCall(ctx, call)
		} else if resp, failed := svc.peers.Stream(ctx, peer, pathSnapshotCalls, call); failed != nil {
			err = failed
		} else {
			out, err = readSnapshotMap(peer.Name, resp)
			_ = resp.Body.Close()
		}
		if end.IsZero() { // from the first failure, which may come after long work
			end = time.Now().Add(coordinatorWait)
		}
		code := api.CodeOf(err)
		if call.Sample && code == api.Failed { // a hint is not worth the wait
			return out, err
		}
		if err == nil || code != api.Unavailable && code != api.Failed || time.Now().After(end) || clock.Sleep(ctx, coordinatorRetry) != nil {
			return out, err
		}
	}
}

func readSnapshotMap(node string, resp *http.Response) (out snapshotAnswer, err error) {
	if resp.StatusCode != http.StatusOK {
		return out, peers.ReadResponse(node, resp, nil)
	}
	body := &io.LimitedReader{R: resp.Body, N: maxSnapshotMap}
	if err = json.NewDecoder(body).Decode(&out); err != nil && body.N == 0 {
		return out, api.Errorf(api.Refused, "%v for a backup on this node", coordinator.ErrTooManyRanges).
			WithHint("run the backup on the volume's coordinator, node %s", node)
	}
	return out, err
}

func (svc *Service) serveSnapshotCall(ctx context.Context, call snapshotCall) (out snapshotAnswer, err error) {
	c := svc.failover.LocalCoordinator(svc.volumes.ByID(call.VolumeID))
	switch {
	case c == nil:
		err = api.Errorf(api.Unavailable, "node %s does not coordinate volume %s", svc.name, svc.volumes.NameOf(call.VolumeID)).
			WithHint("check the state of the nodes with `lunarctl volume show VOLUME`, then try again")
	case call.Sample:
		out.Sample, err = c.SampleSnapshot(ctx, call.Image.snapshot())
	case call.CopyTo == "":
		out.SnapshotMap, err = mapSnapshot(ctx, c, call)
	default:
		err = c.CopySnapshot(ctx, protocol.Meta{Key: protocol.NewKey(), Epoch: c.Epoch()}, call.Image.Name, call.CopyTo)
		if errors.Is(err, coordinator.ErrExists) { // the name is random: an earlier try made it
			err = nil
		}
	}
	return out, operation.APIError(err)
}

// mapSnapshot refuses a comparison that meets a read error twice, so that the caller does not wait for it to pass, and
// tries without the base.
func mapSnapshot(
	ctx context.Context, c *coordinator.Coordinator, call snapshotCall,
) (m coordinator.SnapshotMap, err error) {
	for range 2 {
		m, err = c.MapAroundChanges(ctx, call.Image.snapshot(), call.Base.snapshot(), call.DataUnit)
		if call.Base.Name == "" || !filesystem.IsReadError(err) || ctx.Err() != nil ||
			errors.Is(err, coordinator.ErrStaleEpoch) {
			return m, err
		}
	}
	return m, api.Errorf(api.Refused, "%v", err)
}
