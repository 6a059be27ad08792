package members

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/pki"
	"lunar/appliance/cluster/store"
	"lunar/appliance/config"
)

// TestNodeLimit fills a cluster with members that never start. Several compete for the last two places.
func TestNodeLimit(t *testing.T) {
	t.Parallel()
	a := newCluster(t, "a")[0]
	var requests []*joinRequest
	for i := range MaxNodes + 4 {
		name := fmt.Sprint("n", i)
		token, err := parseToken(newTokenOf(t, a))
		must(t, err)
		csr, err := pki.NewRequest(name, pki.NewKey())
		must(t, err)
		r := &joinRequest{Cluster: token.cluster[:], Secret: token.secret[:], Node: name,
			Address: etcdtest.NewAddress(), Role: config.RoleNode, Mirrors: true, Request: csr}
		if i >= MaxNodes-3 {
			requests = append(requests, r)
			continue
		}
		_, err = a.admit(t.Context(), r)
		must(t, err)
	}
	var all sync.WaitGroup
	for _, r := range requests {
		all.Go(func() {
			if _, err := a.admit(t.Context(), r); err != nil && !errors.Is(err, store.ErrFull) {
				t.Error(err)
			}
		})
	}
	all.Wait()
	if members, err := a.Registry.Members(t.Context()); err != nil || len(members) != MaxNodes {
		t.Fatalf("%d members, %v", len(members), err)
	}
	late := newNode(t, "late")
	token := newTokenOf(t, a)
	err := late.Join(t.Context(), "", token)
	wantErr(t, err, store.ErrFull)
	if !strings.Contains(err.Error(), "at most 64 nodes") {
		t.Error(err)
	}
	mustEvict(t, a, "n0")
	must(t, late.Join(t.Context(), "", token))
}
