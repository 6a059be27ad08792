package health

import (
	"context"
	"slices"
	"testing"

	"lunar/appliance/api"
)

// The status is needed during the pause, so it must not list the images of a volume whose disk does not answer.
func TestStatusOfAPausedArray(t *testing.T) {
	volumes := []api.Volume{
		{Name: "A", State: api.Paused, StateReason: parsed("ArrayPause"), Size: 100, Free: 50},
		{Name: "B", State: api.Direct, Size: 100, Free: 50},
	}
	c := &Checker{
		Cluster: answer(new(api.Cluster)), Nodes: answer(new([]api.Node)), Volumes: answer(&volumes),
		Targets: answer(new([]api.Target)), Sessions: answer(new(api.Sessions)), Jobs: answer(new([]api.Job)),
		Images: func(_ context.Context, volume string) ([]api.Image, error) {
			if volume != "B" {
				t.Errorf("the images of %q were listed", volume)
			}
			return make([]api.Image, 1), nil
		},
	}
	s, err := c.Status(t.Context())
	if err != nil || s.Health != api.HealthCritical || s.Images != 1 || !slices.Equal(s.Uncounted, []string{"A"}) {
		t.Errorf("%+v, %v", s, err)
	}
}
