package store_test

import (
	"testing"

	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/store"
)

func TestPutAndSave(t *testing.T) {
	t.Parallel()
	kv, ctx := etcdtest.Start(t), t.Context()
	const key = store.Root + "saved"
	type counter struct {
		N int `json:"n"`
	}
	read := func() *store.Record[counter] {
		r, err := store.GetOrEmpty[counter](ctx, kv, key)
		etcdtest.Must(t, err)
		r.Value.N++
		return &r
	}
	empty := read()
	for _, step := range []struct {
		name      string
		write     func() (bool, error)
		committed bool
		value     string
	}{
		{"a guard of Put", func() (bool, error) { return kv.Put(ctx, key, 1, store.Present(key)) }, false, "nothing"},
		{"an absent key", func() (bool, error) { return empty.Save(ctx, kv) }, true, `{"n":1}`},
		{"a newer release", func() (bool, error) { return kv.Put(ctx, key, store.Object{"x": 7}) }, true, `{"x":7}`},
		{"a stale record", func() (bool, error) { return empty.Save(ctx, kv) }, false, `{"x":7}`},
		{"a guard of Save", func() (bool, error) { return read().Save(ctx, kv, store.Absent(key)) }, false, `{"x":7}`},
		{"an unknown field", func() (bool, error) { return read().Save(ctx, kv) }, true, `{"n":1,"x":7}`},
	} {
		if committed, err := step.write(); committed != step.committed || err != nil {
			t.Fatalf("%s: committed is %v: %v", step.name, committed, err)
		}
		wantValue(t, kv, key, step.value)
	}
}
