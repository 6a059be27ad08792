package roles

import (
	"context"
	"encoding/json"
	"errors"
	"reflect"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/internal/clock"
)

type (
	// State is the stored state of a replica.
	State = records.ReplicaState
	// Point is the stored entry of a point.
	Point = records.ReplicaPoint
	// Mark is a place in the history of the images.
	Mark = records.ReplicaMark
	// Takeover is an unplanned failover since which the other site has not released its images.
	Takeover = records.ReplicaTakeover
	// Pin keeps a point from expiring.
	Pin = records.ReplicaPin
	// Verification is one comparison of all images between the sites.
	Verification = records.ReplicaVerification
	// Traffic is what a transfer took.
	Traffic = records.ReplicaTraffic
)

// Engine acts for one replica. It remembers nothing, so one can be made for each call.
type Engine struct {
	Store  Store
	Volume Volume
	Peer   Peer
	Clock  Clock
}

// Record is what the engine reads of a replica.
type Record struct {
	State
	Revision   int64
	Name, Site string // for messages
	Every      time.Duration
	Keep       string // a retention; if it does not parse, nothing expires
	Paused     bool   // a primary takes and sends no point by the clock; a standby accepts none
	Tested     string // the name of the point that is being tested

	VerifyEvery time.Duration // not positive: only on request

	Strict        bool // see Contact
	Confirmations int64
	Displaced     string // why a primary may be a copy of the real primary; empty: it is where it was
}

// Store has the replica's record.
type Store interface {
	// Load returns the record as it is now, never from a cache.
	Load(ctx context.Context) (Record, error)
	// Save replaces the state if the record still has that revision, and else returns store.ErrConflict.
	// After any error the state may have been stored nevertheless.
	Save(ctx context.Context, revision int64, s State) error
}

// Condition says how much a volume has of a point.
type Condition int

// The conditions. The manifest is written last, and deleted first.
const (
	Partial      Condition = iota + 1 // snapshots or a release's plan, but no manifest
	Moving                            // a release has moved an image, but there is no manifest yet
	Broken                            // a manifest, which is damaged or lacks snapshots
	Inconclusive                      // as Broken, but a snapshot is unverified, or a file cannot be read now
	Unverified                        // all of it, but some snapshots are unverified
	Whole
)

// Volume has the replica's points and images at this site. Points are known by their Stored. Any call may be
// cut off, be repeated, run beside itself, or run long after its caller was replaced.
//
// The calls that make a point keep the Point with it, as its label. They fill in Images and Size, and return
// it when the point is whole and durable.
type Volume interface {
	// List returns all that the volume has of the replica's points. It fails rather than leave one out.
	// One that is Inconclusive may be Whole the next time.
	List(ctx context.Context) (map[string]Condition, error)
	// Label returns the label of a point that is not Partial. If it is damaged, ok is false.
	Label(ctx context.Context, stored string) (p Point, ok bool, err error)
	// Drop deletes what there is of a point, if anything. It refuses one that is Moving, and never makes one so.
	Drop(ctx context.Context, stored string) error

	// Room returns the size of the volume, and its free bytes beyond the reserve, which may be negative.
	Room(ctx context.Context) (size, room int64, err error)

	// Take makes p from the live images, with their hooks.
	Take(ctx context.Context, p Point) (Point, error)
	// Manifest returns what the other site's Receive needs to know of p.
	Manifest(ctx context.Context, p Point) (json.RawMessage, error)

	// Receive checks the other site's manifest and opens the session p.Stored, which ends all others. It
	// changes no point and no image. Both sites have base, which may be nil. The plan is for Peer.Transfer.
	// It trusts no block of the record's Suspect images.
	Receive(ctx context.Context, p Point, base *Point, manifest json.RawMessage) (plan json.RawMessage, err error)
	// Seal makes p from the session p.Stored, if all of it has arrived there. The label is this p, whose
	// times differ from those that Receive got.
	Seal(ctx context.Context, p Point) (Point, error)

	// Checksums reads p for some seconds, from an offset of the first image whose key is not less than key. It returns
	// consecutive extents in the order of the keys, and none at the end of the point.
	Checksums(ctx context.Context, p Point, key string, offset int64) ([]Extent, error)
	// Recompute returns the other site's extents with the checksums and names that they have at this site.
	Recompute(ctx context.Context, p Point, extents []Extent) ([]Extent, error)

	// CheckRelease tells why PlanRelease would fail without force, and changes nothing.
	CheckRelease(ctx context.Context) error
	// PlanRelease stores under p.Stored the label, the setup and the file IDs of the live images, and changes
	// nothing else. It refuses while a host is logged in, unless forced, or anything else has an image open.
	PlanRelease(ctx context.Context, p Point, force bool) error
	// Release unmaps the planned files, logged in or not, moves them away and makes p of them. It touches no
	// other file, and none if the plan is gone or p has a manifest. No session may get the files before that.
	Release(ctx context.Context, p Point) (Point, error)

	// A promotion uses unverified snapshots only if p.Unverified is set.

	// CheckPromote tells why Promote would fail, and changes nothing.
	CheckPromote(ctx context.Context, p Point) error
	// Promote makes the live images from p, then their targets. It never replaces or deletes an image. It
	// keeps those that an earlier call with this term has made, which hosts may have written to. It maps no LUN unless
	// the record has a promotion of this term that is not aborted.
	Promote(ctx context.Context, p Point, term string) error
	// CheckUnmapPromoted refuses while a host is logged in to a LUN that UnmapPromoted would remove.
	CheckUnmapPromoted(ctx context.Context, term string) error
	// UnmapPromoted unmaps the images that Promote has made with this term, logged in or not, and gives them new
	// identities. Their data stays. It fails while a node has one of them open.
	UnmapPromoted(ctx context.Context, term string) error
}

// Peer is the other site. But for Transfer, each call reaches the Engine's method of that name there. Calls
// may be lost, late or repeated, and must end in bounded time if nobody answers.
type Peer interface {
	Hello(ctx context.Context, g Greeting) (Greeting, error)
	Offer(ctx context.Context, o Offer) (Welcome, error)
	// Transfer sends p's data to the session that Offer has opened. The base is w.Base, or nil.
	// While rounds are left, the point must be offered again.
	Transfer(ctx context.Context, p Point, base *Point, w Welcome) (_ Traffic, roundsLeft int, _ error)
	Commit(ctx context.Context, c Commit) (Greeting, error)
	Yield(ctx context.Context, g Greeting) (Greeting, error)
	Compare(ctx context.Context, c Comparison) (Verdicts, error)
}

// Clock has this site's time, in its zone, and chance.
type Clock interface {
	Now() time.Time
	Sleep(ctx context.Context, d time.Duration) error
	// Random returns 8 hexadecimal digits.
	Random() string
}

// SystemClock is the real Clock.
type SystemClock struct{}

// Now implements Clock.
func (SystemClock) Now() time.Time { return time.Now().Round(0) }

// Sleep implements Clock.
func (SystemClock) Sleep(ctx context.Context, d time.Duration) error { return clock.Sleep(ctx, d) }

// Random implements Clock.
func (SystemClock) Random() string { return store.NewID()[:randomDigits] }

const randomDigits = 8

const (
	primary   = string(api.ReplicaPrimary)
	standby   = string(api.ReplicaStandby)
	stale     = string(api.ReplicaStale)
	releasing = string(api.ReplicaReleasing)
	promoting = string(api.ReplicaPromoting)
)

// NewPrimary returns the state of a new replica at the site that has the images.
func NewPrimary(c Clock) State { return State{Role: primary, Head: Mark{Number: 1, Term: c.Random()}} }

// NewStandby returns the state of a new replica at the other site.
func NewStandby() State { return State{Role: standby} }

// NewStale returns the state of a site that has old copies of the images, but no history. Its term is earlier than that
// of any site that has failed over.
func NewStale(c Clock) State { return State{Role: stale, Head: Mark{Number: 1, Term: c.Random()}} }

// update lets change alter the record, unless it fails, and returns the result. It may run change several
// times, also on a record that has the change already. Past is shared, so change must not write into one.
func (e *Engine) update(ctx context.Context, change func(r *Record) error) (*Record, error) {
	var r Record
	err := store.RetryOnConflict(func() (bool, error) {
		old, err := e.Store.Load(ctx)
		if err != nil {
			return false, err
		}
		r = old
		r.Points, r.Garbage = slices.Clone(old.Points), slices.Clone(old.Garbage)
		r.Pins = slices.Clone(old.Pins)
		if err := change(&r); err != nil || reflect.DeepEqual(&r.State, &old.State) {
			return true, err
		}
		if err = e.Store.Save(ctx, old.Revision, r.State); errors.Is(err, store.ErrConflict) {
			return false, nil
		}
		return true, err
	})
	if err != nil {
		return nil, err
	}
	return &r, nil
}

// ring calls the loop, whose last failure is outdated by the new work.
func (r *Record) ring() {
	r.Bell++
	r.Problem, r.ProblemCode = "", ""
}
