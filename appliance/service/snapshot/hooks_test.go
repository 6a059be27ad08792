package snapshot

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"

	"lunar/appliance/cluster/records"
	"lunar/appliance/service/snapshot/hook"
)

func TestGuestsThawAtTheInstant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var thawed, resumed int
		counting := func(n *int) func(context.Context, bool) error {
			return func(context.Context, bool) error { *n++; return nil }
		}
		sh := &snapshotHooks{hooks: []*imageHook{
			{hook: records.Hook{Agent: "/run/agent"}, end: counting(&thawed)},
			{hook: records.Hook{After: "true"}, end: counting(&resumed)},
		}}
		want := func(when string, agent, command int) {
			if synctest.Wait(); thawed != agent || resumed != command {
				t.Errorf("%s: %d thaws and %d commands, want %d and %d", when, thawed, resumed, agent, command)
			}
		}
		sh.takeAndThaw(t.Context(), func(atInstant func()) error {
			want("before the instant", 0, 0)
			atInstant()
			want("while blocks are shared", 1, 0)
			return nil
		})
		sh.finish(t.Context(), true, func(*imageHook) bool { return true })
		want("at the end", 1, 1)
	})
}

func TestLateHookIsBlamed(t *testing.T) {
	ending := func(err error) func(context.Context, bool) error {
		return func(context.Context, bool) error { return err }
	}
	sh := &snapshotHooks{hooks: []*imageHook{
		{path: "good", end: ending(nil)}, {path: "late", end: ending(hook.ErrLate)},
		{path: "untidy", end: ending(hook.ErrAfter)},
	}}
	sh.finish(t.Context(), true, func(*imageHook) bool { return true })
	var blamed *hookError
	if !errors.As(sh.blame(sh.late), &blamed) || !slices.Equal(blamed.FailedPaths(), []string{"late"}) {
		t.Errorf("%+v", blamed)
	}
}
