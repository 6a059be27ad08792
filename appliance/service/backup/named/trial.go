package named

import (
	"context"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/peers"
	"lunar/appliance/service/backup/destination"
)

// trialCall returns why a test of a destination has failed, or "".
var trialCall = peers.Route[records.Destination, string]{
	Path: "/node/v1/named-destination-trials", Timeout: trialCallTimeout,
}

const (
	stallTimeout     = 45 * time.Second // of a call that makes no progress
	trialCallTimeout = destination.ExerciseLimit + destination.CleanupLimit + 10*time.Second
	maxTrials        = 8 // that a node runs at once
)

// RegisterPeerRoutes lets the other nodes test a destination from this node, and ask whether it is in use.
func (s *Service) RegisterPeerRoutes(mux *http.ServeMux) {
	trialCall.Serve(s.Peers, mux, func(ctx context.Context, d records.Destination) (string, error) {
		return s.tryHere(ctx, d), nil
	})
	usesCall.Serve(s.Peers, mux, func(_ context.Context, name string) (bool, error) {
		return s.uses.inUse(name), nil
	})
}

func (s *Service) tryHere(ctx context.Context, d records.Destination) (failure string) {
	running := s.trials.Add(1)
	defer s.trials.Add(-1)
	if running > maxTrials {
		return fmt.Sprintf("a node runs at most %d destination tests at once", maxTrials)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, destination.ExerciseLimit,
		fmt.Errorf("the server has not completed the test within %v", destination.ExerciseLimit))
	defer cancel()
	o := destination.Options{
		Location: api.DestinationPrefix + d.Name, Home: filepath.Join(s.StateDir, "backup"), Timeout: stallTimeout,
		Named: listConnector{[]records.Destination{d}, s.DB.Keyring, s.Agent, s.Log},
	}
	if err := destination.TryNamed(ctx, o); err != nil {
		return strings.Replace(err.Error(), "destination "+o.Location+": ", "", 1)
	}
	return ""
}

// tryEverywhere returns a result for each node except witnesses, sorted by name.
func (s *Service) tryEverywhere(ctx context.Context, d records.Destination) []api.DestinationTest {
	tests := []api.DestinationTest{}
	for _, m := range s.Peers.Absent() {
		tests = append(tests, api.DestinationTest{Node: m.Name, Down: true})
	}
	nodes := s.Peers.Present()
	if !s.Witness {
		nodes = append(nodes, s.Peers.Self())
	}
	for _, r := range trialCall.OnEach(ctx, s.Peers, nodes, d) {
		if r.Err != nil {
			r.Value = r.Err.Error()
		}
		tests = append(tests, api.DestinationTest{Node: r.Peer.Name, Failure: r.Value})
	}
	slices.SortFunc(tests, func(a, b api.DestinationTest) int { return strings.Compare(a.Node, b.Node) })
	return tests
}

// summarizeFailures states each cause once, with the nodes that report it. It returns "" if no test has failed.
func summarizeFailures(tests []api.DestinationTest) string {
	nodes := map[string][]string{}
	for _, t := range tests {
		if t.Failure != "" {
			nodes[t.Failure] = append(nodes[t.Failure], t.Node)
		}
	}
	var causes []string
	for cause, names := range nodes {
		causes = append(causes, "on "+strings.Join(names, ", ")+": "+cause)
	}
	slices.Sort(causes)
	return strings.Join(causes, "; and ")
}
