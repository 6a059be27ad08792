package elections

import (
	"errors"
	"fmt"
	"time"

	"lunar/appliance/cluster/store"
)

// TermState is the progress of a coordinator's term.
type TermState string

// The states, in their order. A term that is Elected has touched nothing; from Fenced on it may
// have the volume mounted.
const (
	StateElected TermState = "elected" // won; Previous, if any, is still to be fenced
	StateFenced  TermState = "fenced"  // Previous is fenced; mounting is allowed
	StateMounted TermState = "mounted" // waiting for the holders of older layouts
	StateOpen    TermState = "open"    // every node has acknowledged the term
	StateClosing TermState = "closing" // handing over; unmounting
)

var (
	// ErrTermOver means that the term has ended. The caller must stop using the volume.
	ErrTermOver = errors.New("the coordinator's term has ended")
	// ErrTermState means that the caller took a step out of order, which is a bug.
	ErrTermState = errors.New("the state of the coordinator's term does not allow this operation")
	// ErrNotEligible means that a node cannot coordinate a volume now.
	ErrNotEligible = errors.New("cannot be the coordinator")
)

// Coordinator is the record of a volume's current coordinator. Its key expires with that node's
// lease.
type Coordinator struct {
	Node        string    `json:"node"`
	Incarnation uint64    `json:"incarnation"`
	Epoch       uint64    `json:"epoch"`
	State       TermState `json:"state"`
}

// MountOwner names one incarnation of a node that may have a volume mounted.
type MountOwner struct {
	Node        string        `json:"node"`
	Incarnation uint64        `json:"incarnation"`
	Epoch       uint64        `json:"epoch"`
	TTL         time.Duration `json:"ttl"` // of its session
}

// MoveOrder asks the coordinator of an epoch to hand the volume over.
type MoveOrder struct {
	To    string `json:"to,omitempty"` // empty: the best candidate
	Epoch uint64 `json:"epoch"`
}

// Succession is the part of a volume's election state that outlives the coordinator's lease.
type Succession struct {
	Epoch uint64 `json:"epoch"` // of the last term
	// Previous must be fenced before a mount, unless it is the current term itself.
	Previous *MountOwner `json:"previous,omitempty"`
	Next     string      `json:"next,omitempty"` // preferred successor
	Order    *MoveOrder  `json:"order,omitempty"`
	Released uint64      `json:"released,omitempty"` // last epoch that ended by Release
	Reason   string      `json:"reason,omitempty"`   // why the last term was evicted or abandoned

	UserMoves uint64 `json:"userMoves,omitempty"` // counts calls of Move, which Balance does not undo
}

// Assignment is a volume's election state: its coordinator, if any, and its succession.
type Assignment struct {
	Succession
	Volume      string       // ID
	Term        int64        // CreateRevision of the coordinator's key; 0: vacant
	Coordinator *Coordinator // nil: vacant
}

// heldBy reports whether the given incarnation of a node is the coordinator.
func (s *Assignment) heldBy(node string, incarnation uint64) bool {
	return s.Coordinator != nil && s.Coordinator.Node == node && s.Coordinator.Incarnation == incarnation
}

// win makes p the coordinator of a vacant volume. The new epoch exceeds both the last one and
// floor.
func (s Assignment) win(p MountOwner, floor uint64) (Assignment, error) {
	if s.Coordinator != nil {
		return s, fmt.Errorf("%w: node %s coordinates it", store.ErrInUse, s.Coordinator.Node)
	}
	s.Epoch = max(s.Epoch, floor) + 1
	s.Next, s.Order, s.Reason = "", nil, ""
	s.Coordinator = &Coordinator{Node: p.Node, Incarnation: p.Incarnation, Epoch: s.Epoch, State: StateElected}
	return s, nil
}

// transitions lists the allowed state changes. Every state that may have a mount can go to closing.
var transitions = map[TermState][]TermState{
	StateElected: {StateFenced},
	StateFenced:  {StateMounted, StateClosing},
	StateMounted: {StateOpen, StateClosing},
	StateOpen:    {StateClosing},
}

// advance moves the term to a new state. From StateFenced on, a successor has to fence holder.
func (s Assignment) advance(to TermState, holder MountOwner) (Assignment, error) {
	from := s.Coordinator.State
	if from == to {
		return s, nil
	}
	allowed := false
	for _, next := range transitions[from] {
		allowed = allowed || next == to
	}
	if !allowed {
		return s, fmt.Errorf("%w: from %s to %s", ErrTermState, from, to)
	}
	if to == StateFenced {
		s.Previous = &holder
	}
	c := *s.Coordinator
	c.State = to
	s.Coordinator = &c
	return s, nil
}

// release ends the term cleanly: none of its I/O can reach the LUN any more. A term that is only
// elected passes the duty to fence Previous on to its successor.
func (s Assignment) release(next string) (Assignment, error) {
	switch s.Coordinator.State {
	case StateElected:
	case StateClosing:
		s.Previous = nil
	default:
		return s, fmt.Errorf("%w: a term that is %s must be closed first", ErrTermState, s.Coordinator.State)
	}
	if next == "" && s.Order != nil {
		next = s.Order.To
	}
	s.Released, s.Next = s.Coordinator.Epoch, next
	s.Order, s.Coordinator, s.Term = nil, nil, 0
	return s, nil
}

// evict ends the term while its coordinator may still be active, and therefore keeps Previous.
func (s Assignment) evict(reason string) Assignment {
	s.Order, s.Coordinator, s.Term, s.Reason = nil, nil, 0, reason
	return s
}
