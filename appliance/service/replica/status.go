package replica

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/words"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/appliance/service/problemkind"
)

// waitingCall returns the bytes that a node's replicas have waiting, by ID. They change too fast for the database.
var waitingCall = peers.Route[peers.None, map[string]int64]{
	Method: http.MethodGet, Path: "/node/v1/replicas/waiting", Timeout: peers.Timeout,
}

// lateAfter is what a replica may be behind beyond two intervals.
const lateAfter = 5 * time.Minute

// reclaimShown is how long the early deletion of points is a problem.
const reclaimShown = 24 * time.Hour

const obstacleText = "a failover would be refused: "

// RegisterPeerRoutes serves waitingCall and heldCall.
func (svc *Service) RegisterPeerRoutes(mux *http.ServeMux) {
	waitingCall.Serve(svc.deps.Peers, mux, func(context.Context, peers.None) (map[string]int64, error) {
		return svc.runner.waiting(), nil
	})
	heldCall.Serve(svc.deps.Peers, mux, func(context.Context, peers.None) ([]string, error) {
		return svc.guard.held(), nil
	})
}

// waiting asks the other nodes only if one of all has a point under way.
func (svc *Service) waiting(ctx context.Context, all []records.Replica) map[string]int64 {
	if !slices.ContainsFunc(all, isUnderWay) {
		return nil
	}
	bytes := map[string]int64{}
	for _, r := range waitingCall.OnOthers(ctx, svc.deps.Peers, nil) {
		maps.Copy(bytes, r.Value)
	}
	maps.Copy(bytes, svc.runner.waiting())
	for i := range all {
		if !isUnderWay(all[i]) {
			delete(bytes, all[i].ID)
		}
	}
	return bytes
}

func isUnderWay(r records.Replica) bool {
	point, _ := engineRecord(&r).UnderWay()
	return point != nil || r.Making.Stored != ""
}

// describe leaves Waiting out.
func (svc *Service) describe(r *records.Replica) api.Replica {
	out := engineRecord(r).Describe(time.Now())
	out.Name, out.Site, out.Volume, out.Remote = r.Name, r.Site, svc.volumeName(r), r.Far.Place
	out.EveryNS, out.RemoteEveryNS, out.Keep, out.Rate = int64(r.Every), int64(r.Far.Every), r.Keep, r.Rate
	out.NoHooks, out.NoCompress, out.Paused = r.NoHooks, r.NoCompress, r.Paused
	for _, area := range areasOf(r) {
		out.Sources = append(out.Sources, join(out.Volume, area))
	}
	out.VerifyEveryNS = int64(verifyInterval(r))
	out.Test = svc.describeTest(r)
	if n := len(r.Points); n > 0 && (r.Points[n-1].Local || r.Adopted) {
		out.Warnings = append(out.Warnings, r.Warnings...)
	}
	if r.Obstacle != "" {
		out.Warnings = append(out.Warnings, obstacleText+r.Obstacle)
	}
	if text := joiningText(r); text != "" {
		out.Warnings = append(out.Warnings, text)
	}
	if r.Far.Paused {
		out.Warnings = append(out.Warnings, "it is paused at site "+r.Site)
	}
	svc.describeAccess(r, &out)
	switch {
	case svc.deps.Volumes.Ejected(r.VolumeID):
		out.Problem = svc.errEjected(r).Error()
	case r.Deleting:
		out.Problem = "it is being deleted"
		if r.Problem != "" {
			out.Problem += ", but " + r.Problem
		}
	}
	return out
}

// Replica serves GET /v1/replicas/{name}.
func (svc *Service) Replica(ctx context.Context, name string) (api.Replica, error) {
	r, err := svc.find(ctx, name)
	if err != nil {
		return api.Replica{}, err
	}
	waiting := svc.waiting(ctx, []records.Replica{*r})
	out := svc.describe(r)
	out.Waiting = waiting[r.ID]
	noteHeld(r, &out, svc.heldElsewhere(ctx, []records.Replica{*r})[r.ID])
	return out, nil
}

// Replicas serves GET /v1/replicas.
func (svc *Service) Replicas(ctx context.Context) ([]api.Replica, error) {
	all, _, err := svc.assess(ctx)
	return all, err
}

// Problems is a health.ClusterSource. It asks no other site.
func (svc *Service) Problems(ctx context.Context) (problems []api.Problem, unknown []string) {
	_, problems, err := svc.assess(ctx)
	uncovered, listErr := svc.uncoveredProblems(ctx)
	return append(problems, uncovered...), problemkind.ReplicaFailing.UnknownIf(cmp.Or(err, listErr))
}

func (svc *Service) assess(ctx context.Context) (out []api.Replica, problems []api.Problem, _ error) {
	all, err := svc.deps.Store.List(ctx)
	waiting := svc.waiting(ctx, all)
	held := svc.heldElsewhere(ctx, all)
	out = make([]api.Replica, len(all))
	for i := range all {
		out[i] = svc.describe(&all[i])
		noteHeld(&all[i], &out[i], held[all[i].ID])
		problems = append(problems, problemsOf(&all[i], &out[i])...)
		out[i].Points, out[i].Waiting = nil, waiting[all[i].ID]
	}
	return out, problems, operation.APIError(err)
}

// problemsOf judges a replica by its record and its description.
func problemsOf(r *records.Replica, d *api.Replica) (problems []api.Problem) {
	subject := problemkind.Subject{Name: r.Name}
	if kind, text := troubleOf(r, d); kind != nil {
		problems = append(problems, kind.Newf(subject, "%s", text))
	}
	if d.Role == api.ReplicaPrimary && len(r.Warnings) > 0 { // they may last, and must not hide a failure
		problems = append(problems, problemkind.ReplicaIncomplete.Newf(subject, "%s", r.Warnings[0]))
	}
	if r.Obstacle != "" {
		problems = append(problems, problemkind.ReplicaBlocked.Newf(subject, "%s%s", obstacleText, r.Obstacle))
	}
	problems = slices.Concat(problems, problemsOfPins(d), problemsOfVerifications(r))
	if time.Since(r.Reclaimed) < reclaimShown {
		problems = append(problems, problemkind.ReplicaSpace.Newf(subject,
			"points were deleted before their retention expired, because volume %s is short of space", d.Volume))
	}
	diverged, unverified := 0, 0
	for _, p := range d.Points {
		if p.Diverged {
			diverged++
		}
		if p.Unverified {
			unverified++
		}
	}
	if unverified > 0 {
		problems = append(problems, problemkind.ReplicaUnverified.Newf(subject,
			"it keeps %s, whose data a repair may have changed", words.Count(unverified, "unverified point")))
	}
	if diverged > 0 && d.Role != api.ReplicaStale {
		problems = append(problems, problemkind.ReplicaDiverged.Newf(subject,
			"it keeps %s with writes that may exist nowhere else", words.Count(diverged, "diverged point")))
	}
	return problems
}

// troubleOf returns the worst thing that keeps a replica from protecting its images, or nil.
func troubleOf(r *records.Replica, d *api.Replica) (*problemkind.Kind, string) {
	every, behind := r.Every, time.Duration(d.BehindNS)
	if d.Role == api.ReplicaStandby {
		every = r.Far.Every
	}
	switch {
	case d.Role == api.ReplicaStale:
		text := "this site is stale: host writes here are no longer replicated to site " + r.Site
		return problemkind.ReplicaStale, strings.TrimSuffix(text+"; "+d.AccessNote, "; ")
	case d.Access == api.ReplicaWaiting:
		return problemkind.ReplicaWaiting, d.AccessNote
	case d.Displaced && r.Adopted:
		return problemkind.ReplicaDisplaced, "this primary was adopted from its volume, and has stopped replicating"
	case d.Displaced:
		return problemkind.ReplicaDisplaced,
			"this site is on a different LUN or machine than before, and has stopped replicating"
	case d.Problem != "" && (d.Role == api.ReplicaReleasing || d.Role == api.ReplicaPromoting):
		return problemkind.ReplicaHalfway, "it is still " + string(d.Role) + ": " + d.Problem
	case d.Role == api.ReplicaStandby && r.PeerRole == r.Role && !r.Deleting:
		return problemkind.ReplicaNoPrimary, "both sites are standbys, so neither serves the images"
	case d.Access == api.ReplicaUnconfirmed || d.Access == api.ReplicaPreferred:
		return problemkind.ReplicaFailing, strings.TrimSuffix(d.AccessNote+"; "+d.Problem, "; ")
	case d.Problem != "":
		return problemkind.ReplicaFailing, d.Problem
	case r.Paused:
		return problemkind.ReplicaPaused, "it is paused"
	case behind > 2*every+lateAfter: // also in a pause there, which this site's administrator may not know of
		return problemkind.ReplicaBehind, "the standby is " + behind.Round(time.Minute).String() + " behind"
	case d.Newest == "" && d.Role == api.ReplicaStandby && len(d.Points) > 0:
		return problemkind.ReplicaBehind, "the standby has no intact point of the current primary"
	case r.Far.Paused:
		return problemkind.ReplicaPaused, "it is paused at site " + r.Site
	case d.Newest == "":
		return problemkind.ReplicaFirstCopy, "the standby has no point yet"
	case joiningText(r) != "":
		return problemkind.ReplicaFirstCopy, joiningText(r)
	}
	return nil, ""
}

func joiningText(r *records.Replica) string {
	if p := engineRecord(r).Newest(); p != nil && p.Joining > 0 {
		return "a failover would not include " + words.Count(p.Joining, "new image") + ", whose first copy is incomplete"
	}
	return ""
}
