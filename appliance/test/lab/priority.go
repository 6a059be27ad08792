package lab

import (
	"fmt"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"lunar/appliance/config"
)

// ExpectPriority returns by how much the nice value of the daemon's lanes lies below the caller's. It fails if that
// does not fit the value of engine.priority, as without CAP_SYS_NICE. It is for a shared kernel.
func (n *Lunard) ExpectPriority(setting string) (steps int, err error) {
	own, err := unix.Getpriority(unix.PRIO_PROCESS, 0) // 20 - nice
	if err != nil {
		return 0, err
	}
	threads, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", n.PID()))
	for _, thread := range threads {
		id, _ := strconv.Atoi(thread.Name())
		if its, err := unix.Getpriority(unix.PRIO_PROCESS, id); err == nil { // else it has ended
			steps = max(steps, its-own)
		}
	}
	if err == nil && (steps > 0) != (setting == config.PriorityRaised) {
		err = fmt.Errorf("with engine.priority = %q, the lanes are raised by %d", setting, steps)
	}
	return steps, err
}
