package volumeops

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
)

// Calls whose request is a volume's ID. A grow is not repeatable, because a repetition would report no growth.
var (
	growCall   = peers.Route[string, api.GrownVolume]{Path: "/node/v1/grow", Takeover: volumes.CoordinatorLimit}
	rescanCall = peers.Route[string, int64]{Path: "/node/v1/rescan", Timeout: volumes.RescanLimit + 5*time.Second}
)

// GrowVolume serves POST /v1/volumes/{volume}/grow. It has the coordinator extend the file system to the size of the
// LUN.
func (svc *Service) GrowVolume(ctx context.Context, name string) (out api.GrownVolume, err error) {
	v, err := svc.deps.Volumes.ByName(name)
	if err != nil {
		return out, err
	}
	out, err = growCall.OnCoordinator(ctx, svc.deps.Peers, svc.deps.Failover.Locator(v), v.ID)
	return out, explainPeerError(err)
}

// explainPeerError adds a remedy to the error of a node that does not answer.
func explainPeerError(err error) error {
	if failed, ok := errors.AsType[*peers.NoAnswerError](err); ok {
		return api.Errorf(api.Unavailable, "node %s does not answer: %v", failed.Node, err).
			WithHint("see `lunarctl node list`, then run the command again")
	}
	return err
}

func (svc *Service) localCoordinator(v *volumes.Volume) (*coordinator.Parts, error) {
	if c := svc.deps.Failover.LocalParts(v); c != nil {
		return c, nil
	}
	return nil, errCoordinatorAbsent
}

var errCoordinatorAbsent = api.Errorf(api.Unavailable, "the volume has no coordinator at this moment").
	WithHint("see `lunarctl volume show VOLUME`, then run the command again")

// hasTerm reports whether this node coordinates v, which may be nil, and has not begun to hand it over.
func (svc *Service) hasTerm(v *volumes.Volume) bool {
	c, term := svc.deps.Failover.PartsUntil(v)
	return c != nil && term.Err() == nil
}

// growLocal grows a volume that this node coordinates, on a user's request.
func (svc *Service) growLocal(ctx context.Context, id string) (api.GrownVolume, error) {
	v := svc.deps.Volumes.ByID(id)
	if !svc.hasTerm(v) {
		return api.GrownVolume{}, peers.Decline(errCoordinatorAbsent)
	}
	return svc.grow(ctx, v, true)
}

// grow extends the file system, and with withMirror first a mirror, which may pause the volume. Its hold excludes new
// repairs and other grows.
func (svc *Service) grow(ctx context.Context, v *volumes.Volume, withMirror bool) (out api.GrownVolume, err error) {
	if _, err := svc.localCoordinator(v); err != nil {
		return out, err
	}
	name, err := svc.deps.Holds.GrowHold(ctx, v)
	if err != nil {
		return out, err
	}
	hold, err := svc.deps.Failover.HoldWith(ctx, v, name, elections.VolumeHold{Operation: volumes.Growing})
	if err != nil {
		return out, err
	}
	defer hold.End(ctx)
	if withMirror && v.Record().Mirrored() {
		if err := svc.growMirror(ctx, v); err != nil {
			return out, err
		}
	}
	c, err := svc.localCoordinator(v)
	if err != nil {
		return out, err
	}
	size, err := svc.commonSize(ctx, v)
	if err != nil {
		return out, err
	}
	out.Volume = v.Name()
	if out.Before, out.After, err = c.Maintenance.Grow(size, svc.deps.GrowSocket); err != nil {
		return out, fmt.Errorf("node %s: %w", svc.deps.Node, err)
	}
	svc.deps.Alerts.Resolve(ctx, growAlertKey(v.ID))
	if out.After > out.Before {
		svc.deps.Events.Record(ctx, records.Event{Kind: "volume.grow", Volume: out.Volume,
			Text: fmt.Sprintf("volume %s grew from %s to %s", out.Volume, api.FormatSize(out.Before), api.FormatSize(out.After))})
	}
	return out, nil
}

// rescanLocal returns the size of the volume's LUN on this node, or 0 if it is not attached.
func (svc *Service) rescanLocal(ctx context.Context, id string) (int64, error) {
	v := svc.deps.Volumes.ByID(id)
	if v == nil {
		return 0, nil
	}
	size, err := v.Rescan(ctx)
	if err != nil {
		return 0, api.Errorf(api.Refused, "node %s cannot rescan the LUN of %s: %v", svc.deps.Node, v.Name(), err).
			WithHint("on that node, %s", volumes.RescanAdvice)
	}
	return size, nil
}

// commonSize has all nodes rescan the LUN and returns its size. It refuses unless all that have the
// volume attached agree.
func (svc *Service) commonSize(ctx context.Context, v *volumes.Volume) (int64, error) {
	largest, err := svc.rescanLocal(ctx, v.ID)
	if err != nil {
		return 0, err
	}
	sizes := map[string]int64{svc.deps.Node: largest}
	for _, r := range rescanCall.OnOthers(ctx, svc.deps.Peers, v.ID) {
		if r.Err != nil {
			return 0, explainPeerError(r.Err)
		}
		if r.Value > 0 {
			sizes[r.Peer.Name], largest = r.Value, max(largest, r.Value)
		}
	}
	var behind []string
	for _, node := range slices.Sorted(maps.Keys(sizes)) {
		if sizes[node] < largest {
			behind = append(behind, fmt.Sprintf("node %s sees %s", node, api.FormatSize(sizes[node])))
		}
	}
	if len(behind) > 0 {
		return 0, api.Errorf(api.Refused, "the LUN of %s has %s, but %s", v.Name(), api.FormatSize(largest), strings.Join(behind, ", ")).
			WithHint("on those nodes, %s; nothing was changed", volumes.RescanAdvice)
	}
	return largest, nil
}
