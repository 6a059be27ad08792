package records

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/store"
)

func targetWithAllFields(name string, number uint16) Target {
	return Target{
		Name: name, LUNs: []LUN{{Number: number}}, Allow: []string{"host"}, Nodes: []string{"n1"},
		History:  []UsedNumber{{Number: 9}},
		Released: []uint16{9},
		Reused:   []UsedNumber{{Number: 9}},
		CHAP:     &CHAP{User: "user", Sealed: []byte{1}, MutualSealed: []byte{2}},
		Hosts:    map[string]Host{"host": {Addresses: []netip.Addr{netip.IPv6Loopback()}}},
	}
}

// scribble zeroes everything that v refers to. It fails for an empty field, which could hide a shallow copy.
func scribble(t *testing.T, v reflect.Value) {
	t.Helper()
	switch kind := v.Kind(); {
	case kind == reflect.Struct:
		for i := range v.NumField() {
			if v.Type().Field(i).IsExported() {
				scribble(t, v.Field(i))
			}
		}
	case kind != reflect.Pointer && kind != reflect.Slice && kind != reflect.Map:
	case v.IsNil():
		t.Fatalf("targetWithAllFields lacks a field of type %s", v.Type())
	case kind == reflect.Pointer:
		scribble(t, v.Elem())
		v.Elem().SetZero()
	default:
		for _, item := range v.Seq2() {
			scribble(t, item)
		}
		v.Clear()
	}
}

// The cached list equals a plain list, whatever other nodes store and whatever callers do with earlier results.
func TestCachedTargetsEqualStoredTargets(t *testing.T) {
	t.Parallel()
	kv, ctx := etcdtest.Start(t), t.Context()
	db, random := NewCatalog(kv), rand.New(rand.NewPCG(1, 1))
	for step := range 300 {
		name := fmt.Sprint("t", random.IntN(12))
		if random.IntN(3) == 0 {
			_, err := kv.Etcd.Delete(ctx, store.TargetKeys+name)
			must(t, err)
		} else {
			op, err := store.PutOp(store.TargetKeys+name, targetWithAllFields(name, uint16(random.IntN(2))))
			must(t, err)
			_, err = kv.Commit(ctx, nil, op)
			must(t, err)
		}
		if random.IntN(4) > 0 { // several changes between two lists
			continue
		}
		want, wantRevision, err := store.List[Target](ctx, kv, store.TargetKeys)
		must(t, err)
		got, revision, err := db.targets.List(ctx, kv)
		if err != nil || revision != wantRevision || !reflect.DeepEqual(got, want) {
			t.Fatalf("step %d: got %+v at %d, %v; want %+v at %d", step, got, revision, err, want, wantRevision)
		}
		scribble(t, reflect.ValueOf(got))
	}
	_, err := kv.Etcd.Put(ctx, store.TargetKeys+"t0", "{")
	must(t, err)
	if _, err := db.Targets(ctx); !errors.Is(err, store.ErrDamaged) {
		t.Errorf("a damaged record: %v", err)
	}
}

// observedKV calls after with the response of each read.
type observedKV struct {
	clientv3.KV
	after func(*clientv3.GetResponse)
}

func (o *observedKV) Get(ctx context.Context, key string, opts ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	resp, err := o.KV.Get(ctx, key, opts...)
	if err == nil {
		o.after(resp)
	}
	return resp, err
}

func TestListingTargetsFetchesOnlyChanges(t *testing.T) {
	t.Parallel()
	kv, ctx := etcdtest.Start(t), t.Context()
	var generation uint64
	fetched := 0
	observed := &observedKV{kv.Etcd.KV, func(resp *clientv3.GetResponse) {
		for _, entry := range resp.Kvs {
			fetched += min(len(entry.Value), 1)
		}
	}}
	kv.Etcd.KV = observed
	kv.Generation = func() uint64 { return generation }
	db := NewCatalog(kv)
	create := func(name string) {
		_, err := db.CreateTarget(ctx, name)
		must(t, err)
	}
	list := func(wantTargets, wantFetched int) *Target {
		t.Helper()
		fetched = 0
		all, err := db.SharedTargets(ctx)
		if err != nil || len(all) != wantTargets || fetched != wantFetched {
			t.Fatalf("%d targets, %d fetched, %v; want %d and %d", len(all), fetched, err, wantTargets, wantFetched)
		}
		return all[0]
	}
	for i := range 20 {
		create(fmt.Sprint("t", i))
	}
	first := list(20, 20)
	list(20, 0)
	create("u")
	must(t, db.DeleteTarget(ctx, "t5"))
	list(20, 1)
	generation++ // as after a join
	list(20, 20)

	create("v")
	count := observed.after
	observed.after = func(resp *clientv3.GetResponse) { // the revision of the first read is compacted away
		observed.after = count
		create("w")
		_, err := kv.Etcd.Compact(ctx, resp.Header.Revision+1)
		must(t, err)
	}
	if list(22, 22) != first {
		t.Error("an unchanged target was decoded again")
	}
}
