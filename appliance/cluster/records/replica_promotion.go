package records

import (
	"context"
	"errors"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// ErrPromotionEnded means that a promotion has finished or was aborted.
var ErrPromotionEnded = errors.New("the failover has ended")

type promotionKey struct{}

type promotionOf struct{ replicaID, term string }

// WithPromotion makes MergeTarget fail with ErrPromotionEnded unless the replica's promotion of that term is under
// way when the target is stored. A former coordinator then cannot map LUNs after the promotion was aborted.
func WithPromotion(ctx context.Context, replicaID, term string) context.Context {
	return context.WithValue(ctx, promotionKey{}, promotionOf{replicaID, term})
}

// UnderWay reports whether this is the promotion of that term, and is not aborted.
func (p ReplicaPromotion) UnderWay(term string) bool { return p.Term == term && !p.Aborted }

// promotionGuards returns the conditions of a transaction for WithPromotion.
func (c *Catalog) promotionGuards(ctx context.Context) ([]clientv3.Cmp, error) {
	p, ok := ctx.Value(promotionKey{}).(promotionOf)
	if !ok {
		return nil, nil
	}
	r, err := store.Get[Replica](ctx, c.kv, store.ReplicaKeys+p.replicaID)
	if err == nil && !r.Value.Promotion.UnderWay(p.term) {
		err = ErrPromotionEnded
	}
	return []clientv3.Cmp{r.Unchanged()}, err
}
