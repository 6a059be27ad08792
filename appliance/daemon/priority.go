package daemon

import (
	"runtime"

	"golang.org/x/sys/unix"

	"lunar/appliance/config"
)

// laneNiceSteps is how far the lanes' nice value lies below lunard's. The scheduler then weighs a lane
// as about nine other threads. docs/development/io-path.md says why that starves none of them.
const laneNiceSteps = 10

// schedulingRoom is what decides whether "auto" raises the lanes.
type schedulingRoom struct {
	spareCPUs int // beyond the lanes
	niceSteps int // by which RLIMIT_NICE lets a thread rise
}

func currentSchedulingRoom(lanes int) schedulingRoom {
	room := schedulingRoom{spareCPUs: runtime.NumCPU() - lanes}
	var limit unix.Rlimit
	now, err := unix.Getpriority(unix.PRIO_PROCESS, 0)
	if err == nil && unix.Getrlimit(unix.RLIMIT_NICE, &limit) == nil {
		room.niceSteps = allowedNiceSteps(limit.Cur, now)
	}
	return room
}

// allowedNiceSteps takes RLIMIT_NICE and the result of getpriority(2), which both count 20 - nice.
func allowedNiceSteps(limit uint64, now int) int {
	const best = 40
	return max(int(min(limit, best))-now, 0)
}

// lanePriority returns uring.Options.Priority for a value of engine.priority. "auto" goes by the limit
// and not by CAP_SYS_NICE, so that a lunard that root starts by hand does not outrank its neighbours.
func (r schedulingRoom) lanePriority(setting string) int {
	switch {
	case setting == config.PriorityRaised:
		return laneNiceSteps
	case setting == config.PriorityAuto && r.spareCPUs > 0:
		return min(laneNiceSteps, r.niceSteps)
	}
	return 0
}
