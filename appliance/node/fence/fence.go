package fence

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"time"

	"lunar/datapath/device"
)

// Method is how a volume's nodes are fenced.
type Method string

// Methods, the strongest first.
const (
	Reservations Method = "reservations"
	Agent        Method = "agent"
	Lease        Method = "lease"
)

// Mirror is the method of all mirrored volumes, and of no others.
const Mirror Method = "mirror"

// Errors of this package.
var (
	// ErrFenced means that this incarnation was fenced. It must stop all I/O to the volume at once.
	ErrFenced = errors.New("this node was fenced")
	// ErrNotAdmitted means that this incarnation of the node is not a member of the cluster.
	ErrNotAdmitted = errors.New("this node is not admitted")
	// ErrForeign means that the LUN has reservations of another cluster or of other software.
	ErrForeign = errors.New("the LUN is reserved by other hosts")
	// ErrUnfenced means that the device has no reservations and no other method was chosen.
	ErrUnfenced = errors.New("the device cannot be fenced")
	// ErrNotKept means that the LUN accepted a registration or reservation but does not report it.
	ErrNotKept = errors.New("the LUN accepts reservations and does not keep them")
	// ErrPathUnregistered means that a path has no registration and cannot get one now.
	ErrPathUnregistered = errors.New("path is not registered")
)

// Node is one incarnation of a node.
type Node struct {
	Name        string // as agents and messages name it
	Number      uint16 // unique in the cluster, never used again
	Incarnation uint32 // rises with each start of the node's daemon
}

// String returns the name and the incarnation.
func (n Node) String() string { return fmt.Sprintf("%s (incarnation %d)", n.Name, n.Incarnation) }

// ClusterHash returns the part of each reservation key that identifies the cluster.
func ClusterHash(clusterID string) uint16 {
	h := fnv.New32a()
	_, _ = h.Write([]byte(clusterID)) // never fails
	sum := h.Sum32()
	return uint16(sum>>16) ^ uint16(sum)
}

// Victim is the node to fence: this incarnation and all earlier ones. The caller has evicted it, so
// Admission refuses it and its lease is no longer renewed.
type Victim struct {
	Node
	// Silent is how much of its lease's TTL the victim has used up: it acts for at most TTL minus
	// Silent from now. 0 is always safe. It is negative for a victim with a longer TTL.
	Silent time.Duration
}

// Proof records how a victim was fenced.
type Proof struct {
	Volume     string
	Victim     Node
	Method     Method
	At         time.Time
	Took       time.Duration
	Generation uint32 // of the LUN's registrations; with Reservations
	Detail     string // for logs and users
}

// Admission reports, by a linearizable read, whether an incarnation is a member of the cluster.
type Admission interface {
	Admitted(ctx context.Context, n Node) (bool, error)
}

// LUN issues the reservation commands of a device. *device.Reservations implements it.
type LUN interface {
	Rescan() (added []string, err error)
	Register(ctx context.Context, old, key device.ReservationKey) (device.PathErrors, error)
	RegisterIgnore(ctx context.Context, key device.ReservationKey) (device.PathErrors, error)
	Unregister(ctx context.Context, key device.ReservationKey) (device.PathErrors, error)
	Reserve(ctx context.Context, key device.ReservationKey, t device.ReservationType) error
	Clear(ctx context.Context, key device.ReservationKey) error
	Preempt(ctx context.Context, own, victim device.ReservationKey, t device.ReservationType) error
	PreemptAbort(ctx context.Context, own, victim device.ReservationKey, t device.ReservationType) error
	ReadKeys(ctx context.Context) (device.Registrations, error)
	ReadReservation(ctx context.Context) (device.Reservation, error)
	Capabilities(ctx context.Context) (device.ReservationCapabilities, error)
}

// methodDriver implements one Method.
type methodDriver interface {
	admit(ctx context.Context) error
	fence(ctx context.Context, v Victim) (Proof, error)
	check(ctx context.Context) error
	paths(ctx context.Context, idle bool) error
	sweep(ctx context.Context, members func(context.Context) ([]Node, error)) ([]device.ReservationKey, error)
	leave(ctx context.Context, eject bool) error
	describe() string
}

// noRegistration provides the no-op methods of the drivers that keep no key on the LUN.
type noRegistration struct{}

func (noRegistration) admit(context.Context) error       { return nil }
func (noRegistration) check(context.Context) error       { return nil }
func (noRegistration) paths(context.Context, bool) error { return nil }
func (noRegistration) leave(context.Context, bool) error { return nil }
func (noRegistration) sweep(context.Context, func(context.Context) ([]Node, error)) ([]device.ReservationKey, error) {
	return nil, nil
}
