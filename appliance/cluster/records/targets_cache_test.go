package records

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"testing"

	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/store"
)

func targetWithAllFields(name string, number uint16) Target {
	return Target{
		Name: name, LUNs: []LUN{{Number: number}}, Allow: []string{"host"},
		CHAP:  &CHAP{User: "user", Sealed: []byte{1}, MutualSealed: []byte{2}},
		Hosts: map[string]Host{"host": {Addresses: []netip.Addr{netip.IPv6Loopback()}}},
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
	for step := range 100 {
		name := fmt.Sprint("t", random.IntN(6))
		if random.IntN(3) == 0 {
			_, err := kv.Etcd.Delete(ctx, store.TargetKeys+name)
			must(t, err)
		} else {
			op, err := store.PutOp(store.TargetKeys+name, targetWithAllFields(name, uint16(random.IntN(2))))
			must(t, err)
			_, err = kv.Commit(ctx, nil, op)
			must(t, err)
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
