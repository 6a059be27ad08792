package setup

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/failover"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/internal/clock"
)

const (
	carryInterval = time.Second      // between two looks at what has changed; a look reads only memory
	carryRetry    = 30 * time.Second // after a failure, as on a full volume
	carryLimit    = 15 * time.Second // of the work on one volume
)

// carryCall runs syncHere on a volume's coordinator.
var carryCall = peers.Route[string, bool]{Path: "/node/v1/carry-setup", Timeout: carryLimit, Takeover: carryLimit}

// Carrier keeps a copy of each volume's hooks, schedules, tokens and settings on its file system. When it
// finds one that this database has not written, it lets what the cluster lacks wait for approval.
type Carrier struct {
	Setups   *Service
	Log      *slog.Logger
	Failover *failover.Manager
	Peers    *peers.Client

	changes atomic.Uint64 // counts the changes of the database
	locks   sync.Map      // by volume ID: a *operation.ChangeLock that orders the work on it
}

// Changed tells Run that a setup may have changed. It does not block.
func (c *Carrier) Changed() { c.changes.Add(1) }

// Run keeps the copy on a volume current. It is a failover.TermWork.
func (c *Carrier) Run(ctx context.Context, v *volumes.Volume, _ *coordinator.Parts) {
	var seen uint64
	var retry time.Time
	for current := false; clock.Sleep(ctx, clock.UntilTick(carryInterval)) == nil; {
		if c.changes.Load() == seen && (current || time.Now().Before(retry)) {
			continue
		}
		seen = c.changes.Load()
		_, err := c.syncHere(ctx, v.ID)
		current = err == nil
		if err != nil && ctx.Err() == nil {
			c.Log.Warn("the setup on a volume is not current", "volume", v.Name(), "error", err)
			retry = time.Now().Add(carryRetry)
		}
	}
}

// Sync brings the copy on v up to date now, through its coordinator, and reports whether anything waits for approval.
func (c *Carrier) Sync(ctx context.Context, v *volumes.Volume) (waiting bool, err error) {
	return carryCall.OnCoordinator(ctx, c.Peers, c.Failover.Locator(v), v.ID)
}

// RegisterPeerRoutes serves carryCall.
func (c *Carrier) RegisterPeerRoutes(mux *http.ServeMux) {
	carryCall.Serve(c.Peers, mux, c.syncHere)
}

func (c *Carrier) syncHere(ctx context.Context, volumeID string) (waiting bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, carryLimit)
	defer cancel()
	term := c.Failover.LocalParts(c.Setups.deps.Volumes.ByID(volumeID))
	if term == nil {
		return false, peers.Decline(errors.New("this node does not coordinate the volume"))
	}
	stored, _ := c.locks.LoadOrStore(volumeID, operation.NewChangeLock())
	lock, _ := stored.(*operation.ChangeLock)
	end, err := lock.Acquire(ctx)
	if err != nil {
		return false, err
	}
	defer end()
	if err := c.Setups.syncDisk(ctx, volumeID, term.Ownership); err != nil {
		return false, err
	}
	w, err := c.Setups.deps.DB.WaitingStore().Get(ctx, volumeID)
	return !w.Empty(), err
}

func hashOf(data []byte) string { return fmt.Sprintf("%.16x", sha256.Sum256(data)) }

// syncDisk takes in a copy that is news to the database, and then writes the present one. The history
// learns of that first, so a copy is news only if it comes from another cluster or a later state of this one.
func (svc *Service) syncDisk(ctx context.Context, volumeID string, disk coordinator.Ownership) error {
	stored, err := disk.ReadSetup()
	if err != nil {
		return err
	}
	h, err := svc.deps.DB.VolumeHistory(ctx, volumeID)
	if err != nil {
		return err
	}
	if len(stored) > 0 && !slices.Contains(h.Written, hashOf(stored)) {
		if err := svc.takeIn(ctx, volumeID, stored); err != nil {
			return err
		}
	}
	d, valid, err := svc.captureForDisk(ctx, volumeID)
	if err != nil {
		return err
	}
	var data []byte
	if !d.empty() {
		if data, err = json.Marshal(d); err != nil {
			return err
		}
	}
	was, now := hashOf(stored), hashOf(data)
	unknown := func(id string) bool { return !slices.Contains(h.Tokens, id) }
	if was == now && slices.Contains(h.Written, now) && !slices.ContainsFunc(valid, unknown) {
		return nil
	}
	err = svc.deps.DB.UpdateVolumeHistory(ctx, volumeID, func(h *records.VolumeHistory) {
		h.Written = []string{was, now}
		rememberTokens(h, valid...)
	})
	if err != nil || was == now {
		return err
	}
	return disk.WriteSetup(data)
}

// captureForDisk also returns the IDs of the volume's valid tokens.
func (svc *Service) captureForDisk(ctx context.Context, volumeID string) (d *diskSetup, valid []string, err error) {
	// What waits is read first: an approval adds a token or a schedule before it forgets it there.
	waiting, err := svc.deps.DB.WaitingStore().Get(ctx, volumeID)
	if err != nil {
		return nil, nil, err
	}
	described, err := svc.Capture(ctx, volumeID, carried)
	if err != nil {
		return nil, nil, err
	}
	schedules, err := svc.deps.DB.ScheduleStore().List(ctx)
	if err != nil {
		return nil, nil, err
	}
	d = &diskSetup{Description: *described, Volume: volumeID, ScheduleIDs: map[string]string{}}
	schedules = slices.DeleteFunc(schedules, func(s records.Schedule) bool { return s.VolumeID != volumeID })
	for _, s := range slices.Concat(waiting.Schedules, schedules) {
		if s.ID != "" {
			d.ScheduleIDs[s.Name] = s.ID
		}
	}
	valid, err = svc.captureTokens(ctx, d, waiting.Tokens)
	return d, valid, err
}

// takeIn applies the settings of a stored copy, and lets the rest wait. It ignores one that is damaged.
func (svc *Service) takeIn(ctx context.Context, volumeID string, stored []byte) error {
	d, err := decodeDiskSetup(stored)
	switch {
	case errors.Is(err, errLaterSetup):
		return err
	case err != nil:
		svc.recordFinding(ctx, volumeID, fmt.Sprintf("the setup on its disk is damaged, and is replaced: %.200q", err))
		return nil
	case d.Volume != volumeID:
		svc.recordFinding(ctx, volumeID,
			fmt.Sprintf("the setup on its disk is another volume's (%.16q), and is replaced", d.Volume))
		return nil
	}
	exempt := d.BackupExempt // they would silence alerts, so they are only named
	d.BackupExempt = nil
	p, err := svc.Plan(ctx, volumeID, &d.Description, carried)
	if err != nil {
		return err
	}
	for i := range p.waiting.Schedules {
		p.waiting.Schedules[i].ID = d.ScheduleIDs[p.waiting.Schedules[i].Name]
	}
	if p.waiting.Tokens, err = svc.takeInTokens(ctx, d); err != nil {
		return err
	}
	exempt = slices.DeleteFunc(exempt, func(path string) bool { return p.volume.ImageSettings(path).BackupExempt })
	if len(exempt) > 0 {
		p.warn("the backup exemptions on its disk were not applied; set them with `lunarctl backup exempt` if "+
			"needed: %.1000q",
			strings.Join(exempt, ", "))
	}
	differences, err := svc.differences(ctx, &p.volume, d)
	if err != nil {
		return err
	}
	for _, text := range append(p.Warnings, differences...) {
		svc.recordFinding(ctx, volumeID, text)
	}
	return svc.Apply(ctx, p)
}

// differences names the hooks and schedules that the cluster has in another form than the disk, and keeps so.
func (svc *Service) differences(ctx context.Context, v *records.Volume, d *diskSetup) (texts []string, err error) {
	note := func(what string, value any) {
		data, _ := json.Marshal(value) // it was read from JSON
		texts = append(texts, fmt.Sprintf("%s keeps its value from the database; on the disk it was %.1000s",
			what, data))
	}
	for path, h := range d.Hooks {
		if has := v.ImageSettings(path); has.HasHook() && has.Hook != h {
			note(fmt.Sprintf("the hook of %q", path), h)
		}
	}
	all, err := svc.deps.DB.ScheduleStore().List(ctx)
	for _, s := range d.Schedules {
		i := slices.IndexFunc(all, named(s.Name))
		if i >= 0 && all[i].VolumeID == v.ID && !reflect.DeepEqual(definitionOf(all[i]), definitionOf(s)) {
			note("schedule "+s.Name, s)
		}
	}
	return texts, err
}

func (svc *Service) recordFinding(ctx context.Context, volumeID, text string) {
	name := svc.deps.Volumes.NameOf(volumeID)
	svc.deps.Events.Record(ctx, records.Event{Kind: "volume.setup", Volume: name, Text: "volume " + name + ": " + text})
}
