package schedule

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"reflect"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/events"
	"lunar/appliance/node/export"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/alerts"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/retention"
	"lunar/appliance/service/images"
	"lunar/appliance/service/repair"
	"lunar/appliance/service/snapshot"
)

// Backups writes restore points and applies their retention.
type Backups interface {
	RunBackup(ctx context.Context, r api.RunBackup) (api.BackupRun, error)
	VolumePoints(ctx context.Context, from, envFile, volumeID string) ([]api.BackupPoint, error)
	VerifyBackup(ctx context.Context, r api.VerifyBackup) (api.BackupVerification, error)
	TryDestination(ctx context.Context, to, envFile, volumeID string, encrypt bool) error
	TryDatabaseDestination(ctx context.Context, to, envFile, seriesID string, encrypt bool) error
	ExerciseDestination(ctx context.Context, to, envFile string, images bool) error
}

// Deps holds the arguments of NewService.
type Deps struct {
	Node      string // this node's name
	StateDir  string
	Witness   bool
	Log       *slog.Logger
	Store     *records.ScheduleStore
	Shutdown  *operation.Shutdown
	Events    *events.Recorder
	Peers     *peers.Client
	Volumes   *volumes.Table
	Images    *images.Service
	Snapshots *snapshot.Service
	Exports   *export.Table
	Backups   Backups
	Named     destination.Connector
	Databases Databases
	Repairs   *repair.Service
	Mirrors   Mirrors // nil: mirrors are not verified
	Alerts    *alerts.Registry

	CheckDestination func(to string) error // checks the form of a backup's destination
}

// Service manages the tasks that the cluster repeats.
type Service struct {
	deps  Deps
	clock wallClock
	known atomic.Pointer[[]records.Schedule] // as the runner has last read them; nil before that
}

// NewService returns a Service. It starts no goroutine: call Run for each membership.
func NewService(d Deps) *Service {
	return &Service{deps: d, clock: wallClock{os.Getenv(ClockVariable)}}
}

func explain(name string, err error) error {
	if errors.Is(err, store.ErrNotFound) {
		return api.Errorf(api.NotFound, "there is no schedule %q", name).WithHint("`lunarctl schedule list` shows the schedules")
	}
	return operation.APIError(err)
}

// Schedules serves GET /v1/schedules.
func (svc *Service) Schedules(ctx context.Context) ([]api.Schedule, error) {
	all, err := svc.deps.Store.List(ctx)
	out := make([]api.Schedule, len(all))
	for i := range all {
		out[i] = svc.describe(&all[i])
	}
	return out, operation.APIError(err)
}

// Schedule serves GET /v1/schedules/{name}.
func (svc *Service) Schedule(ctx context.Context, name string) (api.Schedule, error) {
	s, err := svc.deps.Store.Get(ctx, name)
	if err != nil {
		return api.Schedule{}, explain(name, err)
	}
	return svc.describe(&s), nil
}

// SpecOf returns what a schedule of that volume does, and when.
func SpecOf(s *records.Schedule, volume string) api.ScheduleSpec {
	out := api.ScheduleSpec{Name: s.Name, Task: s.Task, Sources: fullNames(volume, s.Paths),
		When: s.When, Zone: s.Zone, Keep: s.Keep, To: s.To, EnvFile: s.EnvFile, Node: s.Node, NoHooks: s.NoHooks,
		ReadPercent: s.ReadPercent, Compress: s.Compress, Encrypt: s.Encrypt, Unencrypted: s.Unencrypted,
		Bandwidth: s.Bandwidth}
	if s.Task == api.TaskDatabase {
		out.Sources = []string{}
	} else if len(s.Paths) == 0 {
		out.Sources = []string{volume}
	}
	return out
}

func (svc *Service) describe(s *records.Schedule) api.Schedule {
	volume, ejected := svc.deps.Volumes.NameOf(s.VolumeID), svc.deps.Volumes.Ejected(s.VolumeID)
	out := api.Schedule{
		ScheduleSpec: SpecOf(s, volume),
		Volume:       volume, State: api.ScheduleIdle, Owner: s.Owner.Node,
		Current: describeRun(&s.Current), Last: describeRun(&s.Last), LastOK: s.LastOK,
		Warnings: calendarWarnings(s),
	}
	if policy, err := retention.Parse(s.Keep); err == nil && makesCopies(s.Task) {
		out.Keeps = policy.Describe()
	}
	switch {
	case s.Paused:
		out.State = api.SchedulePaused
	case s.Current.Running:
		out.State = api.ScheduleRunning
	case s.Current.Number != 0 || s.Requested || ejected:
		out.State = api.ScheduleWaiting
	}
	c, err := calendarOf(s)
	if err != nil {
		out.Problem = err.Error()
		return out
	}
	out.Warnings = append(out.Warnings, paceWarnings(s, c)...)
	if out.Problem = svc.problem(s, c).Text; !s.Paused && !ejected {
		out.Next = c.next(s.Cursor)
	}
	return out
}

func describeRun(r *records.ScheduleRun) *api.ScheduleRun {
	if r.Number == 0 {
		return nil
	}
	return &api.ScheduleRun{Number: r.Number, Started: r.Started, Ended: r.Ended, Node: r.Node, Result: r.Result, Text: r.Text, Missed: r.Missed}
}

// CreateSchedule serves POST /v1/schedules.
func (svc *Service) CreateSchedule(ctx context.Context, r api.ScheduleSpec) (api.Schedule, error) {
	zone, err := svc.zoneOrLocal(r.Zone)
	if err != nil {
		return api.Schedule{}, err
	}
	s := records.Schedule{Name: r.Name, Task: r.Task, When: r.When, Zone: zone, Keep: storedKeep(r.Keep),
		To: r.To, EnvFile: r.EnvFile, Node: r.Node, NoHooks: r.NoHooks, Compress: r.Compress, Encrypt: r.Encrypt,
		ReadPercent: r.ReadPercent, Unencrypted: r.Unencrypted, Bandwidth: r.Bandwidth, Cursor: svc.clock.now()}
	if s.Keep == "" {
		s.Keep = defaultKeep(&s)
	}
	sourcesErr := svc.setSources(ctx, &s, r.Sources)
	spec := svc.describe(&s).ScheduleSpec
	equal := func() (api.Schedule, bool) {
		old, err := svc.Schedule(ctx, s.Name)
		return old, err == nil && reflect.DeepEqual(old.ScheduleSpec, spec)
	}
	if old, ok := equal(); ok && sourcesErr == nil {
		return old, nil
	}
	whenErr := setWhen(&s, r.When)
	err = cmp.Or(whenErr, svc.checkSpec(&s), sourcesErr, svc.checkNode(s.Node), checkFormats(&s),
		checkKeysProtected(&s))
	if err != nil {
		return api.Schedule{}, operation.APIError(err)
	}
	out := svc.describe(&s)
	if out.Warnings, err = svc.tryDestination(ctx, &s, r.Force); err != nil {
		return api.Schedule{}, err
	}
	err = svc.deps.Store.Add(ctx, s)
	if errors.Is(err, store.ErrExists) {
		if old, ok := equal(); ok {
			return old, nil
		}
		err = api.Errorf(api.Exists, "a different schedule %s already exists", s.Name).
			WithHint("`lunarctl schedule set %s` changes it", s.Name)
	}
	if err != nil {
		return api.Schedule{}, operation.APIError(err)
	}
	svc.recordChange(ctx, "schedule.create", "made", &out)
	return out, nil
}

func (svc *Service) recordChange(ctx context.Context, kind, what string, s *api.Schedule) {
	text := fmt.Sprintf("schedule %s was %s: %s, %q", s.Name, what, s.Task, s.When)
	if s.Keep != "" {
		text += fmt.Sprintf(", keeping %q", s.Keep)
	}
	if s.State == api.SchedulePaused {
		text += "; it is paused"
	}
	svc.deps.Events.Record(ctx, records.Event{Kind: kind, Schedule: s.Name, Volume: s.Volume, Text: text})
}

// ChangeSchedule serves PATCH /v1/schedules/{name}.
func (svc *Service) ChangeSchedule(ctx context.Context, name string, r api.ChangeSchedule) (api.Schedule, error) {
	warnings, err := svc.tryChange(ctx, name, &r)
	if err != nil {
		return api.Schedule{}, explain(name, err)
	}
	s, err := svc.deps.Store.Update(ctx, name, func(s *records.Schedule) error { return svc.applyChange(ctx, s, &r) })
	if err != nil {
		return api.Schedule{}, explain(name, err)
	}
	out := svc.describe(&s)
	out.Warnings = append(out.Warnings, warnings...)
	if r.When != nil && r.Keep == nil {
		out.Warnings = append(out.Warnings, coarseKeepWarnings(&s)...)
	}
	svc.recordChange(ctx, "schedule.change", "changed", &out)
	return out, nil
}

// tryChange tries the destination if r says where a backup goes, or from where, or if copies begin to expire.
func (svc *Service) tryChange(ctx context.Context, name string, r *api.ChangeSchedule) (warnings []string, err error) {
	changesAccess := r.To != nil || r.EnvFile != nil || r.Node != nil || r.Encrypt != nil
	if !changesAccess && r.Keep == nil {
		return nil, nil
	}
	s, err := svc.deps.Store.Get(ctx, name)
	if err != nil {
		return nil, err
	}
	keptAll := keepsAll(&s)
	if err := svc.applyChange(ctx, &s, r); err != nil {
		return nil, err
	}
	if beginsExpiry := keptAll && !keepsAll(&s); !changesAccess && !beginsExpiry {
		return nil, nil
	}
	return svc.tryDestination(ctx, &s, r.Force)
}

func keepsAll(s *records.Schedule) bool {
	policy, _ := retention.Parse(s.Keep) // under an invalid retention, nothing expires
	return policy.KeepsAll()
}

func (svc *Service) applyChange(ctx context.Context, s *records.Schedule, r *api.ChangeSchedule) (err error) {
	was := *s
	setIfGiven(&s.Zone, r.Zone)
	setIfGiven(&s.To, r.To)
	setIfGiven(&s.EnvFile, r.EnvFile)
	setIfGiven(&s.Node, r.Node)
	setIfGiven(&s.NoHooks, r.NoHooks)
	setIfGiven(&s.ReadPercent, r.ReadPercent)
	setIfGiven(&s.Compress, r.Compress)
	setIfGiven(&s.Bandwidth, r.Bandwidth)
	setIfGiven(&s.Encrypt, r.Encrypt)
	s.Unencrypted = s.Unencrypted && s.To == was.To && !s.Encrypt // it was allowed for that destination
	setIfGiven(&s.Unencrypted, r.Unencrypted)
	if s.Task == api.TaskDatabase && r.To != nil {
		s.LastOK = time.Time{} // so the destination may be empty
	}
	if err := checkFormats(s); err != nil {
		return err
	}
	if s.To != was.To || !exposesKeys(&was) {
		if err := checkKeysProtected(s); err != nil {
			return err
		}
	}
	if s.Zone, err = svc.zoneOrLocal(s.Zone); err != nil {
		return err
	}
	if r.When != nil {
		if err := setWhen(s, *r.When); err != nil {
			return err
		}
	}
	if s.When != was.When || s.Zone != was.Zone || s.CronRules != was.CronRules {
		s.Cursor = svc.clock.now() // past times of the new calendar were not missed
	}
	if r.Paused != nil {
		setPaused(s, *r.Paused, svc.clock.now())
		s.AwaitsRestore = false
	}
	if r.Sources != nil {
		if err := svc.setSources(ctx, s, r.Sources); err != nil {
			return err
		}
	}
	if r.Keep != nil {
		s.Keep = storedKeep(*r.Keep)
		if api.TokenOf(ctx) == nil {
			resumeExpiry(&s.Pace)
		}
	}
	if r.Node != nil {
		if err := svc.checkNode(s.Node); err != nil {
			return err
		}
	}
	return svc.checkSpec(s)
}

func setIfGiven[T any](field, value *T) {
	if value != nil {
		*field = *value
	}
}

// DeleteSchedule serves DELETE /v1/schedules/{name}.
func (svc *Service) DeleteSchedule(ctx context.Context, name string) error {
	if err := svc.deps.Store.Remove(ctx, name); err != nil {
		return explain(name, err)
	}
	svc.deps.Alerts.Resolve(ctx, alertKey(name))
	svc.deps.Events.Record(ctx,
		records.Event{Kind: "schedule.delete", Schedule: name, Text: "schedule " + name + " was deleted"})
	return nil
}

// RunSchedule polls for the result, and stops waiting for a run that is postponed repeatedly.
const (
	resultPoll       = 200 * time.Millisecond
	awaitedPostpones = 4
)

// RunSchedule serves POST /v1/schedules/{name}/run.
func (svc *Service) RunSchedule(ctx context.Context, name string) (api.ScheduleRun, error) {
	asked, err := svc.deps.Store.Update(ctx, name, func(s *records.Schedule) error {
		if s.Paused {
			return api.Errorf(api.Refused, "schedule %s is paused", name).WithHint("resume it: lunarctl schedule resume %s", name)
		}
		s.Requested = true
		return checkManualRun(s)
	})
	before := max(asked.Current.Number, asked.Last.Number)
	for s := asked; err == nil; s, err = svc.deps.Store.Get(ctx, name) {
		switch {
		case s.ID != asked.ID || s.Paused:
			return api.ScheduleRun{}, api.Errorf(api.Failed, "schedule %s was paused or deleted", name)
		case s.Last.Number > before && s.Last.Result == api.RunFailed:
			return api.ScheduleRun{}, api.Errorf(api.Failed, "schedule %s failed on node %s: %s",
				name, s.Last.Node, s.Last.Text)
		case s.Last.Number > before:
			return *describeRun(&s.Last), nil
		case s.Current.Number > before && s.Current.Postponed >= awaitedPostpones:
			return api.ScheduleRun{}, api.Errorf(api.Busy, "schedule %s will run later: %s", name, s.Current.Text)
		}
		select {
		case <-time.After(resultPoll):
		case <-svc.deps.Shutdown.Begun():
			return api.ScheduleRun{}, operation.ErrStopping
		}
	}
	return api.ScheduleRun{}, explain(name, err)
}
