package export

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/internal/clock"
)

// withholdCall makes a node close an image's LUNs, or open them again.
var withholdCall = peers.Route[withholdOrder, struct{}]{Path: "/node/v1/images/withhold", Timeout: syncLimit}

// A node withholds an image for withholdLease after it was last asked to, so the LUNs come back by
// themselves if the node that asked dies.
const (
	withholdLease   = 15 * time.Second
	withholdRenewal = 3 * time.Second
)

var errWithheld = errors.New("its image is being replaced")

// withholdOrder is the request of withholdCall.
type withholdOrder struct {
	VolumeID string `json:"volumeId"`
	Path     []byte `json:"path"` // need not be UTF-8
	End      bool   `json:"end,omitempty"`
}

// CheckNoHost refuses an image while an initiator is logged in to a target that maps it, on any node.
func (svc *Service) CheckNoHost(ctx context.Context, volumeID, path string) error {
	targets, err := svc.deps.DB.SharedTargets(ctx)
	if err != nil {
		return operation.APIError(err)
	}
	mapsIt := func(l records.LUN) bool { return l.VolumeID == volumeID && l.Path == path }
	for i := range targets {
		if slices.ContainsFunc(targets[i].LUNs, mapsIt) {
			if err := svc.checkLoggedOut(ctx, targets[i].Name); err != nil {
				return err
			}
		}
	}
	return nil
}

// Withhold runs do while no node has an image open for a LUN. The LUNs stay mapped and are not ready;
// afterwards they tell their hosts of a power-on and a new capacity. do must not rely on that for its
// safety: a node that is not reached for a while opens them again. The caller does not hold the change lock.
func (svc *Service) Withhold(
	ctx context.Context, volumeID, path string, do func() error,
) (warnings []string, err error) {
	order := withholdOrder{VolumeID: volumeID, Path: []byte(path)}
	if err = svc.withholdEverywhere(ctx, order); err == nil {
		renewing, stop := context.WithCancel(ctx)
		var renewal sync.WaitGroup
		renewal.Go(func() {
			for clock.Sleep(renewing, withholdRenewal) == nil {
				_ = svc.withholdEverywhere(ctx, order) // canceled, it could arrive after the end
			}
		})
		err = do()
		stop()
		renewal.Wait()
	}
	order.End = true
	if late := svc.withholdEverywhere(context.WithoutCancel(ctx), order); late != nil {
		warnings = append(warnings, fmt.Sprintf("some paths to the image will be restored later: %v", late))
	}
	return warnings, err
}

func (svc *Service) withholdEverywhere(ctx context.Context, order withholdOrder) error {
	ctx, cancel := context.WithTimeout(ctx, syncLimit)
	defer cancel()
	_, err := svc.withholdHere(ctx, order)
	for _, r := range withholdCall.OnOthers(ctx, svc.deps.Peers, order) {
		if r.Err != nil && err == nil {
			err = api.Errorf(api.Unavailable, "node %s did not confirm the state of the image's LUNs: %v",
				r.Peer.Name, r.Err).WithHint("see `lunarctl cluster status`, and try again")
		}
	}
	return err
}

func (svc *Service) withholdHere(ctx context.Context, order withholdOrder) (none struct{}, err error) {
	end, err := svc.deps.Changes.Acquire(ctx)
	if err != nil {
		return none, err
	}
	defer end()
	// A caller that goes away must not leave a unit half closed or half open.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), syncLimit)
	defer cancel()
	key := unitKey{order.VolumeID, string(order.Path)}
	if !order.End {
		return none, svc.deps.Exports.closeUnit(ctx, key)
	}
	delete(svc.deps.Exports.withheld, key)
	if svc.deps.Exports.RetryLUNs(ctx) {
		svc.deps.Exports.UpdateAccessStates()
	}
	return none, nil
}

// closeUnit closes an image's unit, and keeps it closed for withholdLease. The caller holds the change lock.
func (tbl *Table) closeUnit(ctx context.Context, key unitKey) error {
	maps.DeleteFunc(tbl.withheld, func(other unitKey, _ time.Time) bool { return !tbl.withheld.has(other) })
	tbl.withheld[key] = time.Now().Add(withholdLease)
	var errs []error
	for _, t := range tbl.sortedTargets() {
		for _, l := range tbl.lunsOf(t) {
			if (unitKey{l.record.VolumeID, l.record.Path}) == key {
				errs = append(errs, tbl.makeUnavailable(ctx, t, l, errWithheld.Error()))
			}
		}
	}
	return errors.Join(errs...)
}

// withheldImages says until when images are not to be opened.
type withheldImages map[unitKey]time.Time

func (w withheldImages) has(key unitKey) bool { return time.Now().Before(w[key]) }
