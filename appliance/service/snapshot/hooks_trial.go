package snapshot

import (
	"context"
	"fmt"
	"path/filepath"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/snapshot/hook"
)

// trialSnapshot is the value of LUNAR_SNAPSHOT during a test.
const trialSnapshot = "hook-test"

// TestHook serves POST /v1/images/{volume}/{path}/hook/test. It runs both steps on the hook's node, and takes no
// snapshot.
func (svc *HookService) TestHook(ctx context.Context, volume, path string) (api.HookTest, error) {
	h, err := svc.Hook(ctx, volume, path)
	if err != nil {
		return api.HookTest{}, err
	}
	v, err := svc.deps.Volumes.ByName(volume)
	if err != nil {
		return api.HookTest{}, err
	}
	limited, cancel := context.WithTimeout(ctx, hookQueueLimit)
	defer cancel()
	unlock, err := svc.deps.DB.LockHooks(limited, v.ID) // or the test would resume an application during a snapshot
	if err != nil {
		return api.HookTest{}, err
	}
	defer unlock()
	svc.deps.Events.Record(ctx, records.Event{Kind: "image.hook", Volume: volume,
		Text: fmt.Sprintf("an administrator is testing the hook of image %s on node %s", h.Image, h.Node)})
	if h.Node != svc.deps.Node { // the lock must be held until the after step has run, even if the caller gives up
		ctx = context.WithoutCancel(ctx)
	}
	return testHookCall.On(ctx, svc.deps.Peers, h.Node, hookRequest{VolumeID: v.ID, Path: path})
}

func (svc *HookService) testLocal(ctx context.Context, request hookRequest) (api.HookTest, error) {
	v, h, err := svc.ownHook(ctx, request)
	if err != nil {
		return api.HookTest{}, err
	}
	job := hook.Job{Volume: v.Name(), Image: v.Name() + "/" + request.Path, Snapshot: trialSnapshot}
	trial, err := hook.Try(ctx, filepath.Join(svc.deps.StateDir, hookFolder), specOf(&h), job)
	if err != nil {
		return api.HookTest{}, api.Errorf(api.Failed, "%v", err)
	}
	if trial.After.Failure == "" {
		trial.After.Failure = trial.Late
	}
	out := api.HookTest{Image: job.Image, Node: svc.deps.Node}
	if h.Agent != "" || h.Before != "" {
		out.Steps = append(out.Steps, describeStep("before", trial.Before))
	}
	if h.Agent != "" || h.After != "" {
		out.Steps = append(out.Steps, describeStep("after", trial.After))
	}
	return out, nil
}

func describeStep(phase string, s hook.Step) api.HookStep {
	return api.HookStep{
		Phase: phase, ExitStatus: s.Status, Output: s.Output, FileSystems: s.FileSystems, Failure: s.Failure,
	}
}
