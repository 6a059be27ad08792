package records

import (
	"fmt"
	"sync"
	"testing"

	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/store"
)

func TestConcurrentRedeem(t *testing.T) {
	t.Parallel()
	db, ctx := NewCatalog(etcdtest.Start(t)), t.Context()
	s := db.WebSetupStore()
	must(t, s.SetPasswordHash(ctx, "new"))
	wantErr(t, s.Redeem(ctx, "old", WebUser{Name: "a"}), store.ErrNotFound)
	var all sync.WaitGroup
	for i := range 16 {
		all.Go(func() { _ = s.Redeem(ctx, "new", WebUser{Name: fmt.Sprint(i)}) })
	}
	all.Wait()
	if users, err := db.WebUsers(ctx); err != nil || len(users) != 1 {
		t.Errorf("%d users, %v", len(users), err)
	}
}
