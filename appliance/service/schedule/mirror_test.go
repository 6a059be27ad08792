package schedule

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
)

// slowMirror finishes its verification after an hour.
type slowMirror struct {
	started   time.Time
	different int64
}

func (m *slowMirror) VerifyMirror(ctx context.Context, volume string) (api.Volume, error) {
	m.started = time.Now()
	detail, err := m.Volume(ctx, volume)
	return detail.Volume, err
}

func (m *slowMirror) Volume(context.Context, string) (api.VolumeDetail, error) {
	v := &api.MirrorVerification{Requested: m.started}
	if time.Since(m.started) >= time.Hour {
		v.Finished = time.Now()
		v.Different = m.different
	}
	return api.VolumeDetail{Volume: api.Volume{Mirror: &api.Mirror{Verification: v}}}, nil
}

func TestVerifyMirrorAwaitsTheResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for different, want := range map[int64]string{0: "the copies are equal", 4096: "the copies differ in 4KiB"} {
			a := taskAttempt{deps: &Deps{Mirrors: &slowMirror{different: different}}}
			err := a.verifyMirror(t.Context())
			said := slices.Concat(a.warnings, a.done)
			if err != nil || !slices.Equal(said, []string{want}) || (len(a.warnings) > 0) != (different > 0) {
				t.Errorf("%d bytes differ: %q, %v", different, said, err)
			}
		}
	})
}

func TestVerifyMirrorDelaysNoSnapshot(t *testing.T) {
	verify := &records.Schedule{Task: api.TaskVerifyMirror, VolumeID: "v"}
	if conflicts(verify, &records.Schedule{Task: api.TaskSnapshot, VolumeID: "v"}) || !conflicts(verify, verify) {
		t.Error("a verification must wait for another one, and for nothing else")
	}
}

func TestSecondaryIsPreferredToADrainingCoordinator(t *testing.T) {
	ready := map[string]elections.CopyStatus{"v": {Promotable: true}}
	view := &elections.View{
		Nodes: map[string]elections.Presence{
			"n1": {Paths: map[string]bool{"v": true}, Copies: ready, Draining: true},
			"n2": {Paths: map[string]bool{"v": false}, Copies: ready},
		},
		Mirrors: map[string]records.Mirror{"v": {Current: []string{"n1", "n2"}}},
	}
	if s := (&records.Schedule{VolumeID: "v"}); suitability(s, view, "n2") <= suitability(s, view, "n1") {
		t.Error("the schedule stays on the node that is about to stop")
	}
}
