package records

import (
	"fmt"
	"time"
)

// ReplicaMark is a place in the history of a replica's images. Each promotion begins a term.
type ReplicaMark struct {
	Number int64  `json:"n,omitempty"`    // of the term: one more than any that its site knew
	Term   string `json:"term,omitempty"` // random, since two sites may choose one number
	Seq    int64  `json:"seq,omitempty"`  // counts the term's points from 1, with gaps
	Tag    string `json:"tag,omitempty"`  // random, since a site that was put back counts again
}

// Name is what both sites call the point at this mark.
func (m ReplicaMark) Name() string { return fmt.Sprintf("%d.%d.%s", m.Number, m.Seq, m.Tag) }

// ReplicaTraffic is what the transfer of a point took, in bytes.
type ReplicaTraffic struct {
	Changed int64 `json:"changed,omitempty"`
	Sent    int64 `json:"sent,omitempty"`
	Wire    int64 `json:"wire,omitempty"`
}

// ReplicaPoint is a point at this site. Its times are by this site's clock.
type ReplicaPoint struct {
	ReplicaMark
	Past []ReplicaMark `json:"past,omitempty"` // where its history has left earlier terms, the oldest first

	// Stored names its snapshots and its manifest. It is never used twice, not even for the same point.
	Stored string `json:"stored"`
	Serial int64  `json:"serial"`           // the order at this site
	Local  bool   `json:"local,omitempty"`  // it was taken here
	Final  bool   `json:"final,omitempty"`  // a release made it, so nothing was written after it in its term
	Broken bool   `json:"broken,omitempty"` // the volume lacks some of it
	AtPeer bool   `json:"atPeer,omitempty"` // the other site had it at the last contact

	Unverified bool `json:"unverified,omitempty"` // it is Broken only because snapshots are unverified
	// Inconclusive means that it is Broken, but has unverified snapshots or files that cannot be read now.
	Inconclusive bool `json:"inconclusive,omitempty"`

	Taken   time.Time `json:"taken"`            // not after its instant
	Arrived time.Time `json:"arrived,omitzero"` // at the standby
	Images  int       `json:"images,omitempty"`
	Size    int64     `json:"size,omitempty"`
	Joining int       `json:"joining,omitempty"` // further images, whose first copy is incomplete
	Budget  int64     `json:"budget,omitempty"`  // the bytes that it could add of those
	ReplicaTraffic
}

// ReplicaPromotion is a promotion under way.
type ReplicaPromotion struct {
	From string `json:"from"` // a point's Stored
	Term string `json:"term"` // that it will begin

	Unplanned   bool `json:"unplanned,omitempty"`   // the other site may still serve disks of the same identities
	NewIdentity bool `json:"newIdentity,omitempty"` // the disks get new identities
	Unverified  bool `json:"unverified,omitempty"`  // the administrator has accepted an unverified point
	Aborted     bool `json:"aborted,omitempty"`     // the site becomes a standby once the LUNs are unmapped
}

// ReplicaTakeover is an unplanned failover since which the other site is not known to have released its images.
type ReplicaTakeover struct {
	Term  string    `json:"term"` // that it has begun
	At    time.Time `json:"at"`
	Heard bool      `json:"heard,omitempty"` // the other site is stale, and none of its nodes serves new sessions
}

// ReplicaPin keeps a point from expiring. A point has at most one pin for each reason.
type ReplicaPin struct {
	Stored string    `json:"stored"`
	Reason string    `json:"reason"` // an api.PinReason
	Note   string    `json:"note,omitempty"`
	Until  time.Time `json:"until,omitzero"` // zero: until it is unpinned
}

// ReplicaVerification is one comparison of all images between the sites. A standby records only Ended.
type ReplicaVerification struct {
	Began     time.Time `json:"began,omitzero"`
	Ended     time.Time `json:"ended,omitzero"`
	Requested bool      `json:"requested,omitempty"` // by an administrator

	// The comparison continues at Offset of the image with Key, in a point with at least the Serial After.
	Key       string   `json:"key,omitempty"`
	Offset    int64    `json:"offset,omitempty"`
	After     int64    `json:"after,omitempty"`
	Repairing []string `json:"repairing,omitempty"` // the keys, from Key on, that have differed before

	Bytes    int64    `json:"bytes,omitempty"`
	Differed int      `json:"differed,omitempty"` // images
	Failed   int      `json:"failed,omitempty"`   // images that are unreadable, or still differ
	Findings []string `json:"findings,omitempty"`
}

// ReplicaState is the part of a replica's record that only package roles changes.
type ReplicaState struct {
	Role string `json:"role"` // an api.ReplicaRole

	// Head is the term that this site leads or follows, with the last point that it has begun or acknowledged.
	Head ReplicaMark   `json:"head"`
	Past []ReplicaMark `json:"past,omitempty"` // of Head

	Points    []ReplicaPoint   `json:"points,omitempty"`   // by Serial
	Making    ReplicaPoint     `json:"making,omitzero"`    // being taken, received or released
	Garbage   []string         `json:"garbage,omitempty"`  // Stored of expired and abandoned points
	Stray     []string         `json:"stray,omitempty"`    // Stored of points that have neither a manifest nor an entry
	Serial    int64            `json:"serial,omitempty"`   // the last one that was given out
	Wanted    int64            `json:"wanted,omitempty"`   // a point of at least this Serial is due, even in a pause
	Promotion ReplicaPromotion `json:"promotion,omitzero"` // while the role is promoting
	Takeover  ReplicaTakeover  `json:"takeover,omitzero"`  // counts only while Head has its term
	// Disowned is Head's term at a site that is stale although the other site is not known to have taken over.
	Disowned string `json:"disowned,omitempty"`

	// CatchUp is the least Serial of the point that goes ahead of a planned failover.
	CatchUp        int64 `json:"catchUp,omitempty"`
	PeerCatchingUp bool  `json:"peerCatchingUp,omitempty"`

	Pins      []ReplicaPin `json:"pins,omitempty"`     // needs the feature replica-recovery
	Reclaimed time.Time    `json:"reclaimed,omitzero"` // when points were last deleted for lack of space

	Verifying  ReplicaVerification `json:"verifying,omitzero"`
	Verified   ReplicaVerification `json:"verified,omitzero"`
	VerifyFrom time.Time           `json:"verifyFrom,omitzero"` // when the interval of verifications has begun
	// Suspect has the keys of the images that differ from the primary's. The next transfer compares all their blocks.
	Suspect []string `json:"suspect,omitempty"`
	// Mismatched is the Serial of the last point that has differed. Only the repair may build on it, and nothing on an
	// earlier point: the other site's copies have other content.
	Mismatched int64 `json:"mismatched,omitempty"`

	Offered ReplicaMark `json:"offered,omitzero"`  // the last point that the other site may have got from here
	Sending string      `json:"sending,omitempty"` // Stored of the point whose transfer is to be continued
	Shared  string      `json:"shared,omitempty"`  // Stored of the best point that both sites have

	PeerNumber  int64  `json:"peerNumber,omitempty"` // the latest term that the other site has named
	PeerRole    string `json:"peerRole,omitempty"`
	PeerProblem string `json:"peerProblem,omitempty"`

	Bell        int64  `json:"bell,omitempty"`    // changes when the loop has new work
	Problem     string `json:"problem,omitempty"` // why the loop's last step failed
	ProblemCode string `json:"problemCode,omitempty"`
}
