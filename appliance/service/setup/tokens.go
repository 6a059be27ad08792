package setup

import (
	"context"
	"errors"
	"slices"

	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
)

// tokenFacts tells valid tokens from revoked ones. A token is revoked if a volume has had it and it is gone,
// which holds also if an older release has revoked it.
type tokenFacts struct {
	histories []records.VolumeHistory
	valid     []records.AccessToken
}

// readTokens reads the histories first, since a token is stored before one names it.
func (svc *Service) readTokens(ctx context.Context) (f tokenFacts, err error) {
	if f.histories, err = svc.deps.DB.VolumeHistories(ctx); err == nil {
		f.valid, err = svc.deps.DB.TokenStore().All(ctx)
	}
	return f, err
}

func withID(id string) func(records.AccessToken) bool {
	return func(t records.AccessToken) bool { return t.ID == id }
}

// find returns a valid token, or nil.
func (f *tokenFacts) find(id string) *records.AccessToken {
	if i := slices.IndexFunc(f.valid, withID(id)); i >= 0 {
		return &f.valid[i]
	}
	return nil
}

func (f *tokenFacts) revoked(id string) bool {
	knows := func(h records.VolumeHistory) bool { return slices.Contains(h.Tokens, id) }
	return f.find(id) == nil && slices.ContainsFunc(f.histories, knows)
}

// rememberTokens adds to the tokens that a volume has had, and forgets the oldest.
func rememberTokens(h *records.VolumeHistory, ids ...string) {
	for _, id := range ids {
		if !slices.Contains(h.Tokens, id) {
			h.Tokens = append(h.Tokens, id)
		}
	}
	h.Tokens = h.Tokens[max(0, len(h.Tokens)-maxKnownTokens):]
}

// captureTokens gives d the tokens that are limited to its volume or wait for it, and those that were revoked.
// It returns the IDs of the valid ones.
func (svc *Service) captureTokens(
	ctx context.Context, d *diskSetup, waiting []records.AccessToken,
) (valid []string, err error) {
	f, err := svc.readTokens(ctx)
	for _, t := range f.valid {
		if slices.Contains(t.VolumeIDs, d.Volume) {
			t.VolumeIDs = nil
			d.Tokens, valid = append(d.Tokens, t), append(valid, t.ID)
		}
	}
	for _, t := range waiting {
		if !slices.Contains(valid, t.ID) && !f.revoked(t.ID) {
			d.Tokens = append(d.Tokens, t)
		}
	}
	for i := range f.histories {
		if h := &f.histories[i]; h.Last.ID == d.Volume {
			d.Revoked = slices.DeleteFunc(slices.Clone(h.Tokens), func(id string) bool { return f.find(id) != nil })
		}
	}
	return valid, err
}

// takeInTokens revokes the tokens that d knows as revoked, and returns those of d that may wait. A token may have
// come with another of its volumes; one for the whole cluster has never been on a disk, and stays.
func (svc *Service) takeInTokens(ctx context.Context, d *diskSetup) (waiting []records.AccessToken, err error) {
	f, err := svc.readTokens(ctx)
	if err != nil {
		return nil, err
	}
	isOwn := func(t *records.AccessToken) bool { return t != nil && slices.Contains(t.VolumeIDs, d.Volume) }
	for _, id := range d.Revoked {
		if t := f.find(id); t != nil && len(t.VolumeIDs) > 0 {
			if err := svc.deps.DB.TokenStore().Delete(ctx, t.Name); err != nil && !errors.Is(err, store.ErrNotFound) {
				return nil, err
			}
			svc.recordFinding(ctx, d.Volume, "token "+t.Name+
				" is revoked, because the volume's disk records it as revoked")
		}
	}
	for _, t := range d.Tokens {
		if !isOwn(f.find(t.ID)) && !f.revoked(t.ID) && !slices.Contains(d.Revoked, t.ID) {
			waiting = append(waiting, t)
		}
	}
	return waiting, svc.deps.DB.UpdateVolumeHistory(ctx, d.Volume, func(h *records.VolumeHistory) {
		rememberTokens(h, d.Revoked...)
	})
}

// approveToken makes a token valid for one volume, unless it has been revoked while it waited.
func (svc *Service) approveToken(ctx context.Context, volumeID string, t records.AccessToken) error {
	f, err := svc.readTokens(ctx)
	if err != nil {
		return err
	}
	if f.revoked(t.ID) {
		return errors.New("it has been revoked")
	}
	if err := svc.deps.DB.TokenStore().Grant(ctx, t, volumeID); err != nil {
		return err
	}
	return svc.deps.DB.UpdateVolumeHistory(ctx, volumeID, func(h *records.VolumeHistory) { rememberTokens(h, t.ID) })
}
