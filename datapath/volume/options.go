package volume

import (
	"cmp"
	"fmt"
	"log/slog"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
	"lunar/datapath/protocol"
	"lunar/datapath/readcache"
	"lunar/datapath/uring"
)

// Lane is one of the engine's I/O threads: a *uring.Ring, or a wrapper that injects faults.
type Lane interface {
	// Submit is called on the lane's thread; the operation's Done runs there.
	Submit(op *uring.Op)
	// Post runs fn on the lane's thread; any goroutine may call it.
	Post(fn func()) error
}

// Options configures a Volume.
type Options struct {
	ID          string // unique among the volumes, for InEpoch
	Name        string
	Node        protocol.NodeID // this node
	Device      *device.Device
	Coordinator protocol.Coordinator // the first to Follow; may be nil
	Engine      *uring.Engine
	Lanes       []Lane        // default: the engine's rings
	Workers     int           // for blocking calls of the coordinator; an image gets a quarter; default 128
	Queue       int           // limit of running and waiting redirected operations; default 4096 for each lane
	Deadline    time.Duration // of a direct I/O; default: the engine's
	Redirected  time.Duration // limit of a redirected operation and of any wait; default 60 s
	Probe       time.Duration // between tries of a failed disk path; default 500 ms
	Unreadable  bool          // the caller could not read the device: its path is down until a probe succeeds
	// Fenced is called when a reservation refuses this node's writes (EBADE): its key is gone, or a
	// path came back without it. All I/O then waits until Resume(Fenced). It is called from a
	// goroutine of the volume, once per pause. If it is nil, the refusal counts as a lost path.
	Fenced func(error)
	// Verify gets the device's first 4 KiB at each probe of the path, on a lane, one call at a
	// time. While it fails, the path counts as lost. May be nil.
	Verify func(head []byte) error
	Log    *slog.Logger // default slog.Default()
	// Layouts limits the memory of the images' layouts; default NodeLayouts.
	Layouts *LayoutCache
	// ReadCache is the node's read cache, and may be nil. A local coordinator must have the same one.
	ReadCache *readcache.Store
	// LeaseHolds reports whether this node's lease is certain to last at this moment. It is called on a lane for each
	// hit of the read cache, and must not block. The default is always true.
	LeaseHolds func() bool
	// Clock times the commands of a lane; nil times none.
	Clock func(lane int) CommandTimer
}

func (o Options) withDefaults() Options {
	o.Workers = cmp.Or(o.Workers, 128)
	o.Redirected = cmp.Or(o.Redirected, time.Minute)
	o.Probe = cmp.Or(o.Probe, 500*time.Millisecond)
	if o.Log == nil {
		o.Log = slog.Default()
	}
	if o.LeaseHolds == nil {
		o.LeaseHolds = func() bool { return true }
	}
	if o.Lanes == nil && o.Engine != nil {
		for i := range o.Engine.Rings() {
			o.Lanes = append(o.Lanes, o.Engine.Ring(i))
		}
	}
	o.Queue = cmp.Or(o.Queue, 4096*max(len(o.Lanes), 1))
	return o
}

// Validate returns an error if o is not usable.
func (o Options) Validate() error {
	switch {
	case o.Device == nil, o.Engine == nil:
		return fmt.Errorf("volume %s: Options need Device and Engine: %w", o.Name, unix.EINVAL)
	case o.Workers < 0, o.Queue < 0, o.Deadline < 0, o.Redirected < 0, o.Probe < 0:
		return fmt.Errorf("volume %s: a negative bound in Options: %w", o.Name, unix.EINVAL)
	}
	return nil
}
