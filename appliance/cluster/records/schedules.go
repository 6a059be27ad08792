package records

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
	"lunar/appliance/internal/secret"
)

// MaxSchedules bounds the number of schedules in a cluster.
const MaxSchedules = 256

// Schedule is a repeated task and the state of its runs. Package schedule interprets it.
type Schedule struct {
	ID       string   `json:"id"` // differs from that of an earlier schedule of the name
	Name     string   `json:"name"`
	Task     string   `json:"task"`
	VolumeID string   `json:"volumeId"`
	Paths    []string `json:"paths,omitempty"` // of folders and images; none: the whole volume
	When     string   `json:"when"`
	Zone     string   `json:"zone"`
	Keep     string   `json:"keep,omitempty"`
	To       string   `json:"to,omitempty"`
	EnvFile  string   `json:"envFile,omitempty"`
	Node     string   `json:"node,omitempty"`
	NoHooks  bool     `json:"noHooks,omitempty"`
	Paused   bool     `json:"paused,omitempty"`

	// FormerPaths are the last names that Paths had before renames. An image that takes such a name is included too.
	FormerPaths []string `json:"formerPaths,omitempty"`

	Compress bool `json:"compress,omitempty"`
	Encrypt  bool `json:"encrypt,omitempty"`

	Unencrypted bool `json:"unencrypted,omitempty"` // the database may be saved in clear text

	// CronRules means that When is read as in crontab(5). It is set only where release 5f3984c differs.
	CronRules bool `json:"cronRules,omitempty"`

	Bandwidth int64 `json:"bandwidth,omitempty"` // bytes per second, of a backup, verify or trim

	ReadPercent int `json:"readPercent,omitempty"` // of a verify
	// AwaitsRestore means that it is paused because its volume's disk was replaced.
	AwaitsRestore bool `json:"awaitsRestore,omitempty"`

	Owner     ScheduleOwner `json:"owner,omitzero"`
	Cursor    time.Time     `json:"cursor"`              // the times up to here have had their run
	Requested bool          `json:"requested,omitempty"` // a user wants a run now
	Current   ScheduleRun   `json:"current,omitzero"`
	Last      ScheduleRun   `json:"last,omitzero"` // also a failed attempt of Current
	LastOK    time.Time     `json:"lastOk,omitzero"`

	// ReservedNumber is the highest number that an attempt has chosen for a snapshot, whether or not it took the snapshot.
	ReservedNumber int `json:"reservedNumber,omitempty"`

	Pace SchedulePace `json:"pace,omitzero"`

	Revision int64 `json:"-"` // changes with every update
}

// SchedulePace compares the clock of a schedule's owners with the time that they have measured.
type SchedulePace struct {
	// The last comparison: the owner's boot, the time since that boot, and the owner's clock.
	Boot   string        `json:"boot,omitempty"`
	Uptime time.Duration `json:"uptime,omitempty"`
	Clock  time.Time     `json:"clock,omitzero"`

	// Step is how far the clock has moved without measured time. It shrinks as measured time passes.
	Step time.Duration `json:"step,omitempty"`

	// The start of the last regular run, and the measured time and the manual runs since then.
	Regular    time.Time     `json:"regular,omitzero"`
	Elapsed    time.Duration `json:"elapsed,omitempty"`
	ManualRuns int           `json:"manualRuns,omitempty"`
}

// Covers reports whether the schedule includes the image at a path of its volume.
func (s *Schedule) Covers(path string) bool {
	includes := func(source string) bool { return path == source || strings.HasPrefix(path, source+"/") }
	return len(s.Paths) == 0 || slices.ContainsFunc(s.Paths, includes) || slices.ContainsFunc(s.FormerPaths, includes)
}

// ScheduleOwner is the incarnation of a node that runs a schedule.
type ScheduleOwner struct {
	Node        string `json:"node"`
	Incarnation uint64 `json:"incarnation"`
}

// ScheduleRun is one run, which may take several attempts. The zero value means none.
type ScheduleRun struct {
	Number  int64     `json:"number"`
	Due     time.Time `json:"due"` // the first time that it stands for
	Started time.Time `json:"started"`
	Missed  int       `json:"missed,omitempty"`
	Extra   bool      `json:"extra,omitempty"` // it expires nothing, and its copy displaces no other

	Running   bool   `json:"running,omitempty"`
	Node      string `json:"node,omitempty"`
	Failures  int    `json:"failures,omitempty"`  // attempts that failed or were interrupted
	Postponed int    `json:"postponed,omitempty"` // attempts that found something busy or away

	// NumberFloor is the schedule's ReservedNumber when the run began. The run's snapshots have higher numbers.
	NumberFloor int `json:"numberFloor,omitempty"`

	Ended   time.Time `json:"ended,omitzero"`
	Overran bool      `json:"overran,omitempty"` // it ended after the next run was due
	Result  string    `json:"result,omitempty"`
	Text    string    `json:"text,omitempty"`
}

// ScheduleStore reads and writes schedules. They have keys of their own, because older releases
// drop the unknown fields of a record that they update.
type ScheduleStore struct{ kv *store.KV }

// ScheduleStore returns the store of schedules.
func (c *Catalog) ScheduleStore() *ScheduleStore { return &ScheduleStore{c.kv} }

// List returns the schedules, sorted by name.
func (ss *ScheduleStore) List(ctx context.Context) ([]Schedule, error) {
	stored, _, err := store.List[Schedule](ctx, ss.kv, store.ScheduleKeys)
	for i := range stored {
		stored[i].Value.Revision = stored[i].Revision
		stored[i].Value.withholdHookCommands()
	}
	return store.Values(stored), err
}

// Get returns a schedule, or ErrNotFound.
func (ss *ScheduleStore) Get(ctx context.Context, name string) (Schedule, error) {
	r, err := store.Get[Schedule](ctx, ss.kv, store.ScheduleKeys+name)
	r.Value.Revision = r.Revision
	r.Value.withholdHookCommands()
	return r.Value, err
}

// Until 0.10: release 0.8 stores the command of a failed hook with the run.
func (s *Schedule) withholdHookCommands() {
	s.Current.Text = secret.WithoutHookCommand(s.Current.Text)
	s.Last.Text = secret.WithoutHookCommand(s.Last.Text)
}

// Add stores a schedule, under a new ID unless it brings one that is free. It returns ErrExists if the name is taken.
func (ss *ScheduleStore) Add(ctx context.Context, s Schedule) error {
	key := store.ScheduleKeys + s.Name
	type onlyID struct {
		ID string `json:"id"`
	}
	return store.RetryOnConflict(func() (bool, error) {
		all, revision, err := store.List[onlyID](ctx, ss.kv, store.ScheduleKeys)
		switch {
		case err != nil:
			return false, err
		case slices.ContainsFunc(all, func(r store.Record[onlyID]) bool { return r.Key == key }):
			return false, store.ErrExists
		case len(all) >= MaxSchedules:
			return false, fmt.Errorf("%w: at most %d schedules", store.ErrFull, MaxSchedules)
		}
		if s.ID == "" || slices.Contains(store.Values(all), onlyID{s.ID}) {
			s.ID = store.NewID()
		}
		noneAdded := clientv3.Compare(clientv3.CreateRevision(store.ScheduleKeys).WithPrefix(), "<", revision+1)
		return ss.kv.Put(ctx, key, &s, noneAdded)
	})
}

// Swap stores s if the record is still at s.Revision, and reports whether it was. After an error
// the outcome is unknown.
func (ss *ScheduleStore) Swap(ctx context.Context, s *Schedule) (bool, error) {
	read, err := store.Get[Schedule](ctx, ss.kv, store.ScheduleKeys+s.Name)
	switch {
	case errors.Is(err, store.ErrNotFound), err == nil && read.Revision != s.Revision:
		return false, nil
	case err != nil:
		return false, err
	}
	read.Value = *s
	return read.Save(ctx, ss.kv)
}

// Update changes a schedule; change may run several times.
func (ss *ScheduleStore) Update(ctx context.Context, name string, change func(*Schedule) error) (Schedule, error) {
	return store.Update(ctx, ss.kv, store.ScheduleKeys+name, func(s *Schedule) ([]clientv3.Cmp, error) { return nil, change(s) })
}

// Remove deletes a schedule. It returns ErrNotFound for an unknown name.
func (ss *ScheduleStore) Remove(ctx context.Context, name string) error {
	key := store.ScheduleKeys + name
	ok, err := ss.kv.Commit(ctx, []clientv3.Cmp{store.Present(key)},
		clientv3.OpDelete(key), clientv3.OpDelete(store.BackupAgeKeys+name))
	if err == nil && !ok {
		return store.ErrNotFound
	}
	return err
}

// Watch calls changed at the start and after every change, until ctx ends or the watch fails.
func (ss *ScheduleStore) Watch(ctx context.Context, changed func()) error {
	return ss.kv.WatchPrefix(ctx, store.ScheduleKeys, func() error { changed(); return nil })
}
