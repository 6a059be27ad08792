package store_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"

	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/store"
)

const converted = store.Root + "converted/"

func markConverted(_ context.Context, _ *store.KV, r store.Record[store.Object]) error {
	r.Value["new"] = true
	return nil
}

func wantValue(t *testing.T, kv *store.KV, key, want string) {
	t.Helper()
	resp, err := kv.Etcd.Get(t.Context(), key)
	etcdtest.Must(t, err)
	got := "nothing"
	if len(resp.Kvs) > 0 {
		got = string(resp.Kvs[0].Value)
	}
	if got != want {
		t.Errorf("%s has %s, want %s", key, got, want)
	}
}

// Another node acts just before the transaction of a conversion.
func TestConvertBesideAnotherWriter(t *testing.T) {
	t.Parallel()
	kv, ctx := etcdtest.Start(t), t.Context()
	const key = converted + "a"
	var other func() error
	etcdtest.Interrupt(kv, func() error {
		act := other
		if other = nil; act == nil {
			return nil
		}
		return act()
	})
	for _, c := range []struct {
		other func() error
		want  string
		err   error
	}{
		{func() error { _, err := kv.Etcd.Put(ctx, key, `{"n":2}`); return err }, `{"n":2,"new":true}`, nil},
		{func() error { _, err := kv.Etcd.Delete(ctx, key); return err }, "nothing", nil},
		{func() error { _, err := kv.RaiseFormat(ctx, store.Format+1); return err }, `{"n":1}`, store.ErrNewerFormat},
	} {
		_, err := kv.Etcd.Put(ctx, key, `{"n":1}`)
		etcdtest.Must(t, err)
		other = c.other
		_, err = kv.Convert(ctx, converted, markConverted)
		etcdtest.WantErr(t, err, c.err)
		wantValue(t, kv, key, c.want)
	}
}

// One of two voters stops after the first record. Then both restart from their files.
func TestConvertAfterALostQuorum(t *testing.T) {
	t.Parallel()
	peers, initial := etcdtest.FreePeers(t, 2)
	clients, _ := etcdtest.FreePeers(t, 2)
	dirs := []string{t.TempDir(), t.TempDir()}
	servers := make([]*embed.Etcd, 2)
	start := func() (kv *store.KV, stop func()) {
		for i := range servers {
			var err error
			servers[i], err = etcdtest.StartMember(dirs[i], fmt.Sprint("n", i+1), peers[i], initial, clients[i])
			etcdtest.Must(t, err)
		}
		for _, s := range servers {
			<-s.Server.ReadyNotify()
		}
		kv = &store.KV{Etcd: v3client.New(servers[0].Server)}
		stop = sync.OnceFunc(func() {
			_ = kv.Etcd.Close()
			for _, s := range servers {
				s.Server.HardStop()
				s.Close()
			}
		})
		t.Cleanup(stop)
		return kv, stop
	}
	kv, stop := start()
	for _, name := range []string{"a", "b"} {
		_, err := kv.Etcd.Put(t.Context(), converted+name, `{}`)
		etcdtest.Must(t, err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	steps := 0
	etcdtest.Interrupt(kv, func() error {
		if steps++; steps == 3 {
			servers[1].Server.HardStop()
			time.AfterFunc(time.Second, cancel)
		}
		return nil
	})
	if skipped, err := kv.Convert(ctx, converted, markConverted); err == nil || len(skipped) > 0 {
		t.Fatalf("without a quorum: %v, %v", skipped, err)
	}
	stop()
	kv, _ = start()
	wantValue(t, kv, converted+"a", `{"new":true}`)
	_, err := kv.Convert(t.Context(), converted, markConverted)
	etcdtest.Must(t, err)
	wantValue(t, kv, converted+"b", `{"new":true}`)
}
