package setup

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/appliance/service/problemkind"
	"lunar/appliance/service/schedule"
	"lunar/appliance/service/snapshot"
)

// Approver shows and approves the hooks and schedules that came with a volume.
type Approver struct {
	Setups    *Service
	Hooks     *snapshot.HookService
	Schedules *schedule.Service
}

func describeWaiting(volume string, w *records.WaitingSetup) api.WaitingSetup {
	out := api.WaitingSetup{Volume: volume}
	if w.Empty() {
		return out
	}
	for _, path := range slices.Sorted(maps.Keys(w.Hooks)) {
		h := w.Hooks[path]
		out.Hooks = append(out.Hooks, api.Hook{Image: volume + "/" + path, Node: h.Node,
			Before: h.Before, After: h.After, Agent: h.Agent, LimitNS: int64(h.Limit)})
	}
	for i := range w.Schedules {
		s := api.Schedule{ScheduleSpec: schedule.SpecOf(&w.Schedules[i], volume), Volume: volume, State: api.ScheduleIdle}
		if w.Schedules[i].Paused {
			s.State = api.SchedulePaused
		}
		out.Schedules = append(out.Schedules, s)
	}
	for _, t := range w.Tokens {
		out.Tokens = append(out.Tokens, api.AccessToken{ID: t.ID, Name: t.Name, Role: t.Role, Volumes: []string{volume},
			Folders: t.Folders,
			Created: t.Created, Expires: t.Expires})
	}
	data, _ := json.Marshal(w) // it was read from JSON
	out.Digest = fmt.Sprintf("%.16x", sha256.Sum256(data))
	return out
}

// Problems is a health.ClusterSource. It reports the volumes whose setup waits for approval.
func (a *Approver) Problems(ctx context.Context) (problems []api.Problem, unknown []string) {
	all, err := a.Setups.deps.DB.WaitingStore().All(ctx)
	for _, v := range a.Setups.deps.Volumes.All() {
		if w, ok := all[v.ID]; ok {
			problems = append(problems, problemkind.SetupWaiting.Newf(problemkind.Subject{Name: v.Name()},
				"its hooks (%d), schedules (%d) and tokens (%d) are disabled until they are approved",
				len(w.Hooks), len(w.Schedules), len(w.Tokens)))
		}
	}
	return problems, problemkind.SetupWaiting.UnknownIf(err)
}

// WaitingSetup serves GET /v1/volumes/{volume}/waiting.
func (a *Approver) WaitingSetup(ctx context.Context, volume string) (api.WaitingSetup, error) {
	v, err := a.Setups.deps.Volumes.ByName(volume)
	if err != nil {
		return api.WaitingSetup{}, err
	}
	w, err := a.Setups.deps.DB.WaitingStore().Get(ctx, v.ID)
	return describeWaiting(volume, &w), operation.APIError(err)
}

// WaitingSchedules serves GET /v1/waiting-schedules.
func (a *Approver) WaitingSchedules(ctx context.Context) ([]api.WaitingSchedule, error) {
	all, err := a.Setups.deps.DB.WaitingStore().All(ctx)
	out := []api.WaitingSchedule{}
	for _, v := range a.Setups.deps.Volumes.All() {
		w := all[v.ID]
		for i := range w.Schedules {
			one := describeWaiting(v.Name(), &records.WaitingSetup{Schedules: w.Schedules[i : i+1]})
			out = append(out, api.WaitingSchedule{Schedule: one.Schedules[0], Digest: one.Digest,
				UnknownNode: !a.Schedules.HasNode(w.Schedules[i].Node)})
		}
	}
	return out, operation.APIError(err)
}

// selectSchedule reduces w to the schedule of that name. It returns the paths of the images whose hooks go on waiting.
func (a *Approver) selectSchedule(ctx context.Context, volume string, w *records.WaitingSetup, name string) []string {
	var unhooked []string
	for path := range w.Hooks {
		if _, err := a.Hooks.Hook(ctx, volume, path); err != nil {
			unhooked = append(unhooked, path)
		}
	}
	isOther := func(s records.Schedule) bool { return s.Name != name }
	*w = records.WaitingSetup{Schedules: slices.DeleteFunc(w.Schedules, isOther)}
	return unhooked
}

// ApproveSetup serves POST /v1/volumes/{volume}/approve. Hooks are set before a schedule can run.
func (a *Approver) ApproveSetup(ctx context.Context, volume string, r api.ApproveSetup) error {
	deps := &a.Setups.deps
	v, err := deps.Volumes.ByName(volume)
	if err != nil {
		return err
	}
	seen, err := deps.DB.WaitingStore().Get(ctx, v.ID)
	var unhooked []string
	if r.Schedule != "" {
		unhooked = a.selectSchedule(ctx, volume, &seen, r.Schedule)
	}
	switch {
	case err != nil:
		return operation.APIError(err)
	case seen.Empty() && r.Schedule != "":
		return api.Errorf(api.NotFound, "volume %s has no schedule %.40q that awaits approval", volume, r.Schedule)
	case seen.Empty():
		return nil
	case describeWaiting(volume, &seen).Digest != r.Digest:
		return api.Errorf(api.Refused, "the items awaiting approval for volume %s differ from those shown", volume).
			WithHint("review them again: lunarctl volume approve %s", volume)
	}
	done, what := seen, "discarded"
	var failures []string
	if !r.Discard {
		what = "approved"
		done, failures = a.approve(ctx, v.ID, volume, &seen, r, unhooked)
	}
	err = deps.DB.WaitingStore().Update(ctx, v.ID, func(w *records.WaitingSetup) error {
		maps.DeleteFunc(w.Hooks, func(path string, h records.Hook) bool { return done.Hooks[path] == h })
		for i := range done.Schedules {
			w.Schedules = slices.DeleteFunc(w.Schedules, named(done.Schedules[i].Name))
		}
		for i := range done.Tokens {
			w.Tokens = slices.DeleteFunc(w.Tokens, withID(done.Tokens[i].ID))
		}
		return nil
	})
	if err == nil && !done.Empty() {
		deps.Events.Record(ctx, records.Event{Kind: "volume.approve", Volume: volume, Text: fmt.Sprintf(
			"volume %s: hooks (%d), schedules (%d) and tokens (%d) were %s",
			volume, len(done.Hooks), len(done.Schedules), len(done.Tokens), what)})
	}
	if len(failures) > 0 {
		return api.Errorf(api.Refused, "still awaiting approval: %s", strings.Join(failures, "; ")).
			WithForceHint(
				"correct the problem, and run `lunarctl volume approve %s` again; --node replaces an unknown "+
					"node, --force accepts a failing destination or a missing hook, --discard discards the "+
					"remaining items", volume)
	}
	return operation.APIError(err)
}

// approve puts w into effect. unhooked has the paths of the images whose hooks go on waiting.
func (a *Approver) approve(
	ctx context.Context, volumeID, volume string, w *records.WaitingSetup, r api.ApproveSetup, unhooked []string,
) (done records.WaitingSetup, failures []string) {
	nodeFor := func(name string) string {
		if a.Schedules.HasNode(name) {
			return name
		}
		return cmp.Or(r.Node, name)
	}
	done.Hooks = map[string]records.Hook{}
	for _, h := range describeWaiting(volume, w).Hooks {
		path := strings.TrimPrefix(h.Image, volume+"/")
		_, err := a.Hooks.Hook(ctx, volume, path) // one that was set meanwhile stays
		if h.Node = nodeFor(h.Node); api.CodeOf(err) == api.NotFound {
			_, err = a.Hooks.SetHook(ctx, volume, path, h)
		}
		if err != nil {
			failures = append(failures, fmt.Sprintf("the hook of %s: %v", h.Image, err))
			unhooked = append(unhooked, path)
			continue
		}
		done.Hooks[path] = w.Hooks[path]
	}
	for _, s := range w.Schedules {
		if !r.Force && runsHookOf(&s, unhooked) {
			failures = append(failures, fmt.Sprintf("schedule %s: it would run without a hook", s.Name))
			continue
		}
		s.VolumeID, s.Node = volumeID, nodeFor(s.Node)
		if r.Schedule != "" {
			s.ID = "" // a browser may approve it, so its retention must not reach the copies made under the old ID
		}
		if err := a.Schedules.Adopt(ctx, s, r.Force); err != nil {
			failures = append(failures, fmt.Sprintf("schedule %s: %v", s.Name, err))
			continue
		}
		done.Schedules = append(done.Schedules, s)
	}
	for _, t := range w.Tokens {
		if err := a.Setups.approveToken(ctx, volumeID, t); err != nil {
			failures = append(failures, fmt.Sprintf("token %s: %v", t.Name, err))
			continue
		}
		done.Tokens = append(done.Tokens, t)
	}
	return done, failures
}

// runsHookOf reports whether a schedule runs the hook of an image at one of the paths.
func runsHookOf(s *records.Schedule, paths []string) bool {
	if s.NoHooks || s.Task != api.TaskSnapshot && s.Task != api.TaskBackup {
		return false
	}
	return slices.ContainsFunc(paths, s.Covers)
}
