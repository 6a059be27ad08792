package schedule

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/peers"
)

// pathTrials is the peer route that tries a destination.
const pathTrials = "/node/v1/destination-trials"

// Time limits of a trial, and of the call for one.
const (
	trialLimit     = 30 * time.Second
	trialCallLimit = trialLimit + 10*time.Second
)

// destinationTrial is the body of a call to pathTrials. The answer is why it failed, or "".
type destinationTrial struct {
	To       string `json:"to"`
	EnvFile  string `json:"envFile,omitempty"`
	VolumeID string `json:"volumeId,omitempty"`
	Encrypt  bool   `json:"encrypt,omitempty"`

	ReadOf string `json:"readOf,omitempty"` // a volume's ID: its points are only read, so nothing need be writable
}

// RegisterPeerRoutes serves pathTrials.
func (svc *Service) RegisterPeerRoutes(mux *http.ServeMux) {
	mux.HandleFunc("POST "+pathTrials, func(w http.ResponseWriter, r *http.Request) {
		peers.Handle(svc.deps.Peers, w, r, func(ctx context.Context, trial destinationTrial) (string, error) {
			return svc.tryHere(ctx, trial), nil
		})
	})
}

func (svc *Service) tryHere(ctx context.Context, trial destinationTrial) (failure string) {
	ctx, cancel := context.WithTimeoutCause(ctx, trialLimit,
		fmt.Errorf("destination %s has not answered within %v", trial.To, trialLimit))
	defer cancel()
	var err error
	if trial.ReadOf != "" {
		_, err = svc.deps.Backups.VolumePoints(ctx, trial.To, trial.EnvFile, trial.ReadOf)
	} else {
		err = svc.deps.Backups.TryDestination(ctx, trial.To, trial.EnvFile, trial.VolumeID, trial.Encrypt)
	}
	if err != nil {
		return err.Error()
	}
	return ""
}

// tryDestination tries a backup's destination from each node that may run it. A node that cannot be
// asked gives a warning. One that fails refuses the schedule, or with force gives a warning too.
func (svc *Service) tryDestination(ctx context.Context, s *records.Schedule, force bool) ([]string, error) {
	if !hasDestination(s.Task) {
		return nil, nil
	}
	excluded := func(m records.Member) bool { return s.Node != "" && s.Node != m.Name }
	trial := destinationTrial{To: s.To, EnvFile: s.EnvFile, VolumeID: s.VolumeID, Encrypt: s.Encrypt}
	if s.Task == api.TaskVerify {
		trial.ReadOf = s.VolumeID
	}
	self := peers.Result[string]{Peer: records.Member{Name: svc.deps.Node}}
	var here sync.WaitGroup
	if !svc.deps.Witness && !excluded(self.Peer) {
		here.Go(func() { self.Value = svc.tryHere(ctx, trial) })
	}
	var warnings, failures []string
	for _, m := range slices.DeleteFunc(slices.Clone(svc.deps.Peers.Absent()), excluded) {
		warnings = append(warnings, fmt.Sprintf("the destination was not tried from node %s, which is down", m.Name))
	}
	present := slices.DeleteFunc(slices.Clone(svc.deps.Peers.Present()), excluded)
	results := peers.CallAll[string](ctx, svc.deps.Peers, present, trialCallLimit, http.MethodPost, pathTrials, trial)
	here.Wait()
	for _, r := range slices.Insert(results, 0, self) {
		switch {
		case r.Err != nil:
			warnings = append(warnings,
				fmt.Sprintf("the destination was not tried from node %s: %v", r.Peer.Name, r.Err))
		case r.Value != "":
			failures = append(failures, fmt.Sprintf("on node %s: %s", r.Peer.Name, r.Value))
		}
	}
	if len(failures) > 0 && !force {
		return nil, api.Errorf(api.Refused, "the %s would fail %s", runName(s), strings.Join(failures, "; and ")).
			WithHint("correct that, or give --node with a node that has the destination, or --force")
	}
	for _, text := range failures {
		warnings = append(warnings, "the "+runName(s)+" would fail "+text)
	}
	return warnings, nil
}
