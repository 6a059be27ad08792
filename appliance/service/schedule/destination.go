package schedule

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/peers"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/encryption"
)

// trialCall tries a destination.
var trialCall = peers.Route[destinationTrial, trialResult]{Path: "/node/v1/destination-trials", Timeout: trialCallLimit}

// Time limits of a trial, and of the call for one.
const (
	trialLimit     = 30 * time.Second
	trialCallLimit = trialLimit + 10*time.Second

	exerciseCallLimit = destination.ExerciseLimit + destination.CleanupLimit + 10*time.Second
)

// destinationTrial is the request of trialCall.
type destinationTrial struct {
	To       string `json:"to"`
	EnvFile  string `json:"envFile,omitempty"`
	VolumeID string `json:"volumeId,omitempty"`
	Encrypt  bool   `json:"encrypt,omitempty"`

	ReadOf string `json:"readOf,omitempty"` // a volume's ID: its points are only read, so nothing need be writable
	Series string `json:"series,omitempty"` // the ID of a schedule that saves the database

	Salt encryption.Salt `json:"salt,omitzero"` // asks for a PasswordCheck

	Exercise bool `json:"exercise,omitempty"` // asks for destination.Exercise instead; 0.8 repeats its other checks
}

// trialResult is the answer to a destinationTrial.
type trialResult struct {
	Failure       string `json:"failure,omitempty"`
	PasswordCheck string `json:"passwordCheck,omitempty"`

	Probes    bool     `json:"probes,omitempty"`    // Until 0.10: 0.8 sends probes only to a node that sets it
	OnOwnDisk bool     `json:"onOwnDisk,omitempty"` // the destination is a folder on the node's system or state disk
	Warnings  []string `json:"warnings,omitempty"`
}

// RegisterPeerRoutes serves trialCall and probeCall.
func (svc *Service) RegisterPeerRoutes(mux *http.ServeMux) {
	trialCall.Serve(svc.deps.Peers, mux, func(ctx context.Context, trial destinationTrial) (trialResult, error) {
		return svc.tryHere(ctx, trial), nil
	})
	probeCall.Serve(svc.deps.Peers, mux, probeHere)
}

func (svc *Service) tryHere(ctx context.Context, trial destinationTrial) (r trialResult) {
	if trial.Exercise {
		return svc.exerciseHere(ctx, trial)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, trialLimit,
		fmt.Errorf("destination %s has not answered within %v", trial.To, trialLimit))
	defer cancel()
	var err error
	switch {
	case trial.ReadOf != "":
		_, err = svc.deps.Backups.VolumePoints(ctx, trial.To, trial.EnvFile, trial.ReadOf)
	case trial.Series != "":
		err = svc.deps.Backups.TryDatabaseDestination(ctx, trial.To, trial.EnvFile, trial.Series, trial.Encrypt)
	default:
		err = svc.deps.Backups.TryDestination(ctx, trial.To, trial.EnvFile, trial.VolumeID, trial.Encrypt)
	}
	o := destination.Options{Location: trial.To, EnvFile: trial.EnvFile, Timeout: trialLimit, Named: svc.deps.Named}
	if err == nil {
		err = o.LoadPassphrase(ctx)
	}
	if err == nil && trial.Salt != (encryption.Salt{}) {
		r.PasswordCheck, err = o.PasswordCheck(trial.Salt)
	}
	if err != nil {
		return trialResult{Failure: err.Error()}
	}
	r.Probes = true
	r.OnOwnDisk = o.LocalFolder() != "" && o.SharesFileSystem(ctx, svc.deps.StateDir, "/")
	if trial.Encrypt {
		r.Warnings = o.PasswordWarnings()
	}
	return r
}

func (svc *Service) exerciseHere(ctx context.Context, trial destinationTrial) trialResult {
	ctx, cancel := context.WithTimeoutCause(ctx, destination.ExerciseLimit,
		fmt.Errorf("destination %s has not completed the test within %v", trial.To, destination.ExerciseLimit))
	defer cancel()
	switch err := svc.deps.Backups.ExerciseDestination(ctx, trial.To, trial.EnvFile, trial.Series == ""); {
	case errors.Is(err, destination.ErrLocked):
		return trialResult{Warnings: []string{"writing and expiry were not tested: " + err.Error()}}
	case err != nil:
		return trialResult{Failure: err.Error()}
	}
	return trialResult{}
}

// exercise lets the first node that has passed its trial write, merge and expire files, and adds that to its result.
// One node finds the limits of the server, and several would lock each other out of a restic repository. A schedule
// that keeps everything may have an append-only destination, from which the test could not remove its files.
func (svc *Service) exercise(
	ctx context.Context, s *records.Schedule, trial destinationTrial, results []peers.Result[trialResult],
) {
	passed := func(r peers.Result[trialResult]) bool { return r.Err == nil && r.Value.Failure == "" }
	i := slices.IndexFunc(results, passed)
	if i < 0 || s.Task == api.TaskVerify || keepsAll(s) {
		return
	}
	trial.Exercise = true
	r := &results[i]
	var exercised trialResult
	exercised, r.Err = trialCall.Within(exerciseCallLimit).OnMember(ctx, svc.deps.Peers, r.Peer, trial)
	r.Value.Failure = exercised.Failure
	r.Value.Warnings = slices.Compact(append(r.Value.Warnings, exercised.Warnings...))
}

// failOtherPasswords fails the nodes whose password differs from the first one's. A new destination would take
// that of whichever node runs first.
func failOtherPasswords(results []peers.Result[trialResult]) {
	first := slices.IndexFunc(results, func(r peers.Result[trialResult]) bool { return r.Value.PasswordCheck != "" })
	for i := range results {
		if r := &results[i].Value; r.PasswordCheck != "" && r.PasswordCheck != results[first].Value.PasswordCheck {
			r.Failure = "its password differs from that on node " + results[first].Peer.Name
		}
	}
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
	if s.Task == api.TaskDatabase {
		trial.Series = cmp.Or(s.ID, "new") // a schedule gets its ID when it is stored
	}
	nodes := slices.DeleteFunc(svc.deps.Peers.Present(), excluded)
	if s.Encrypt && s.Node == "" && len(nodes) > 0 {
		trial.Salt = encryption.NewSalt()
	}
	if self := svc.deps.Peers.Self(); !svc.deps.Witness && !excluded(self) {
		nodes = slices.Insert(nodes, 0, self)
	}
	var warnings, failures []string
	for _, m := range slices.DeleteFunc(slices.Clone(svc.deps.Peers.Absent()), excluded) {
		warnings = append(warnings, fmt.Sprintf("the destination was not tested from node %s, which is down", m.Name))
	}
	results := trialCall.OnEach(ctx, svc.deps.Peers, nodes, trial)
	failOtherPasswords(results)
	if s.Task != api.TaskVerify { // it may have no right to write, and fails by itself in a folder without points
		warnings = append(warnings, checkSharedFolder(ctx, s.To, results, svc.probeOn)...)
	}
	svc.exercise(ctx, s, trial, results)
	for _, r := range results {
		for _, text := range r.Value.Warnings {
			warnings = append(warnings, fmt.Sprintf("on node %s: %s", r.Peer.Name, text))
		}
		switch {
		case r.Err != nil:
			warnings = append(warnings,
				fmt.Sprintf("the destination was not tested from node %s: %v", r.Peer.Name, r.Err))
		case r.Value.Failure != "":
			failures = append(failures, fmt.Sprintf("on node %s: %s", r.Peer.Name, r.Value.Failure))
		}
	}
	if len(failures) > 0 && !force {
		return nil, api.Errorf(api.Refused, "the %s would fail %s", runName(s), strings.Join(failures, "; and ")).
			WithForceHint("correct the problem, use --node with a node that can access the destination, or use --force")
	}
	for _, text := range failures {
		warnings = append(warnings, "the "+runName(s)+" would fail "+text)
	}
	return warnings, nil
}
