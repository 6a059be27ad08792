package api

import (
	"context"
	"net/http"
	"net/url"
	"regexp"
	"time"
)

// The tasks of a schedule.
const (
	TaskSnapshot = "snapshot"
	TaskBackup   = "backup"
	TaskCheck    = "check" // of the file system, without a repair
	TaskRepair   = "repair"
	TaskTrim     = "trim"
	TaskVerify   = "verify"   // of the volume's backups at a destination
	TaskDatabase = "database" // saves the cluster's database; it has no sources

	TaskVerifyMirror = "verify-mirror" // compares the copies of a mirrored volume
)

// The results of a schedule's run.
const (
	RunOK      = "ok"
	RunWarning = "warning" // done, but something needs a person
	RunFailed  = "failed"
	RunSkipped = "skipped" // there was no image to save, as at a replica's standby
)

// The states of a schedule.
const (
	ScheduleIdle    = "Idle"
	ScheduleWaiting = "Waiting" // a run waits for another one, or for its next attempt
	ScheduleRunning = "Running"
	SchedulePaused  = "Paused"
)

// ScheduleSpec says what a schedule does, and when.
type ScheduleSpec struct {
	Name    string   `json:"name"`
	Task    string   `json:"task"`              // snapshot, backup, verify, check, repair, trim, database or verify-mirror
	Sources []string `json:"sources"`           // VOLUME, or folders and images as VOLUME/PATH
	When    string   `json:"when"`              // "hourly", "mon-fri 22:30", or the fields of cron
	Zone    string   `json:"zone,omitempty"`    // such as Europe/Berlin; default: the node's
	Keep    string   `json:"keep,omitempty"`    // such as "7 daily", "within 30d" or "all"; default: suits When
	To      string   `json:"to,omitempty"`      // a backup's destination
	EnvFile string   `json:"envFile,omitempty"` // on the node: variables for restic or rclone
	Node    string   `json:"node,omitempty"`    // the only node that may run it; default: any
	NoHooks bool     `json:"noHooks,omitempty"` // the images' hooks are not run
	Force   bool     `json:"force,omitempty"`   // accept a destination that fails; not stored

	// Of a backup, as in RunBackup. The database can be encrypted too.
	Compress bool `json:"compress,omitempty"`
	Encrypt  bool `json:"encrypt,omitempty"`

	ReadPercent int `json:"readPercent,omitempty"` // share of the files that a verify reads; 0: by the catalog only
	// Unencrypted lets the database, with its secrets, go to a folder or to rclone in clear text.
	Unencrypted bool `json:"unencrypted,omitempty"`

	Bandwidth int64 `json:"bandwidth,omitempty"` // most bytes per second of a backup, verify or trim; 0: no limit
}

// ChangeSchedule changes the fields of a ScheduleSpec that are given.
type ChangeSchedule struct {
	Sources []string `json:"sources,omitempty"`
	When    *string  `json:"when,omitempty"`
	Zone    *string  `json:"zone,omitempty"`
	Keep    *string  `json:"keep,omitempty"`
	To      *string  `json:"to,omitempty"`
	EnvFile *string  `json:"envFile,omitempty"`
	Node    *string  `json:"node,omitempty"`
	NoHooks *bool    `json:"noHooks,omitempty"`
	Paused  *bool    `json:"paused,omitempty"` // true also cancels a run
	Force   bool     `json:"force,omitempty"`  // accept a destination that fails

	Compress *bool `json:"compress,omitempty"`
	Encrypt  *bool `json:"encrypt,omitempty"`

	ReadPercent *int  `json:"readPercent,omitempty"`
	Unencrypted *bool `json:"unencrypted,omitempty"`

	Bandwidth *int64 `json:"bandwidth,omitempty"`
}

// Schedule is a task that the cluster repeats.
type Schedule struct {
	ScheduleSpec
	Volume  string       `json:"volume"`
	State   string       `json:"state"`             // Idle, Waiting, Running or Paused
	Owner   string       `json:"owner,omitempty"`   // the node that runs it at present
	Next    time.Time    `json:"next,omitzero"`     // absent while it is paused
	Current *ScheduleRun `json:"current,omitempty"` // the run that has not ended
	Last    *ScheduleRun `json:"last,omitempty"`
	LastOK  time.Time    `json:"lastOk,omitzero"`   // start of the last run that neither failed nor was skipped
	Problem string       `json:"problem,omitempty"` // the text of its alert
	Keeps   string       `json:"keeps,omitempty"`   // Keep in plain words

	Warnings []string `json:"warnings,omitempty"` // about its settings
}

// ScheduleRun is one run of a schedule.
type ScheduleRun struct {
	Number  int64     `json:"number"` // from 1
	Started time.Time `json:"started"`
	Ended   time.Time `json:"ended,omitzero"`
	Node    string    `json:"node,omitempty"`
	Result  string    `json:"result,omitempty"` // ok, warning, failed or skipped
	Text    string    `json:"text,omitempty"`   // what it did, or why not
	Missed  int       `json:"missed,omitempty"` // runs before it that did not take place
}

var scheduledSnapshot = regexp.MustCompile(`-\d{8}T\d{6}Z-\d+-[0-9a-f]{8}$`)

// IsScheduledSnapshot reports whether a snapshot's name has the form that schedules use.
func IsScheduledSnapshot(name string) bool { return scheduledSnapshot.MatchString(name) }

// Schedules lists the schedules with their last and next runs.
func (c *snapshotClient) Schedules(ctx context.Context) ([]Schedule, error) {
	return call[[]Schedule](ctx, &c.requestSender, http.MethodGet, "/v1/schedules", nil)
}

// Schedule describes one schedule.
func (c *snapshotClient) Schedule(ctx context.Context, name string) (Schedule, error) {
	return call[Schedule](ctx, &c.requestSender, http.MethodGet, schedulePath(name), nil)
}

// CreateSchedule adds a schedule. It succeeds if an equal one exists. A backup's destination is tried
// from each node that may run it.
func (c *snapshotClient) CreateSchedule(ctx context.Context, r ScheduleSpec) (Schedule, error) {
	return call[Schedule](ctx, &c.requestSender, http.MethodPost, "/v1/schedules", r)
}

// ChangeSchedule changes, pauses or resumes a schedule.
func (c *snapshotClient) ChangeSchedule(ctx context.Context, name string, r ChangeSchedule) (Schedule, error) {
	return call[Schedule](ctx, &c.requestSender, http.MethodPatch, schedulePath(name), r)
}

// DeleteSchedule removes a schedule and cancels its run. Its snapshots and backups stay.
func (c *snapshotClient) DeleteSchedule(ctx context.Context, name string) error {
	return c.do(ctx, http.MethodDelete, schedulePath(name), nil, nil)
}

// RunSchedule runs a schedule now and waits for the result. The run outlives the call, and expires no copies.
func (c *snapshotClient) RunSchedule(ctx context.Context, name string) (ScheduleRun, error) {
	return call[ScheduleRun](ctx, &c.requestSender, http.MethodPost, schedulePath(name)+"/run", nil)
}

func schedulePath(name string) string { return "/v1/schedules/" + url.PathEscape(name) }
