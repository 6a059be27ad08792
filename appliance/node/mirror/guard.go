package mirror

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/device/nbddev"
	"lunar/datapath/front"
	"lunar/datapath/gate/gateproc"
)

// heldLimit is how long lunard lives on with I/O that no gate will answer. Its other volumes stop their I/O meanwhile.
const heldLimit = 2 * time.Second

// guardLeg hands the guard what it needs to tear a leg down after lunard's end (FailClosed in package gate). Call it
// before Attach, and release after the leg has been disconnected. A guard that replaces another gets the leg too.
func (h *Host) guardLeg(ctx context.Context, process *gateproc.Process, leg nbddev.Leg, socket *os.File) (
	release func(), err error,
) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	return h.Membership.GuardLeg(leg.Path(), process.Handle(), socket)
}

// endHeldTerm ends a term whose gates answer no more requests, while the volume is mounted here. It returns at once.
//
// Only lunard's end allows held I/O to be failed. The guard would kill lunard too, but only after the lease and the
// grace period for an unmount that cannot finish. So lunard kills itself if the front has I/O after heldLimit.
func (h *Host) endHeldTerm(volumeID, reason string) {
	h.Membership.EndIncarnation(reason)
	held := legsOf(volumeID)
	time.AfterFunc(heldLimit, func() {
		sameTerm := slices.ContainsFunc(legsOf(volumeID), func(l nbddev.Leg) bool { return slices.Contains(held, l) })
		if sameTerm && hasIO(front.Front{VolumeID: volumeID}) {
			h.Log.Error("killing lunard, so that its guard can fail the held I/O of a mirror", "reason", reason)
			if g := h.Membership.Guard(); g != nil {
				g.Abort()
			}
			_ = unix.Kill(os.Getpid(), unix.SIGKILL)
		}
	})
}

func legsOf(volumeID string) []nbddev.Leg {
	legs, _ := nbddev.List() // without sysfs, the guard acts at its deadline
	return slices.DeleteFunc(legs, func(l nbddev.Leg) bool { return l.VolumeID != volumeID })
}

// hasIO reports whether a front has reads or writes in flight.
func hasIO(f front.Front) bool {
	counters := kernelText("/sys/block/" + filepath.Base(f.Path()) + "/inflight")
	return slices.ContainsFunc(strings.Fields(counters), func(n string) bool { return n != "0" })
}
