package daemon

import (
	"testing"

	"golang.org/x/sys/unix"

	"lunar/appliance/config"
)

func TestLanePriority(t *testing.T) {
	for _, c := range []struct {
		setting string
		room    schedulingRoom
		want    int
	}{
		{config.PriorityAuto, schedulingRoom{spareCPUs: 1, niceSteps: 20}, laneNiceSteps},
		{config.PriorityAuto, schedulingRoom{spareCPUs: 1, niceSteps: 2}, 2},
		{config.PriorityAuto, schedulingRoom{spareCPUs: 1}, 0},
		{config.PriorityAuto, schedulingRoom{niceSteps: 20}, 0},
		{config.PriorityRaised, schedulingRoom{}, laneNiceSteps},
		{config.PriorityNormal, schedulingRoom{spareCPUs: 1, niceSteps: 20}, 0},
	} {
		if got := c.room.lanePriority(c.setting); got != c.want {
			t.Errorf("%s with %+v: %d, want %d", c.setting, c.room, got, c.want)
		}
	}
}

func TestAllowedNiceSteps(t *testing.T) {
	const unit = 30 // LimitNICE=-10
	for _, c := range []struct {
		limit      uint64
		nice, want int
	}{{0, 0, 0}, {unit, 0, 10}, {unit, -4, 6}, {unit, -15, 0}, {unix.RLIM_INFINITY, 0, 20}} {
		if got := allowedNiceSteps(c.limit, 20-c.nice); got != c.want {
			t.Errorf("limit %d at nice %d: %d steps, want %d", c.limit, c.nice, got, c.want)
		}
	}
}
