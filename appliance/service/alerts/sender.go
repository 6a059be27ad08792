package alerts

import (
	"bytes"
	"context"
	"encoding/json"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/secret"
	"lunar/appliance/service/problemkind"
)

// assessLimit bounds the wait for the Source.
const assessLimit = 30 * time.Second

// clusterSender keeps the cluster's journal while this node is its sender.
type clusterSender struct {
	*Service
	problems Source
	planner  *deliveryPlanner
	tasks    *sync.WaitGroup
	pending  chan problemReport  // nil unless a call to the Source is running
	gone     map[int64]time.Time // by the revision of an acknowledgement: since when its problem is absent
}

// problemReport is the result of Source.Problems.
type problemReport struct {
	problems []api.Problem
	unknown  []string
}

func (s *clusterSender) step(ctx context.Context, observe bool) []*deliveryAttempt {
	s.deps.Registry.flush(ctx)
	channels, err := s.store.Channels(ctx)
	if observe && err == nil {
		s.expireSilences(ctx, sync.OnceValue(func() problemReport { return s.assess(ctx) }))
	}
	var due []*deliveryAttempt
	if err != nil || len(channels) == 0 {
		s.planner.interrupt()
	} else {
		due, err = s.advance(ctx, channels, observe)
	}
	s.journalError.Store(&err)
	return due
}

// advance updates the journal and returns the deliveries to start, unless another node sends.
func (s *clusterSender) advance(ctx context.Context, channels []records.AlertChannel, observe bool) ([]*deliveryAttempt, error) {
	j, revision, err := s.readJournal(ctx)
	if err != nil {
		return nil, err
	}
	before := encode(j)
	if !s.claim(ctx, j) {
		s.planner.interrupt()
		return nil, nil
	}
	s.planner.update(j, channels)
	if observe {
		a := s.assess(ctx)
		s.planner.silences, _ = s.Silences(ctx) // after a failure, an unwanted alert is better than a lost alert
		s.planner.observe(j, a.problems, a.unknown, time.Now())
	}
	if after := j.trim(); !bytes.Equal(before, after) {
		if swapped, err := s.store.SwapJournal(ctx, revision, after); !swapped {
			return nil, err
		}
	}
	return s.planner.due(j, channels, time.Now()), nil
}

// claim names this node as the sender in j, unless another sender still has its session.
func (s *clusterSender) claim(ctx context.Context, j *alertJournal) bool {
	nodes := s.deps.Membership.LastView(ctx).Nodes
	if sender, ok := nodes[j.Sender]; ok && sender.Incarnation <= j.Incarnation && j.Sender != s.deps.Node {
		return false
	}
	self, ok := nodes[s.deps.Node]
	j.Sender, j.Incarnation = s.deps.Node, self.Incarnation
	return ok
}

// assess calls the Source. A call that hangs, as on a stuck volume, is itself a problem.
func (s *clusterSender) assess(ctx context.Context) problemReport {
	if s.pending == nil {
		result := make(chan problemReport, 1)
		s.pending = result
		s.tasks.Go(func() {
			problems, unknown := s.problems.Problems(ctx)
			result <- problemReport{problems, unknown}
		})
	}
	select {
	case a := <-s.pending:
		s.pending = nil
		return a
	case <-time.After(assessLimit):
	case <-ctx.Done():
	}
	hangs := problemkind.StatusHangs.Newf(problemkind.Subject{Name: s.deps.Node},
		"node %s cannot determine the cluster's status within %v", s.deps.Node, assessLimit)
	return problemReport{unknown: []string{""}, problems: []api.Problem{hangs}}
}

func (s *Service) readJournal(ctx context.Context) (j *alertJournal, revision int64, err error) {
	data, revision, err := s.store.Journal(ctx)
	if err != nil {
		return nil, 0, err
	}
	j = &alertJournal{}
	return j, revision, json.Unmarshal(secret.WithoutHookCommands(data), j)
}

// encode returns the JSON of one of this package's values, which all have one.
func encode(value any) []byte {
	data, _ := json.Marshal(value)
	return data
}
