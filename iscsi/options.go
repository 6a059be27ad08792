package iscsi

import (
	"errors"
	"fmt"
	"log/slog"
	"time"

	"lunar/iscsi/pdu"
	"lunar/iscsi/scsi"
)

// ErrOptions means that an option is invalid; the message names the field.
var ErrOptions = errors.New("iscsi: invalid options")

// DefaultConnectionBytes is the default of Options.ConnectionBytes.
const DefaultConnectionBytes = 16 << 20

// Options configure a Server. Lanes and Buffers are required; the rest has defaults.
type Options struct {
	Lanes   []Lane
	Buffers Buffers // should be SizedBuffers if they can run out
	// LaneBuffers returns a cache of Buffers that the server calls only on that lane. If LaneBuffers is nil, all
	// lanes call Buffers.
	LaneBuffers func(lane int) Buffers

	// MaxConnections bounds the connections of all portals, including those still logging in. A
	// further one evicts the oldest pending login of the address that has the most. If no login is
	// pending, it is refused with "out of resources". Default 1,024.
	MaxConnections int
	// MaxPending bounds the connections from one address (IPv4), or one /64 (IPv6), that have not
	// logged in; one more ends the oldest of them. Default 256.
	MaxPending int
	// QueueDepth is the number of commands that one session may have under way. In a session with
	// several LUNs, up to twice as many for each LUN may wait for a scsi.Throttle besides. Default 128.
	QueueDepth int
	// ConnectionBytes bounds the command buffers that one connection holds. Default 16 MiB.
	ConnectionBytes int
	// LendMin is the shortest read, in bytes, that is sent without a copy if the socket supports
	// that. Initiators with a smaller MaxRecvDataSegmentLength get copies. Default 64 KiB.
	LendMin int
	// LendBytes bounds the zero-copy memory in bytes. Each connection that uses it takes 8 MiB.
	// Default 128 MiB.
	LendBytes int
	// ReceiveBuffer is the size of a session's receive buffer in bytes. Default 64 KiB.
	ReceiveBuffer int

	// MaxRecvData is the MaxRecvDataSegmentLength declared to initiators. Default 256 KiB.
	MaxRecvData int
	// MaxBurst and FirstBurst bound the negotiated burst lengths. Defaults 1 MiB and 256 KiB.
	MaxBurst, FirstBurst int
	// MaxR2T bounds MaxOutstandingR2T, 1 to MaxR2TLimit. Default 4.
	MaxR2T int

	// LoginTime bounds a login phase. Default 15 s.
	LoginTime time.Duration
	// IdleTime is the silence after which the target sends a NOP-In. Default 15 s.
	IdleTime time.Duration
	// StallTime bounds every wait for a peer: for the answer to a NOP-In, for Data-Out that was
	// asked for, for room to send. Default 30 s.
	StallTime time.Duration
	// ConfirmTime bounds the age of a modifying command when it is executed. If the initiator has
	// not provably used the connection within this time, the command waits for the reply to a
	// NOP-In. Default 2 s, which is less than any initiator waits before it takes another path.
	ConfirmTime time.Duration
	// LogoutTime is how long Close and RemoveTarget let initiators log out by themselves. Default 2
	// s.
	LogoutTime time.Duration

	// DiscoveryCHAP, if not nil, requires CHAP in discovery sessions.
	DiscoveryCHAP *Credentials
	// Clock returns the Clock of a lane. If it is nil, no command is timed.
	Clock func(lane int) Clock
	Log   *slog.Logger

	Notices Notices
}

// MaxR2TLimit bounds Options.MaxR2T.
const MaxR2TLimit = 8

func setDefault[T comparable](field *T, value T) {
	var zero T
	if *field == zero {
		*field = value
	}
}

func (o *Options) setDefaults() {
	setDefault(&o.MaxConnections, 1024)
	setDefault(&o.MaxPending, 256)
	setDefault(&o.QueueDepth, 128)
	setDefault(&o.ConnectionBytes, DefaultConnectionBytes)
	setDefault(&o.LendMin, 64<<10)
	setDefault(&o.LendBytes, 128<<20)
	setDefault(&o.ReceiveBuffer, 64<<10)
	setDefault(&o.MaxRecvData, 256<<10)
	setDefault(&o.MaxBurst, 1<<20)
	setDefault(&o.FirstBurst, 256<<10)
	o.FirstBurst = min(o.FirstBurst, scsi.MaxData) // unsolicited data must fit one buffer
	setDefault(&o.MaxR2T, 4)
	setDefault(&o.LoginTime, 15*time.Second)
	setDefault(&o.IdleTime, 15*time.Second)
	setDefault(&o.StallTime, 30*time.Second)
	setDefault(&o.ConfirmTime, 2*time.Second)
	setDefault(&o.LogoutTime, 2*time.Second)
	setDefault(&o.Log, slog.New(slog.DiscardHandler))
}

// Validate checks the options with the defaults filled in. The error wraps ErrOptions.
func (o Options) Validate() error {
	o.setDefaults()
	if len(o.Lanes) == 0 || o.Buffers == nil {
		return fmt.Errorf("%w: Lanes and Buffers are needed", ErrOptions)
	}
	for _, c := range []struct {
		name       string
		value      int
		low, upper int
	}{
		{"MaxConnections", o.MaxConnections, 1, 65534},
		{"MaxPending", o.MaxPending, 1, 65534},
		{"QueueDepth", o.QueueDepth, 1, 4096},
		{"ConnectionBytes", o.ConnectionBytes, scsi.MaxData, 1 << 34},
		{"LendMin", o.LendMin, 1, pdu.MaxDataLen},
		{"LendBytes", o.LendBytes, 1, 1 << 34},
		{"ReceiveBuffer", o.ReceiveBuffer, minReceiveBuffer, 1 << 24},
		{"MaxRecvData", o.MaxRecvData, 512, pdu.MaxDataLen},
		{"MaxBurst", o.MaxBurst, 512, pdu.MaxDataLen},
		{"FirstBurst", o.FirstBurst, 512, o.MaxBurst},
		{"MaxR2T", o.MaxR2T, 1, MaxR2TLimit},
	} {
		if c.value < c.low || c.value > c.upper {
			return fmt.Errorf("%w: %s is %d, not within %d to %d", ErrOptions, c.name, c.value, c.low, c.upper)
		}
	}
	return o.DiscoveryCHAP.check()
}
