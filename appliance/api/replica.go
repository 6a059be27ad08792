package api

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"time"
)

// ReplicaRole is what a site does for a replica.
type ReplicaRole string

// The roles of a site.
const (
	ReplicaPrimary   ReplicaRole = "primary"   // has the images, and sends their changes
	ReplicaStandby   ReplicaRole = "standby"   // receives them, and has only points
	ReplicaStale     ReplicaRole = "stale"     // has the images, but the other site has taken over; sends nothing
	ReplicaReleasing ReplicaRole = "releasing" // is giving the images up
	ReplicaPromoting ReplicaRole = "promoting" // is making the images from a point
)

// ReplicaAccess is what a site offers to the hosts of a replica's LUNs.
type ReplicaAccess string

// The kinds of access. A standby has none.
const (
	ReplicaServing     ReplicaAccess = "serving"     // the other site has confirmed that it does not serve the disks
	ReplicaUnconfirmed ReplicaAccess = "unconfirmed" // it has not, so all paths are non-optimized
	ReplicaPreferred   ReplicaAccess = "preferred"   // it has yet to release after a takeover, so paths are optimized
	ReplicaAsking      ReplicaAccess = "asking"      // unavailable while a node that starts asks the other site
	ReplicaWaiting     ReplicaAccess = "waiting"     // unavailable under the strict policy, until an answer or Confirm
	ReplicaTakingOver  ReplicaAccess = "taking-over" // unavailable until the old primary has given way
	ReplicaUnbroken    ReplicaAccess = "unbroken"    // the other site has taken over, so only older sessions are served
	ReplicaClosed      ReplicaAccess = "closed"      // unavailable, since this site is stale or releasing
)

// CreateReplica starts to replicate images of one volume to a paired site.
type CreateReplica struct {
	Name    string   `json:"name"`    // at both sites
	Sources []string `json:"sources"` // VOLUME, or folders and images as VOLUME/PATH
	Site    string   `json:"site"`
	To      string   `json:"to"` // VOLUME or VOLUME/FOLDER there; an image keeps its path below that

	EveryNS    int64  `json:"everyNs,omitempty"` // at least a minute; default: 15 minutes
	Keep       string `json:"keep,omitempty"`    // retention at this site, as of a schedule
	Rate       int64  `json:"rate,omitempty"`    // bytes a second on the link; 0: no limit
	NoHooks    bool   `json:"noHooks,omitempty"`
	NoCompress bool   `json:"noCompress,omitempty"`
	Paused     bool   `json:"paused,omitempty"` // send nothing yet, as for a first copy from a backup
	Strict     bool   `json:"strict,omitempty"` // see Replica
}

// ChangeReplica changes the settings that are given, at this site only.
type ChangeReplica struct {
	Sources    []string `json:"sources,omitempty"` // may be on another volume; a standby takes only such a VOLUME
	EveryNS    *int64   `json:"everyNs,omitempty"`
	Keep       *string  `json:"keep,omitempty"`
	Rate       *int64   `json:"rate,omitempty"`
	NoHooks    *bool    `json:"noHooks,omitempty"`
	NoCompress *bool    `json:"noCompress,omitempty"`
	Paused     *bool    `json:"paused,omitempty"`
	Strict     *bool    `json:"strict,omitempty"`

	// To gives a primary's replica to a standby that lacks it, at VOLUME or VOLUME/FOLDER there.
	To string `json:"to,omitempty"`
	// Site names the other site in place of a site that is no longer paired.
	Site string `json:"site,omitempty"`

	// VerifyEveryNS is the interval of scheduled verifications: at least an hour, or 0 for none.
	VerifyEveryNS *int64 `json:"verifyEveryNs,omitempty"`

	// Confirm states that this site is the only primary. Nodes that wait under the strict policy serve the LUNs,
	// and a displaced primary sends again.
	Confirm bool `json:"confirm,omitempty"`
}

// Replica is a group of images that two sites have, as this site knows it.
type Replica struct {
	Name    string      `json:"name"`
	Site    string      `json:"site"` // the other one
	Role    ReplicaRole `json:"role"` // of this site
	Volume  string      `json:"volume"`
	Sources []string    `json:"sources"` // where the images are at this site, or will be after a failover
	Remote  string      `json:"remote"`  // VOLUME or VOLUME/FOLDER at the other site

	// RemoteEveryNS is the other site's EveryNS, as last heard. Points are taken at that of the primary.
	RemoteEveryNS int64 `json:"remoteEveryNs,omitempty"`

	EveryNS    int64  `json:"everyNs"`
	Keep       string `json:"keep"`
	Rate       int64  `json:"rate,omitempty"`
	NoHooks    bool   `json:"noHooks,omitempty"`
	NoCompress bool   `json:"noCompress,omitempty"`
	Paused     bool   `json:"paused,omitempty"`

	// Strict makes a primary that starts, or regains its disk, keep the LUNs from hosts until the other site
	// answers or an administrator confirms.
	Strict     bool          `json:"strict,omitempty"`
	Access     ReplicaAccess `json:"access,omitempty"`
	AccessNote string        `json:"accessNote,omitempty"` // explains an Access other than serving
	// Displaced means that the primary is on another LUN or machine than before. It may be a copy, so it sends
	// nothing until an administrator confirms.
	Displaced bool `json:"displaced,omitempty"`

	// Newest is the newest point that the standby is known to have whole. It is empty before the first copy.
	Newest string `json:"newest,omitempty"`
	// BehindNS is the age of Newest. A failover now loses no write that is older.
	BehindNS    int64     `json:"behindNs,omitempty"`
	Waiting     int64     `json:"waiting"`              // bytes of the point under way that have not arrived
	Sending     string    `json:"sending,omitempty"`    // the point under way
	LastSuccess time.Time `json:"lastSuccess,omitzero"` // when Newest arrived, by this site's clock
	Problem     string    `json:"problem,omitempty"`    // why it does not get on

	VerifyEveryNS int64                `json:"verifyEveryNs,omitempty"` // as the primary; 0: only on request
	Verified      *ReplicaVerification `json:"verified,omitempty"`      // the last verification
	Verifying     *ReplicaVerification `json:"verifying,omitempty"`     // the running verification

	Points   []ReplicaPoint `json:"points,omitempty"` // at this site, the oldest first; not in lists
	Test     *ReplicaTest   `json:"test,omitempty"`
	Warnings []string       `json:"warnings,omitempty"`
}

// IntervalNS returns the time between points, which the primary sets.
func (r *Replica) IntervalNS() int64 {
	if r.Role == ReplicaStandby && r.RemoteEveryNS > 0 {
		return r.RemoteEveryNS
	}
	return r.EveryNS
}

// ReplicaPoint is the state of a replica's images at one instant.
type ReplicaPoint struct {
	Name   string    `json:"name"`  // the same at both sites
	Taken  time.Time `json:"taken"` // by this site's clock
	Images int       `json:"images"`
	Size   int64     `json:"size"`
	// Joining counts further, new images whose first copy is incomplete. A failover to this point lacks them.
	Joining int `json:"joining,omitempty"`

	Changed    int64 `json:"changed"`              // bytes in which it differs from the point that it was built on
	Sent       int64 `json:"sent"`                 // bytes of data that travelled, before compression
	Wire       int64 `json:"wire"`                 // the same after compression
	DurationNS int64 `json:"durationNs,omitempty"` // from its instant until it had arrived

	// Diverged means that no later point builds on it although replication has gone on. It may have
	// writes that exist nowhere else, so it never expires.
	Diverged bool `json:"diverged,omitempty"`
	// Unverified means that nothing proves it intact after a repair. It never expires, does not count as the newest
	// point, and is tested or failed over to only on request.
	Unverified bool `json:"unverified,omitempty"`

	Pins []ReplicaPin `json:"pins,omitempty"` // a pinned point does not expire
}

// PinReason says why a point is pinned.
type PinReason string

// The reasons for a pin.
const (
	PinManual   PinReason = "manual"   // an administrator has pinned it
	PinTest     PinReason = "test"     // it is being tested
	PinDeleted  PinReason = "deleted"  // it has the last copy of some images that had no LUN
	PinLost     PinReason = "lost"     // the next point lacks a LUN, or at least half of the images
	PinMismatch PinReason = "mismatch" // it differs from the primary's copy, which may be the corrupt copy
)

// ReplicaPin keeps a point from expiring at one site.
type ReplicaPin struct {
	Reason PinReason `json:"reason"`
	Note   string    `json:"note,omitempty"`
	Until  time.Time `json:"until,omitzero"` // zero: until it is unpinned
}

// ReplicaVerification is a comparison of all images between the sites. A standby knows only when the last successful
// verification has ended.
type ReplicaVerification struct {
	Began    time.Time `json:"began,omitzero"`
	Ended    time.Time `json:"ended,omitzero"`
	Bytes    int64     `json:"bytes"`              // of data that is equal, without holes and zeroes
	Differed int       `json:"differed"`           // images that were sent to the standby again
	Failed   int       `json:"failed"`             // images that are unreadable, or still differ
	Findings []string  `json:"findings,omitempty"` // the first eight
}

// Summary returns the result in one line.
func (v *ReplicaVerification) Summary() string {
	text := RoundSize(v.Bytes) + " are equal"
	if v.Differed > 0 {
		text += fmt.Sprintf("; images that differed and were sent again: %d", v.Differed)
	}
	if v.Failed > 0 {
		text += fmt.Sprintf("; images that failed: %d", v.Failed)
	}
	return text
}

// TestReplica asks for writable clones of a point's images.
type TestReplica struct {
	Point string   `json:"point,omitempty"` // default: the newest
	Allow []string `json:"allow,omitempty"` // the initiators that may log in to the test target; none: nobody yet

	Unverified bool `json:"unverified,omitempty"` // the point may be unverified

	// CHAP is like MapBackup.CHAP. With Allow, either it or NoCHAP is required.
	CHAP   *AttachmentCHAP `json:"chap,omitempty"`
	NoCHAP bool            `json:"noChap,omitempty"` // an allowed initiator name suffices
}

// ReplicaTest describes the clones of a point. They have identities of their own.
type ReplicaTest struct {
	Point  string    `json:"point"`
	Since  time.Time `json:"since"`
	Target string    `json:"target"`
	Images []string  `json:"images"` // VOLUME/PATH each, in the order of their LUNs

	LUNs []ReplicaTestLUN `json:"luns,omitempty"` // ordered by number; a clone that cannot be mapped has none
}

// ReplicaTestLUN is a clone in a test's target. It has its image's number at the primary site, unless the images of
// several targets had that number.
type ReplicaTestLUN struct {
	Number     uint16  `json:"number"`
	Image      string  `json:"image"`                // VOLUME/PATH
	Production *uint16 `json:"production,omitempty"` // the number at the primary site; nil: it had none
}

// FailoverReplica makes this site the primary.
type FailoverReplica struct {
	// Unplanned does without the other site, and loses what that has written since the point.
	Unplanned bool   `json:"unplanned,omitempty"`
	Point     string `json:"point,omitempty"` // only if Unplanned; default: the newest
	// NewIdentity gives the disks new NAAs and serial numbers, so that no host can take the other site's disks for
	// paths to them. It needs Unplanned, and a standby.
	NewIdentity bool `json:"newIdentity,omitempty"`
	// KeepIdentity accepts that a host which reaches both sites can write to either. Unplanned needs it or
	// NewIdentity, unless the other site confirms that it has stopped serving the disks.
	KeepIdentity bool `json:"keepIdentity,omitempty"`
	Unverified   bool `json:"unverified,omitempty"` // only if Unplanned: the point may be unverified
}

// ReleaseReplica makes a primary or stale site a standby. What its images hold stays as a point.
type ReleaseReplica struct {
	Force bool `json:"force,omitempty"` // although hosts are logged in
}

// SeedReplica gives a standby its first copy from a backup, so that only what differs travels.
type SeedReplica struct {
	From    string `json:"from"`              // a backup's destination
	EnvFile string `json:"envFile,omitempty"` // on the node: variables for restic or rclone
	Volume  string `json:"volume,omitempty"`  // its name in the backup; default: that at the other site
	Point   string `json:"point,omitempty"`   // of the backup; default: the newest
}

// SeededReplica tells what was taken from a backup.
type SeededReplica struct {
	Images   []string `json:"images"` // their paths at the other site
	Warnings []string `json:"warnings,omitempty"`
}

// Replicas lists the replicas, without their points.
func (c *replicaClient) Replicas(ctx context.Context) ([]Replica, error) {
	return call[[]Replica](ctx, &c.requestSender, http.MethodGet, "/v1/replicas", nil)
}

// Replica describes one replica with its points.
func (c *replicaClient) Replica(ctx context.Context, name string) (Replica, error) {
	return call[Replica](ctx, &c.requestSender, http.MethodGet, replicaPath(name), nil)
}

// CreateReplica adds a replica at both sites. The first copy goes on in the background.
func (c *replicaClient) CreateReplica(ctx context.Context, r CreateReplica) (Replica, error) {
	return call[Replica](ctx, &c.requestSender, http.MethodPost, "/v1/replicas", r)
}

// ChangeReplica changes, pauses or resumes a replica.
func (c *replicaClient) ChangeReplica(ctx context.Context, name string, r ChangeReplica) (Replica, error) {
	return call[Replica](ctx, &c.requestSender, http.MethodPatch, replicaPath(name), r)
}

// DeleteReplica removes a replica and its points at this site. Images stay. It needs force if a point
// may have data that this site has nowhere else.
func (c *replicaClient) DeleteReplica(ctx context.Context, name string, force bool) error {
	return c.do(ctx, http.MethodDelete, replicaPath(name)+forceQuery(force), nil, nil)
}

// DeleteReplicaPoint removes a point at this site. One that has diverged needs force.
func (c *replicaClient) DeleteReplicaPoint(ctx context.Context, name, point string, force bool) error {
	path := replicaPath(name) + "/points/" + url.PathEscape(point)
	return c.do(ctx, http.MethodDelete, path+forceQuery(force), nil, nil)
}

// PinReplicaPoint keeps a point from expiring at this site.
func (c *replicaClient) PinReplicaPoint(ctx context.Context, name, point string) error {
	return c.do(ctx, http.MethodPut, replicaPath(name)+"/points/"+url.PathEscape(point)+"/pin", nil, nil)
}

// UnpinReplicaPoint removes all pins of a point, except for the pin of a running test.
func (c *replicaClient) UnpinReplicaPoint(ctx context.Context, name, point string) error {
	return c.do(ctx, http.MethodDelete, replicaPath(name)+"/points/"+url.PathEscape(point)+"/pin", nil, nil)
}

// RunReplica takes a point now, and waits until the standby has it.
func (c *replicaClient) RunReplica(ctx context.Context, name string) (ReplicaPoint, error) {
	return call[ReplicaPoint](ctx, &c.requestSender, http.MethodPost, replicaPath(name)+"/run", nil)
}

// VerifyReplica compares all images between the sites, and repairs the standby. It works at the primary.
func (c *replicaClient) VerifyReplica(ctx context.Context, name string) (ReplicaVerification, error) {
	return call[ReplicaVerification](ctx, &c.requestSender, http.MethodPost, replicaPath(name)+"/verify", nil)
}

// TestReplica clones a point's images and maps them to a test target. Replication goes on.
func (c *replicaClient) TestReplica(ctx context.Context, name string, r TestReplica) (ReplicaTest, error) {
	return call[ReplicaTest](ctx, &c.requestSender, http.MethodPost, replicaPath(name)+"/test", r)
}

// EndReplicaTest removes the test target and its images. It needs force while a host is logged in.
func (c *replicaClient) EndReplicaTest(ctx context.Context, name string, force bool) error {
	return c.do(ctx, http.MethodDelete, replicaPath(name)+"/test"+forceQuery(force), nil, nil)
}

// FailoverReplica makes this site the primary, and waits until its hosts can log in.
func (c *replicaClient) FailoverReplica(ctx context.Context, name string, r FailoverReplica) (Replica, error) {
	return call[Replica](ctx, &c.requestSender, http.MethodPost, replicaPath(name)+"/failover", r)
}

// ReleaseReplica makes this site a standby.
func (c *replicaClient) ReleaseReplica(ctx context.Context, name string, r ReleaseReplica) (Replica, error) {
	return call[Replica](ctx, &c.requestSender, http.MethodPost, replicaPath(name)+"/release", r)
}

// SeedReplica reads a standby's first copy from a backup.
func (c *replicaClient) SeedReplica(ctx context.Context, name string, r SeedReplica) (SeededReplica, error) {
	return call[SeededReplica](ctx, &c.requestSender, http.MethodPost, replicaPath(name)+"/seed", r)
}

func replicaPath(name string) string { return "/v1/replicas/" + url.PathEscape(name) }

// ReplicaPlace is a replicated volume, folder or image, with its names at both sites.
type ReplicaPlace struct {
	Replica string      `json:"replica"`
	Local   string      `json:"local"`           // VOLUME or VOLUME/PATH
	Remote  string      `json:"remote"`          // likewise
	Role    ReplicaRole `json:"role"`            // of this site
	Guest   bool        `json:"guest,omitempty"` // the images began at the other site
}

// ReplicaPlaces lists the places of all replicas on the token's volumes. It needs the feature replica-recovery.
func (c *replicaClient) ReplicaPlaces(ctx context.Context) ([]ReplicaPlace, error) {
	return call[[]ReplicaPlace](ctx, &c.requestSender, http.MethodGet, "/v1/replica-places", nil)
}
