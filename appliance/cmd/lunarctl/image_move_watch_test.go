package main

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

// watchSilence watches a node that does not answer for a while, and then reports the end.
func watchSilence(ctx context.Context, silence time.Duration, refusal api.Code) (told string, _ error) {
	var out strings.Builder
	w := moveWatch{moveRun: &moveRun{cli: &cli{err: &out}}, subject: "the move", advice: "stop it with --cancel"}
	back := time.Now().Add(silence)
	err := w.run(ctx, func(context.Context) (bool, error) {
		if time.Now().Before(back) {
			return false, api.Errorf(refusal, "no answer")
		}
		return true, nil
	})
	return out.String(), err
}

func TestWatchOutlastsASilentNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		told, err := watchSilence(t.Context(), moveSilenceLimit-time.Second, api.Unreachable)
		if err != nil || strings.Count(told, "still trying") != 1 {
			t.Errorf("%v, after %q", err, told)
		}
		_, err = watchSilence(t.Context(), 2*moveSilenceLimit, api.Unavailable)
		apitest.WantRefusal(t, err, api.Unreachable, "the move continues", "--cancel")
		_, err = watchSilence(t.Context(), time.Minute, api.Unauthorized)
		apitest.WantRefusal(t, err, api.Unauthorized)
	})
}

func TestInterruptSaysThatTheMoveGoesOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, interrupt := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, interrupt)
		_, err := watchSilence(ctx, time.Minute, api.Unreachable)
		apitest.WantRefusal(t, err, api.Failed, "interrupted, but the move continues", "--cancel")
	})
}

func TestRateLeavesOutTheTimeInTheQueue(t *testing.T) {
	var meter rateMeter
	start := time.Unix(0, 0)
	meter.describe(0, 100<<20, start)
	meter.describe(10<<20, 100<<20, start.Add(time.Hour))
	got := meter.describe(30<<20, 100<<20, start.Add(time.Hour+2*time.Second))
	if want := "30% of 100MiB, 10MiB/s, 7s left"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
