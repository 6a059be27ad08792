package etcd

import (
	"context"
	"errors"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"lunar/appliance/cluster/etcdtest"
)

// silentWatcher stands for a voter whose machine is gone: its watches get neither events nor
// errors.
type silentWatcher struct {
	clientv3.Watcher
	ended chan struct{} // closed when the watch is cancelled
}

// Watch implements clientv3.Watcher.
func (m silentWatcher) Watch(ctx context.Context, _ string, _ ...clientv3.OpOption) clientv3.WatchChan {
	out := make(chan clientv3.WatchResponse)
	go func() {
		<-ctx.Done()
		close(out)
		close(m.ended)
	}()
	return out
}

// A watch moves to the new client at once, without waiting for the old one to fail.
func TestWatchMovesToTheOtherClient(t *testing.T) {
	t.Parallel()
	db := etcdtest.Start(t)
	gone := clientv3.NewCtxClient(t.Context())
	silent := silentWatcher{ended: make(chan struct{})}
	gone.Watcher = silent
	x := NewClientSwitch()
	x.Set(gone, false)
	heard := NewSwitchedClient(t.Context(), x).Watch(t.Context(), "/k", clientv3.WithRev(1))
	x.Set(db.Etcd, false)
	_, err := db.Etcd.Put(t.Context(), "/k", "v")
	must(t, err)
	for _, c := range []struct {
		what string
		done func() bool
	}{
		{"the event", func() bool { r, ok := <-heard; return ok && len(r.Events) == 1 }},
		{"the end of the watch before", func() bool { <-silent.ended; return true }},
	} {
		got := make(chan bool, 1)
		go func() { got <- c.done() }()
		select {
		case ok := <-got:
			if !ok {
				t.Fatal("not ", c.what)
			}
		case <-time.After(etcdtest.WaitLimit):
			t.Fatal("timed out waiting for ", c.what)
		}
	}
}

// deadWatcher stands for a member that died of a disk fault: its watches never end.
type deadWatcher struct{ clientv3.Watcher }

// Watch implements clientv3.Watcher.
func (deadWatcher) Watch(context.Context, string, ...clientv3.OpOption) clientv3.WatchChan {
	return make(chan clientv3.WatchResponse)
}

// A cancelled watch ends although the member is dead. Otherwise lunard could not stop.
func TestWatchEndsThoughTheMemberIsDead(t *testing.T) {
	client := clientv3.NewCtxClient(t.Context())
	client.Watcher = deadWatcher{}
	x := NewClientSwitch()
	x.Set(client, false)
	ctx, cancel := context.WithCancel(t.Context())
	heard := NewSwitchedClient(t.Context(), x).Watch(ctx, "/k")
	cancel()
	select {
	case r, ok := <-heard:
		if ok {
			t.Fatalf("heard %+v", r)
		}
	case <-time.After(etcdtest.WaitLimit):
		t.Fatal("the watch did not end")
	}
}

// electingMember answers the first call as a member does that has just learned of a new leader.
type electingMember struct {
	pb.KVClient
	calls int
}

func (m *electingMember) answer() error {
	if m.calls++; m.calls == 1 {
		return rpctypes.ErrGRPCLeaderChanged
	}
	return nil
}

func (m *electingMember) Range(context.Context, *pb.RangeRequest, ...grpc.CallOption) (*pb.RangeResponse, error) {
	return &pb.RangeResponse{}, m.answer()
}

func (m *electingMember) Put(context.Context, *pb.PutRequest, ...grpc.CallOption) (*pb.PutResponse, error) {
	return &pb.PutResponse{}, m.answer()
}

func TestOnlyReadsAreRepeatedAfterAnElection(t *testing.T) {
	member, client := &electingMember{}, clientv3.NewCtxClient(t.Context())
	client.KV = clientv3.NewKVFromKVClient(member, client)
	x := NewClientSwitch()
	x.Set(client, false)
	switched := NewSwitchedClient(t.Context(), x)
	if _, err := switched.Get(t.Context(), "/k"); err != nil || member.calls != 2 {
		t.Errorf("a read: %d calls, %v", member.calls, err)
	}
	member.calls = 0
	if _, err := switched.Put(t.Context(), "/k", "v"); !errors.Is(err, rpctypes.ErrLeaderChanged) || member.calls != 1 {
		t.Errorf("a write: %d calls, %v", member.calls, err)
	}
}
