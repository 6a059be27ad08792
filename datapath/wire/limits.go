package wire

import (
	"cmp"
	"fmt"
	"time"

	"golang.org/x/sys/unix"
)

// Limits bound the resources that one peer can occupy. Zero values take the defaults.
type Limits struct {
	Connections int // to the server: one per node; default 1024
	Calls       int // in flight per session; default 256
	Waits       int // for locks per session, in addition to Calls; default 256
	Attaches    int // per session whose grant is not sent yet; default 4
	Holders     int // per session; default 65,536
	Recalls     int // unanswered per session, further recalls wait; default 4096
	Window      int // unacknowledged bytes sent to a node; default 4 MiB
	Message     int // bytes of a message; default 4 MiB
}

func (l Limits) withDefaults() Limits {
	l.Connections = cmp.Or(l.Connections, 1024)
	l.Calls = cmp.Or(l.Calls, 256)
	l.Waits = cmp.Or(l.Waits, 256)
	l.Attaches = cmp.Or(l.Attaches, 4)
	l.Holders = cmp.Or(l.Holders, 1<<16)
	l.Recalls = cmp.Or(l.Recalls, 4096)
	l.Window = cmp.Or(l.Window, 4<<20)
	l.Message = cmp.Or(l.Message, 4<<20)
	return l
}

// MaxSessions is the number of sessions on one connection that can all have their full number of calls in flight.
const MaxSessions = 256

// sessionStreams returns the number of gRPC streams that one session may have open, including its own stream.
func (l Limits) sessionStreams() int { return l.Calls + l.Waits + 16 }

func (l Limits) validate() error {
	for _, n := range []int{l.Connections, l.Calls, l.Waits, l.Attaches, l.Holders, l.Recalls, l.Window, l.Message} {
		if n < 0 {
			return fmt.Errorf("wire: a negative bound in Limits: %w", unix.EINVAL)
		}
	}
	return nil
}

// Timing configures the detection of dead peers. It must be the same on all nodes. Zero values take
// the defaults.
type Timing struct {
	Ping    time.Duration // interval of a connection's pings, but see manyLinks; default 200 ms
	Silence time.Duration // until a peer counts as dead, and TCP_USER_TIMEOUT; default 900 ms
	Connect time.Duration // from dialling to the peer's first message; default 2 s
	Wait    time.Duration // of a call for a connection, then ErrUnreachable; default 1 s
}

// Defaults of Timing.
const (
	DefaultSilence = 900 * time.Millisecond
	DefaultConnect = 2 * time.Second
)

func (t Timing) withDefaults() Timing {
	t.Ping = cmp.Or(t.Ping, 200*time.Millisecond)
	t.Silence = cmp.Or(t.Silence, DefaultSilence)
	t.Connect = cmp.Or(t.Connect, DefaultConnect)
	t.Wait = cmp.Or(t.Wait, time.Second)
	return t
}

// silenceLimit returns how long a link may be silent. A link with sparse pings gets one more interval, so that it
// outlasts the same stalls as any other link.
func (t Timing) silenceLimit(sparse bool) time.Duration {
	if sparse {
		return t.Silence + t.Ping
	}
	return t.Silence
}

func (t Timing) validate() error {
	if t.Ping < 0 || t.Silence < 0 || t.Connect < 0 || t.Wait < 0 {
		return fmt.Errorf("wire: a negative time in Timing: %w", unix.EINVAL)
	}
	if t = t.withDefaults(); t.Silence < 2*t.Ping {
		return fmt.Errorf("wire: Timing.Silence %v is under two Pings of %v: %w", t.Silence, t.Ping, unix.EINVAL)
	}
	return nil
}
