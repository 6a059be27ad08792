package heartbeat

import (
	"errors"
	"fmt"
	"time"
)

// Bounds.
const (
	// MaxPaths bounds the watched paths. It allows 64 peers on 4 networks with both families.
	MaxPaths = 512
	// MaxInterfaces is how many interfaces can be attached at a time.
	MaxInterfaces = 64
	// MaxKeys bounds the keys accepted at a time: the old and the new one during a rotation.
	MaxKeys = 2
	// KeySize is the length of a key in bytes.
	KeySize = 16
	// MinTick and MaxTick bound Options.Tick.
	MinTick = time.Millisecond
	MaxTick = 10 * time.Second
)

// Defaults of Options.
const (
	DefaultTick   = 50 * time.Millisecond
	DefaultSilent = 20
)

// ErrUnsupported is wrapped by every error that is due to missing capabilities, BTF or tcx. The
// caller then continues without the kernel's programs.
var ErrUnsupported = errors.New("the kernel's heartbeat programs cannot be used")

// ErrNoTCX accompanies ErrUnsupported if the kernel is too old.
var ErrNoTCX = errors.New("no tcx, which Linux 6.6 brought")

// ErrClosed means that the Heartbeat or the EventReader was closed.
var ErrClosed = errors.New("heartbeat: closed")

// Options configures Load.
type Options struct {
	// Number is this node's number, not 0.
	Number uint16
	// Incarnation identifies this daemon. It is not 0 and exceeds that of every earlier daemon on
	// this node.
	Incarnation uint64
	// Keys are the cluster's heartbeat keys: 1 to MaxKeys, all accepted.
	Keys [][KeySize]byte
	// Tick is the period of the kernel's timer; 0 means DefaultTick. A tick late by more than Tick
	// is a late tick.
	Tick time.Duration
	// Silent is the number of ticks without a sign of life after which a path is reported silent; 0
	// means DefaultSilent.
	Silent int
	// Deliver passes accepted heartbeats on to the sockets, and leaves the answers to the daemon.
	Deliver bool
	// Pin is a folder in a bpf file system, made if it is missing; "" pins nothing.
	Pin string
	// BTF is the file with the kernel's type information; "" means /sys/kernel/btf/vmlinux.
	BTF string
}

// Validate returns an error if o is incomplete or invalid.
func (o *Options) Validate() error {
	switch {
	case o.Number == 0:
		return errors.New("heartbeat: the node number is 0")
	case o.Incarnation == 0:
		return errors.New("heartbeat: the incarnation is 0")
	case o.Tick != 0 && (o.Tick < MinTick || o.Tick > MaxTick):
		return fmt.Errorf("heartbeat: a tick of %v is not between %v and %v", o.Tick, MinTick, MaxTick)
	case o.Silent < 0:
		return fmt.Errorf("heartbeat: silent after %d ticks is negative", o.Silent)
	}
	return validateKeys(o.Keys)
}

func validateKeys(keys [][KeySize]byte) error {
	if len(keys) == 0 || len(keys) > MaxKeys {
		return fmt.Errorf("heartbeat: %d keys, want 1 to %d", len(keys), MaxKeys)
	}
	return nil
}
