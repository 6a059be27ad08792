package rollout

import (
	"context"
	"encoding/json"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"lunar/appliance/service/rollout/steps"
)

// restartingAgent fails every call before readyAt.
type restartingAgent struct{ readyAt time.Time }

func (a restartingAgent) Send(context.Context, string, json.RawMessage) (json.RawMessage, error) {
	if time.Now().Before(a.readyAt) {
		return nil, errors.New("no answer")
	}
	return json.RawMessage(`{"version":"2"}`), nil
}

func TestVersionIsReadAfterABriefOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for outage, want := range map[time.Duration]string{steps.HealthLimit / 2: "2", 2 * steps.HealthLimit: ""} {
			got, err := readVersion(t.Context(), restartingAgent{time.Now().Add(outage)})
			if got != want || (err != nil) != (want == "") {
				t.Errorf("an outage of %v: %q, %v", outage, got, err)
			}
		}
	})
}
