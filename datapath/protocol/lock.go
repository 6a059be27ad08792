package protocol

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"golang.org/x/sys/unix"
)

// Limits of file locks. Exceeding one yields ErrNoLocks.
const (
	MaxFileLocks   = 1 << 14 // locks of one file, of all nodes
	MaxNodeLocks   = 1 << 16 // locks of one node on a volume: one message claims them all
	MaxLockWaiters = 1 << 10 // calls that wait for a lock of one file
)

// ErrNoLocks means that a limit of file locks is reached.
var ErrNoLocks = fmt.Errorf("too many locks or pending lock requests: %w", unix.ENOLCK)

// LastByte is the last offset that a lock can reach to.
const LastByte = math.MaxInt64

// Lock is a lock of the bytes from First to Last, both included.
type Lock struct {
	First, Last int64
	Exclusive   bool
}

// LockSet holds one owner's locks on one file: sorted, without overlaps, and with neighbours of the
// same mode merged. It is immutable.
type LockSet []Lock

// errLockSet means that a LockSet is malformed.
var errLockSet = errors.New("locks that are out of order or bounds")

// Check returns an error if s is malformed.
func (s LockSet) Check() error {
	for i, l := range s {
		if l.First < 0 || l.Last < l.First || i > 0 && (l.First <= s[i-1].Last || joins(s[i-1], l)) {
			return errLockSet
		}
	}
	return nil
}

func joins(a, b Lock) bool {
	return a.Exclusive == b.Exclusive && a.Last != LastByte && a.Last+1 == b.First
}

// Without returns s without the bytes from first to last.
func (s LockSet) Without(first, last int64) LockSet {
	out := make(LockSet, 0, len(s)+1)
	for _, l := range s {
		if l.Last < first || l.First > last {
			out = append(out, l)
			continue
		}
		if l.First < first {
			out = append(out, Lock{l.First, first - 1, l.Exclusive})
		}
		if l.Last > last {
			out = append(out, Lock{last + 1, l.Last, l.Exclusive})
		}
	}
	return out
}

// With returns s with l replacing any locks in its range, as in fcntl(2).
func (s LockSet) With(l Lock) LockSet {
	rest := s.Without(l.First, l.Last)
	at, _ := slices.BinarySearchFunc(rest, l.First, func(o Lock, first int64) int {
		if o.First < first {
			return -1
		}
		return 1
	})
	out := make(LockSet, 0, len(rest)+1)
	for _, part := range []LockSet{rest[:at], {l}, rest[at:]} {
		for _, o := range part {
			if n := len(out); n > 0 && joins(out[n-1], o) {
				out[n-1].Last = o.Last
				continue
			}
			out = append(out, o)
		}
	}
	return out
}

// Steps returns the sets through which an owner goes from s to want: first it only acquires, then
// it only releases. So even if an answer is lost, it keeps the locks that both s and want contain.
func (s LockSet) Steps(want LockSet) []LockSet {
	if s.Within(want) || want.Within(s) {
		return []LockSet{want}
	}
	both := want
	for _, l := range s {
		if l.Exclusive {
			both = both.With(l)
		}
	}
	for _, l := range s {
		if !l.Exclusive {
			both = both.fillGaps(l)
		}
	}
	return []LockSet{both, want}
}

// fillGaps returns s with l added to the ranges that s does not cover.
func (s LockSet) fillGaps(l Lock) LockSet {
	out := s.With(l)
	for _, o := range s {
		out = out.With(o)
	}
	return out
}

// Within reports whether o covers all of s in at least as strong a mode.
func (s LockSet) Within(o LockSet) bool {
	for _, l := range s {
		for at := l.First; ; {
			for len(o) > 0 && o[0].Last < at {
				o = o[1:]
			}
			if len(o) == 0 || o[0].First > at || l.Exclusive && !o[0].Exclusive {
				return false
			}
			if o[0].Last >= l.Last {
				break
			}
			at = o[0].Last + 1
		}
	}
	return true
}

// FirstConflict returns the first lock of s that conflicts with another owner's set o.
func (s LockSet) FirstConflict(o LockSet) (l Lock, ok bool) {
	for i, j := 0, 0; i < len(s) && j < len(o); {
		switch a, b := s[i], o[j]; {
		case a.Last < b.First:
			i++
		case b.Last < a.First:
			j++
		case a.Exclusive || b.Exclusive:
			return a, true
		case a.Last < b.Last:
			i++
		default:
			j++
		}
	}
	return l, false
}

// LockOwner identifies a lock's owner on one node, as the kernel does: a process for fcntl locks,
// an open file description for OFD and flock locks. flock locks conflict only with each other.
type LockOwner struct {
	Flock  bool
	Number uint64
}

// Held lists the locks that an owner holds, or wants to hold, on one file.
type Held struct {
	Owner LockOwner
	PID   uint32 // of the process that locked last, on its node
	Locks LockSet
}

// FileHeld is a Held together with its file.
type FileHeld struct {
	Image ImageID
	Held
}

// LockRequest asks that an owner hold exactly the locks in Want.
type LockRequest struct {
	Call
	Claim uint64 // number of the node's last Claim; older requests are refused
	Test  bool   // only report what would happen
	Want  Held
}

// Claim lists all locks that a node believes its programs hold.
type Claim struct {
	Number uint64 // grows
	Since  uint64 // incarnation under which a coordinator last confirmed them
	Held   []FileHeld
}

// Claimed answers a Claim.
type Claimed struct {
	Since uint64     // the node's present incarnation
	Lost  []FileHeld // locks that it no longer holds; only Image and Owner matter
}

// Blocker is a lock that conflicts with a request.
type Blocker struct {
	Node NodeID
	PID  uint32
	Lock
}

// LockAnswer is the result of a LockRequest.
type LockAnswer struct {
	Granted bool
	// Early means that no lock can be granted yet, because some node has not claimed its locks in
	// this term. AwaitLock waits for that too.
	Early bool
	By    Blocker // unless Granted or Early
}
