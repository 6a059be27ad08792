package tokens

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/operation"
)

// ownerCache has the owners of targets by name, with an empty Token where there is none. An entry
// cannot become stale: a target gets its owner when it is made, and Created identifies it.
type ownerCache = atomic.Pointer[map[string]records.TargetOwner]

// TargetsMade returns a new set with the names of those targets that the caller's token made.
func (svc *Service) TargetsMade(ctx context.Context, among []api.Target) (map[string]bool, error) {
	var owners map[string]records.TargetOwner
	if cached := svc.owners.Load(); cached != nil {
		owners = *cached
	}
	unknown := func(t api.Target) bool { return !owners[t.Name].Created.Equal(t.Created) }
	if slices.ContainsFunc(among, unknown) {
		var err error
		if owners, err = svc.store.TargetOwners(ctx); err != nil {
			return nil, operation.APIError(err)
		}
		for _, t := range among {
			if unknown(t) {
				owners[t.Name] = records.TargetOwner{Created: t.Created}
			}
		}
		svc.owners.Store(&owners)
	}
	made, caller := map[string]bool{}, api.TokenOf(ctx).Name
	for i := range among {
		if owners[among[i].Name].Token == caller {
			made[among[i].Name] = true
		}
	}
	return made, nil
}

// TargetView is a target as it concerns a volume's token.
type TargetView struct {
	Made         bool     // the token made it
	Own, Foreign []uint16 // the LUNs on the token's volumes, and those on others
}

// GuardTarget runs check on a target as the caller's token sees it. Changes to the target under the returned context
// repeat the check in their transaction.
func (svc *Service) GuardTarget(
	ctx context.Context, name string, check func(TargetView) error,
) (context.Context, error) {
	found, err := svc.d.Catalog.Target(ctx, strings.ToLower(name))
	if errors.Is(err, store.ErrNotFound) {
		return nil, api.Errorf(api.NotFound, "there is no target %q", name)
	}
	if err != nil {
		return nil, operation.APIError(err)
	}
	made, err := svc.TargetsMade(ctx, []api.Target{{Name: found.Name, Created: found.Created}})
	if err != nil {
		return nil, err
	}
	own := api.TokenOf(ctx).VolumeIDs
	checkRecord := func(t *records.Target) error {
		view := TargetView{Made: made[t.Name] && t.Created.Equal(found.Created)}
		for _, l := range t.LUNs {
			if slices.Contains(own, l.VolumeID) {
				view.Own = append(view.Own, l.Number)
			} else {
				view.Foreign = append(view.Foreign, l.Number)
			}
		}
		return check(view)
	}
	return records.WithTargetCheck(ctx, checkRecord), checkRecord(&found)
}
