package api

import (
	"context"
	"net/http"
	"net/url"
	"time"
)

// BackupTimeout is how long a destination may make no progress, unless a request says otherwise.
const BackupTimeout = 10 * time.Minute

// RunBackup requests a new restore point of a volume's images at a destination.
type RunBackup struct {
	Volume  string   `json:"volume"`
	Images  []string `json:"images,omitempty"`   // VOLUME/PATH each; default: all
	To      string   `json:"to"`                 // dest:NAME, /FOLDER, restic:REPOSITORY or rclone:REMOTE:PATH
	EnvFile string   `json:"env_file,omitempty"` // on the node: variables for restic or rclone
	Full    bool     `json:"full,omitempty"`     // depend on nothing that the destination has
	NoHooks bool     `json:"no_hooks,omitempty"` // skip the images' hooks

	// Both change nothing for restic, which does this itself.
	Compress bool `json:"compress,omitempty"` // the files that this run writes
	Encrypt  bool `json:"encrypt,omitempty"`  // the volume's folder, for good, with the password in EnvFile

	Keep   string `json:"keep,omitempty"`   // such as "7 daily, 4 weekly"; default: all
	Zone   string `json:"zone,omitempty"`   // time zone of Keep's days; default: the node's
	Series string `json:"series,omitempty"` // the points that Keep counts; default: by Images

	TakeOver bool `json:"take_over,omitempty"` // although another cluster wrote the volume's folder last

	TimeoutNS int64 `json:"timeout_ns,omitempty"` // default BackupTimeout
	Bandwidth int64 `json:"bandwidth,omitempty"`  // most bytes per second read from the volume; 0: no limit

	Scheduled bool `json:"-"` // set within a node by a schedule, which raises its own alerts
	Extra     bool `json:"-"` // set within a node: the point displaces no other in the retention of later runs
}

// BackupRun is the result of RunBackup.
type BackupRun struct {
	Point     BackupPoint `json:"point"`
	Continued string      `json:"continued,omitempty"` // an interrupted point, completed first
	Expired   []string    `json:"expired,omitempty"`   // points that the retention removed
	Read      int64       `json:"read"`                // bytes read from the volume
	HoldNS    int64       `json:"hold_ns"`             // how long the images' I/O was paused
	Warnings  []string    `json:"warnings,omitempty"`
	LeftOut   []string    `json:"left_out,omitempty"` // images that Point lacks, or its setup; Warnings says why
	Spared    []string    `json:"spared,omitempty"`   // images that keep a copy in an expired point

	FailedHooks map[string]string `json:"-"` // within a node, also with an error: their causes, by image's path
}

// BackupPoint is a restore point: verified copies of images as they were at one instant.
type BackupPoint struct {
	Name   string       `json:"name"`
	Volume string       `json:"volume"`
	Series string       `json:"series"`
	Taken  time.Time    `json:"taken"`
	Images []BackupFile `json:"images"`

	Pinned       bool `json:"pinned,omitempty"`        // by an administrator, or while it is mapped
	SetupDamaged bool `json:"setup_damaged,omitempty"` // the file with its setup is known to be damaged or missing
}

// BackupFile is one image of a restore point.
type BackupFile struct {
	Image  string `json:"image"`  // VOLUME/PATH at that time
	File   string `json:"file"`   // a qcow2 file, relative to the destination
	Size   int64  `json:"size"`   // bytes that a guest saw
	Stored int64  `json:"stored"` // length of File
	Full   bool   `json:"full"`   // File has no backing file

	Damaged bool `json:"damaged,omitempty"` // File, or one that it depends on, is known to be damaged or missing

	// These are set in a BackupListing.
	NAA string `json:"naa,omitempty"` // the disk's identity, if the backup holds it
	Now string `json:"now,omitempty"` // VOLUME/PATH of the cluster's image that is this disk
}

// RestoreBackup requests a new image with the content of a restore point. It replaces nothing.
type RestoreBackup struct {
	Image   string `json:"image"` // VOLUME/PATH, in a point or now
	From    string `json:"from"`  // like RunBackup.To
	EnvFile string `json:"env_file,omitempty"`
	Point   string `json:"point,omitempty"` // the newest point whose name starts so
	As      string `json:"as,omitempty"`    // VOLUME/PATH; default: Image with the point's name

	TimeoutNS int64 `json:"timeout_ns,omitempty"` // default BackupTimeout
	Bandwidth int64 `json:"bandwidth,omitempty"`  // most bytes per second written to the volume; 0: no limit
}

// DeleteBackup requests that a destination lose copies of a volume's images: those that match Image, Points
// and Series, as far as these are given. The volume need not be in the cluster.
type DeleteBackup struct {
	Image   string `json:"image"` // VOLUME/PATH, with the path that the points show; or empty, with Volume
	From    string `json:"from"`  // like RunBackup.To
	EnvFile string `json:"env_file,omitempty"`
	DryRun  bool   `json:"dry_run,omitempty"` // change nothing
	Force   bool   `json:"force,omitempty"`   // although the image exists, or one loses its last good copy

	Volume   string   `json:"volume,omitempty"` // its name, or its folder at the destination
	Points   []string `json:"points,omitempty"` // names, or starts that only one name has
	Series   []string `json:"series,omitempty"`
	All      bool     `json:"all,omitempty"`       // the whole folder, with its base snapshots and alerts
	TakeOver bool     `json:"take_over,omitempty"` // as in RunBackup

	TimeoutNS int64 `json:"timeout_ns,omitempty"` // default BackupTimeout
}

// PruneBackups requests that a retention be applied to a volume's points at a destination.
type PruneBackups struct {
	Volume  string `json:"volume"` // its name, or its folder at the destination
	From    string `json:"from"`   // like RunBackup.To
	EnvFile string `json:"env_file,omitempty"`

	Keep   string   `json:"keep"`             // as in RunBackup; it counts within each series
	Zone   string   `json:"zone,omitempty"`   // time zone of Keep's days; default: the node's
	Series []string `json:"series,omitempty"` // default: all

	DryRun   bool `json:"dry_run,omitempty"`   // change nothing
	TakeOver bool `json:"take_over,omitempty"` // as in RunBackup

	TimeoutNS int64 `json:"timeout_ns,omitempty"` // default BackupTimeout
}

// BackupDeletion is the result of DeleteBackup and PruneBackups.
type BackupDeletion struct {
	Points   []string `json:"points"`            // that lose a copy
	Dropped  []string `json:"dropped,omitempty"` // those of them that are gone
	Freed    int64    `json:"freed"`             // by which the files shrink; a dry run leaves out what merges free
	Warnings []string `json:"warnings,omitempty"`

	Folder     string   `json:"folder,omitempty"`      // the volume's, at the destination
	LastCopies []string `json:"last_copies,omitempty"` // images that lose their last good copy there
	Spared     []string `json:"spared,omitempty"`      // images that keep a copy in an expired point

	Unreached bool `json:"unreached,omitempty"` // the destination was given up unseen, and keeps its copies
}

// RunBackup writes a restore point and waits for it. The next call continues an interrupted one.
func (c *backupClient) RunBackup(ctx context.Context, r RunBackup) (BackupRun, error) {
	return call[BackupRun](ctx, &c.requestSender, http.MethodPost, "/v1/backup-points", r)
}

// BackupPoints lists a destination's restore points, oldest first. envFile and volume may be empty. With
// FeatureBackupIdentity, volume may be VOLUME/PATH, for the copies of that disk under all its names.
func (c *backupClient) BackupPoints(ctx context.Context, from, envFile, volume string) ([]BackupPoint, error) {
	q := url.Values{"from": {from}, "env_file": {envFile}, "volume": {volume}}
	return call[[]BackupPoint](ctx, &c.requestSender, http.MethodGet, "/v1/backup-points?"+q.Encode(), nil)
}

// RestoreBackup makes an image from a restore point and waits for it.
func (c *backupClient) RestoreBackup(ctx context.Context, r RestoreBackup) (Image, error) {
	return call[Image](ctx, &c.requestSender, http.MethodPost, "/v1/backup-points/restore", r)
}

// PruneBackups applies a retention at a destination, and waits for it.
func (c *backupClient) PruneBackups(ctx context.Context, r PruneBackups) (BackupDeletion, error) {
	return call[BackupDeletion](ctx, &c.requestSender, http.MethodPost, "/v1/backup-points/prune", r)
}

// DeleteBackup deletes copies at a destination, and waits for it.
func (c *backupClient) DeleteBackup(ctx context.Context, r DeleteBackup) (BackupDeletion, error) {
	return call[BackupDeletion](ctx, &c.requestSender, http.MethodPost, "/v1/backup-points/delete", r)
}
