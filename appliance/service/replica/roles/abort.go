package roles

import (
	"context"

	"lunar/appliance/cluster/records"
)

// A promotion that is aborted may have mapped LUNs with the identities of the other site's disks. The other site
// is confirmed as the primary as soon as this site is a standby, and a standby has no rule that closes LUNs. So the
// role stays promoting until the loop has unmapped them, and a Promote that is still running maps no more.

// abortPromotion asks the loop to end a promotion.
func (e *Engine) abortPromotion(ctx context.Context, p records.ReplicaPromotion, force bool) (*Record, error) {
	if served := !p.Unplanned; served && !force && !p.Aborted {
		if err := e.Volume.CheckUnmapPromoted(ctx, p.Term); err != nil {
			return nil, err
		}
	}
	return e.update(ctx, func(r *Record) error {
		if r.Promotion.Term == p.Term {
			r.Promotion.Aborted = true
			r.ring()
		}
		return nil
	})
}

func (e *Engine) finishAbort(ctx context.Context, p records.ReplicaPromotion) error {
	if err := e.Volume.UnmapPromoted(ctx, p.Term); err != nil {
		return err
	}
	_, err := e.update(ctx, func(r *Record) error {
		if r.Promotion == p {
			r.become(standby)
		}
		return nil
	})
	return err
}
