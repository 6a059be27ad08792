package api

import (
	"context"
	"net/http"
	"time"
)

// RestoreVolume requests a volume's images and setup from a restore point. It replaces nothing, and
// continues an interrupted restore of the same point.
type RestoreVolume struct {
	Volume  string `json:"volume"` // its name or its folder at the destination
	From    string `json:"from"`   // like RunBackup.To
	EnvFile string `json:"env_file,omitempty"`
	Point   string `json:"point,omitempty"` // the newest point whose name or date starts so
	As      string `json:"as,omitempty"`    // the volume that gets the images; default: the one of that name

	ImagesOnly  bool `json:"images_only,omitempty"`  // as new disks, without the setup
	SkipDamaged bool `json:"skip_damaged,omitempty"` // of a damaged copy, take an earlier good one or none
	Reuse       bool `json:"reuse,omitempty"`        // restore LUNs whose numbers other disks have retired
	DryRun      bool `json:"dry_run,omitempty"`      // change nothing

	// AsOfPoint restores the copies of Point, although a disk has a newer one in another volume's folder. The
	// default is true unless Point is its folder's newest.
	AsOfPoint *bool `json:"as_of_point,omitempty"`

	TimeoutNS int64 `json:"timeout_ns,omitempty"` // default BackupTimeout
	Bandwidth int64 `json:"bandwidth,omitempty"`  // most bytes per second written to the volume; 0: no limit
}

// VolumeRestore says what RestoreVolume has done, or would do.
type VolumeRestore struct {
	Volume string          `json:"volume"` // that gets the images
	Folder string          `json:"folder"` // at the destination
	Point  string          `json:"point"`
	Taken  time.Time       `json:"taken"`
	Images []RestoredImage `json:"images"`
	Needed int64           `json:"needed"` // bytes on the volume, at most
	Free   int64           `json:"free"`   // bytes, before the restore

	Targets  []RestoredTarget `json:"targets,omitempty"`
	AutoGrow bool             `json:"auto_grow,omitempty"` // it is turned on
	Waiting  WaitingSetup     `json:"waiting"`

	LeftOut  []string `json:"left_out,omitempty"` // images that the volume had, and that have no good copy
	Warnings []string `json:"warnings,omitempty"`

	Elsewhere []ImageElsewhere `json:"elsewhere,omitempty"` // Warnings has them too
}

// ImageElsewhere is an image that is not restored with its volume, since its disk belongs to another one.
type ImageElsewhere struct {
	Image    string `json:"image"` // VOLUME/PATH
	Reason   string `json:"reason"`
	Conflict bool   `json:"conflict,omitempty"` // the copy may be newer than what the cluster has or will get
}

// RestoredImage is one image of a VolumeRestore.
type RestoredImage struct {
	Image  string `json:"image"` // VOLUME/PATH
	Point  string `json:"point"` // an earlier one, if the restore's point lacks the image
	Size   int64  `json:"size"`  // bytes that a guest sees
	Thick  bool   `json:"thick,omitempty"`
	NAA    string `json:"naa,omitempty"` // empty: it gets one when it is mapped
	Serial string `json:"serial,omitempty"`
	Kept   bool   `json:"kept,omitempty"` // an interrupted restore has completed it

	Folder string `json:"folder,omitempty"` // of Point, if that is another volume's
}

// RestoredTarget is one target of a VolumeRestore, with the volume's LUNs.
type RestoredTarget struct {
	Name       string        `json:"name"`
	LUNs       []RestoredLUN `json:"luns"`
	Restricted bool          `json:"restricted"`
	Allow      []string      `json:"allow,omitempty"`
	CHAP       *CHAP         `json:"chap,omitempty"`
	Exists     bool          `json:"exists,omitempty"` // it keeps the access rules that it has
	Closed     bool          `json:"closed,omitempty"` // nobody can log in until its CHAP secrets are set
}

// RestoredLUN is one LUN of a RestoredTarget.
type RestoredLUN struct {
	Number uint16 `json:"number"`
	Image  string `json:"image"` // VOLUME/PATH
}

// WaitingSetup has the hooks, schedules and tokens that came with a volume. They do nothing until approved.
type WaitingSetup struct {
	Volume    string        `json:"volume"`
	Hooks     []Hook        `json:"hooks,omitempty"`
	Schedules []Schedule    `json:"schedules,omitempty"` // Idle or Paused, as they will be
	Tokens    []AccessToken `json:"tokens,omitempty"`    // only from a disk; approved, they are valid for this volume
	Digest    string        `json:"digest,omitempty"`    // changes with them; empty if nothing waits
}

// WaitingSchedule is a schedule of a WaitingSetup.
type WaitingSchedule struct {
	Schedule
	Digest      string `json:"digest"`                // approves or discards only this schedule
	UnknownNode bool   `json:"unknownNode,omitempty"` // the cluster lacks its node
}

// ApproveSetup puts the hooks and schedules of a WaitingSetup into effect.
type ApproveSetup struct {
	Digest  string `json:"digest"`            // of the WaitingSetup that the administrator has seen
	Node    string `json:"node,omitempty"`    // takes the place of the nodes that the cluster lacks
	Force   bool   `json:"force,omitempty"`   // accept a destination that fails
	Discard bool   `json:"discard,omitempty"` // forget them instead

	// Schedule limits the request to one schedule. Digest is then the WaitingSchedule's. The approved schedule does
	// not expire the copies that it made earlier.
	Schedule string `json:"schedule,omitempty"`
}

// RestoreVolume restores a volume and waits for it.
func (c *backupClient) RestoreVolume(ctx context.Context, r RestoreVolume) (VolumeRestore, error) {
	return call[VolumeRestore](ctx, &c.requestSender, http.MethodPost, "/v1/backup-points/restore-volume", r)
}

// WaitingSetup returns the hooks and schedules of a volume that wait for approval.
func (c *backupClient) WaitingSetup(ctx context.Context, volume string) (WaitingSetup, error) {
	return call[WaitingSetup](ctx, &c.requestSender, http.MethodGet, volumePath(volume)+"/waiting", nil)
}

// WaitingSchedules lists the schedules of all volumes that wait for approval.
func (c *backupClient) WaitingSchedules(ctx context.Context) ([]WaitingSchedule, error) {
	return call[[]WaitingSchedule](ctx, &c.requestSender, http.MethodGet, "/v1/waiting-schedules", nil)
}

// ApproveSetup approves or discards what waits. What it cannot approve goes on waiting, and is an error.
func (c *backupClient) ApproveSetup(ctx context.Context, volume string, r ApproveSetup) error {
	return c.do(ctx, http.MethodPost, volumePath(volume)+"/approve", r, nil)
}
