package jobs

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/control/server"
	"lunar/appliance/node/operation"
)

var must = etcdtest.Must

func TestMain(m *testing.M) { os.Exit(etcdtest.Run(m)) }

// testCluster is two services on a real etcd. Only the calls between them are faked.
type testCluster struct {
	nodes        map[string]*Service
	lost, silent atomic.Bool
	beforeAnswer func()
}

func newCluster(t *testing.T) (c *testCluster, n1, n2 *Service) {
	table := records.NewCatalog(etcdtest.Start(t)).JobTable()
	c = &testCluster{nodes: map[string]*Service{}, beforeAnswer: func() {}}
	for _, name := range []string{"n1", "n2"} {
		svc := NewService(Deps{Log: slog.New(slog.DiscardHandler), Table: table, Local: &operation.JobList{Node: name}, Nodes: c})
		c.nodes[name] = svc
		t.Cleanup(func() { svc.Stop(t.Context()); svc.requests.Wait() })
	}
	return c, c.nodes["n1"], c.nodes["n2"]
}

func (c *testCluster) Running(context.Context) []operation.OwnedJob {
	return c.nodes["n1"].deps.Local.Owned()
}

func (c *testCluster) RunningOn(_ context.Context, node string) ([]operation.OwnedJob, error) {
	c.beforeAnswer()
	switch {
	case c.lost.Load():
		return nil, nil
	case c.silent.Load():
		return nil, errors.New("silent")
	}
	return c.nodes[node].deps.Local.Owned(), nil
}

func (c *testCluster) Cancel(_ context.Context, node, id string) error {
	return c.nodes[node].deps.Local.Cancel(id)
}

func caller(t *testing.T, id, role string) context.Context {
	return api.WithToken(t.Context(), &api.AccessToken{ID: id, Name: "reused", Role: role})
}

func quick(key string) server.JobRequest {
	return server.JobRequest{Key: key, Work: func(context.Context) (server.JobResult, error) {
		return server.JobResult{JSON: []byte("1")}, nil
	}}
}

// blocked is an asynchronous request that succeeds when release is closed.
func blocked(key string, release <-chan struct{}) server.JobRequest {
	return server.JobRequest{Key: key, Async: true, Work: func(ctx context.Context) (server.JobResult, error) {
		select {
		case <-release:
		case <-ctx.Done():
		}
		return server.JobResult{}, ctx.Err()
	}}
}

func run(ctx context.Context, t *testing.T, svc *Service, r server.JobRequest, wantFirst bool) api.JobDetail {
	t.Helper()
	job, first, err := svc.RunJob(ctx, r)
	if err != nil || first != wantFirst {
		t.Fatalf("key %q: first %t, %v", r.Key, first, err)
	}
	return job
}

func wantState(t *testing.T, svc *Service, id string, want api.JobState) {
	t.Helper()
	if job, err := svc.Job(t.Context(), id); err != nil || job.State != want {
		t.Fatalf("job %+v, %v; want %s", job, err, want)
	}
}

// TestAtMostOnce races seeded repeats at both nodes, which lose and find each other.
func TestAtMostOnce(t *testing.T) {
	c, n1, n2 := newCluster(t)
	for seed := range uint64(10) {
		random := rand.New(rand.NewPCG(seed, 0))
		var runs atomic.Int32
		var all sync.WaitGroup
		for range 8 {
			svc, async, lost := []*Service{n1, n2}[random.IntN(2)], random.IntN(2) == 0, seed%2 == 1 && random.IntN(2) == 0
			all.Go(func() {
				c.lost.Store(lost)
				job, _, err := svc.RunJob(t.Context(), server.JobRequest{Key: fmt.Sprint(seed), Async: async,
					Work: func(context.Context) (server.JobResult, error) {
						return server.JobResult{JSON: fmt.Append(nil, runs.Add(1))}, nil
					}})
				right := string(job.Result) == "1" || async && job.State == api.JobRunning || seed%2 == 1 && job.State == api.JobUnknown
				if err != nil || !right {
					t.Errorf("seed %d: %+v, %v", seed, job, err)
				}
			})
		}
		all.Wait()
		n1.requests.Wait()
		n2.requests.Wait()
		if runs.Load() != 1 {
			t.Errorf("seed %d: %d runs", seed, runs.Load())
		}
	}
}

func TestCallersAreSeparate(t *testing.T) {
	_, n1, n2 := newCluster(t)
	a, b, admin := caller(t, "a", api.TokenOperator), caller(t, "b", api.TokenOperator), caller(t, "c", api.TokenAdmin)
	job := run(a, t, n1, blocked("k", nil), true)
	run(b, t, n2, quick("k"), true)
	_, err := n2.Job(b, job.ID)
	apitest.WantRefusal(t, err, api.NotFound)
	apitest.WantRefusal(t, n2.CancelJob(b, job.ID), api.NotFound)
	must(t, n2.CancelJob(a, job.ID))
	n1.requests.Wait()
	wantState(t, n2, job.ID, api.JobCanceled)
	for ctx, want := range map[context.Context]int{b: 1, admin: 2} {
		if all, err := n2.ListJobs(ctx, true); err != nil || len(all) != want {
			t.Errorf("jobs %+v, %v; want %d", all, err, want)
		}
	}
	if job, err = n2.Job(admin, run(t.Context(), t, n1, quick("k"), true).ID); err != nil || job.Result != nil {
		t.Errorf("a token sees the socket's result: %+v, %v", job, err)
	}
}

func TestUnknownOnlyIfLost(t *testing.T) {
	c, n1, n2 := newCluster(t)
	release := make(chan struct{})
	connection, hangUp := context.WithCancel(t.Context())
	id := run(connection, t, n1, blocked("k", release), true).ID
	hangUp()
	c.silent.Store(true)
	wantState(t, n2, id, api.JobRunning)
	c.lost.Store(true)
	apitest.WantRefusal(t, run(t.Context(), t, n2, quick("k"), false).Error, api.OutcomeUnknown, "node n1")
	c.beforeAnswer = func() { close(release); n1.requests.Wait() } // it ends during the lookup
	wantState(t, n2, id, api.JobDone)
}

func TestFailures(t *testing.T) {
	_, n1, n2 := newCluster(t)
	ctx := t.Context()
	for _, upload := range []bool{false, true} {
		r := server.JobRequest{Key: fmt.Sprint(upload), Upload: upload, Work: func(context.Context) (server.JobResult, error) {
			return server.JobResult{}, api.Errorf(api.Full, "https://me:hidden@host/ is full")
		}}
		run(ctx, t, n1, r, true)
		apitest.WantRefusal(t, run(ctx, t, n2, r, upload).Error, api.Full, "https://***@host/")
	}
	apitest.WantRefusal(t, run(ctx, t, n1, server.JobRequest{}, true).Error, api.Failed, "internal error") // Work is nil

	id := run(ctx, t, n1, blocked("", nil), true).ID
	ended, end := context.WithCancel(ctx)
	end()
	n1.Stop(ended)
	n1.requests.Wait()
	wantState(t, n2, id, api.JobFailed)
	_, _, err := n1.RunJob(ctx, quick("late"))
	apitest.WantRefusal(t, err, api.Unavailable)
}

func TestBounds(t *testing.T) {
	_, n1, _ := newCluster(t)
	n1.limits = jobLimits{active: 3, activePerOwner: 2, kept: 8, keptPerOwner: 3, slack: 1}
	a, b := caller(t, "a", api.TokenOperator), caller(t, "b", api.TokenOperator)
	wantKept := func(want int) {
		t.Helper()
		if n, err := n1.deps.Table.Count(a, ""); err != nil || n != want {
			t.Fatalf("%d records, %v; want %d", n, err, want)
		}
	}
	run(b, t, n1, quick("k"), true)
	run(a, t, n1, blocked("long", nil), true)
	for i := range 12 {
		run(a, t, n1, quick(fmt.Sprint(i)), true)
	}
	wantKept(1 + 4)
	run(b, t, n1, quick("k"), false)
	run(a, t, n1, quick("11"), false)
	for i := range 12 {
		run(caller(t, fmt.Sprint(i), api.TokenOperator), t, n1, quick("k"), true)
	}
	must(t, n1.sweep(a, time.Now()))
	wantKept(9)
	must(t, n1.sweep(a, time.Now().Add(api.JobLifetime+time.Hour)))
	wantKept(1)
	run(a, t, n1, blocked("long", nil), false)
	for _, ctx := range []context.Context{a, b} {
		run(ctx, t, n1, blocked("", nil), true)
		_, _, err := n1.RunJob(ctx, quick("more"))
		apitest.WantRefusal(t, err, api.Busy, "cannot accept more")
	}
}
