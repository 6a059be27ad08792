package volumes

import (
	"errors"
	"time"

	"lunar/appliance/node/fence"
)

// deviceFacts is what a deviceWatcher knows of a volume's device after it has checked it.
type deviceFacts struct {
	alarmed     bool // it was removed, or leads to another LUN
	pathLost    bool
	namedByPath bool // its LUN has no identity by which another device could be found
	belowMap    bool // it has become a path of a multipath map, and cannot be mounted
	mounted     bool // this node may have the volume mounted
	sinceSearch time.Duration
}

// searchDue reports whether to look for a device that replaces the present one.
func (f deviceFacts) searchDue() bool {
	unusable := f.alarmed || f.pathLost && !f.namedByPath || f.belowMap
	return unusable && !f.mounted && f.sinceSearch >= RetryInterval
}

// sizeFacts is what a deviceWatcher knows of the size of a volume's LUN.
type sizeFacts struct {
	device, fileSystem int64 // bytes
	sinceRescan        time.Duration
	pathLost           bool
}

// rescanDue reports whether to ask the LUN for its size.
func (f sizeFacts) rescanDue() bool {
	return f.device < f.fileSystem || f.sinceRescan >= rescanInterval && !f.pathLost
}

// idleFacts is the outcome of the work that Attacher.WhileIdle has suspended I/O for.
type idleFacts struct {
	err       error
	wasFenced bool // I/O was suspended as fenced already
}

// idleEnd names what becomes of that I/O.
type idleEnd string

const (
	idleResume       idleEnd = "resume"
	idleStay         idleEnd = "stay suspended"
	idleReportFenced idleEnd = "report the fencing" // the next session resumes the I/O
)

func chooseIdleEnd(f idleFacts) idleEnd {
	switch {
	case errors.Is(f.err, fence.ErrFenced):
		return idleReportFenced
	case f.err == nil || !f.wasFenced:
		return idleResume
	}
	return idleStay
}
