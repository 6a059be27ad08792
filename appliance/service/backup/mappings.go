package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/export"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/overlay"
	"lunar/appliance/service/backup/qcow2"
	"lunar/datapath/layout"
)

const maxMappings = 16 // of one node

var (
	listMappings = peers.Route[struct{}, []api.BackupMapping]{
		Path: "/node/v1/backup-mappings/list", Timeout: peers.Timeout,
	}
	endMapping = peers.Route[unmapOrder, bool]{Path: "/node/v1/backup-mappings/end", Timeout: backupEndLimit}
)

type unmapOrder struct {
	ID    string
	Force bool
}

// mappingTable has this node's mappings. The zero value is ready to use.
type mappingTable struct {
	count atomic.Int32 // includes the mappings that are being opened
	byID  sync.Map
}

// MapBackup serves POST /v1/backup-mappings.
func (svc *Service) MapBackup(ctx context.Context, r api.MapBackup) (api.BackupMapping, error) {
	m, err := svc.newMapping(ctx, r)
	if err != nil {
		return api.BackupMapping{}, err
	}
	lifetime, leave, err := svc.registry.admit(context.WithoutCancel(ctx))
	if err != nil {
		return api.BackupMapping{}, err
	}
	lifetime, m.end = context.WithDeadlineCause(lifetime, m.Until,
		api.Errorf(api.Unavailable, "the mapping has reached its time limit").WithHint("use a longer --limit"))
	m.reader.onFault = func(text string) { svc.reportFault(lifetime, m, text) }
	read := func(p []byte, off int64) error { return m.reader.read(lifetime, p, off) }
	m.overlay = overlay.New(read, svc.deps.StateDir, m.OverlaySize)
	finish := func() {
		m.end()
		m.overlay.Close()
		m.reader.close()
		svc.unpinMapping(lifetime, m)
		svc.mappings.byID.Delete(m.ID)
		svc.mappings.count.Add(-1)
		close(m.done)
		leave()
	}
	ctx, job := svc.deps.Jobs.Start(ctx, "backup.map", r.Image, 0)
	defer svc.deps.Jobs.End(job)
	detach := context.AfterFunc(ctx, m.end)
	defer detach()
	if svc.mappings.count.Add(1) > maxMappings {
		err = api.Errorf(api.Full, "a node maps at most %d backups", maxMappings).WithHint("see `lunarctl backup mappings`")
	} else if err = svc.openMapping(lifetime, m, r, job); err == nil {
		m.target, err = svc.deps.Targets.AddTemporary(m.ID, m.Size, m.Allow, r.CHAP, r.ReadOnly)
	}
	if err != nil {
		finish()
		return api.BackupMapping{}, withShellNote(operation.APIError(err), m.reader.options)
	}
	m.Target = m.target.Name
	svc.mappings.byID.Store(m.ID, m)
	svc.deps.Events.Record(ctx, records.Event{Kind: "backup.map", Text: fmt.Sprintf("image %s of point %s at %s is mapped as %s",
		m.Image, m.Point, r.From, m.Target)})
	go func() {
		defer finish()
		svc.serveMapping(lifetime, m)
	}()
	return m.describe(), nil
}

// newMapping checks a request before the destination is read, which can take hours.
func (svc *Service) newMapping(ctx context.Context, r api.MapBackup) (_ *pointMapping, err error) {
	limit := cmp.Or(time.Duration(r.LimitNS), api.BackupLimit)
	if limit < time.Second || limit > api.MaxBackupLimit {
		return nil, api.Errorf(api.Invalid, "the duration of a mapping must be from 1s to %v", api.MaxBackupLimit)
	}
	if err := export.CheckTemporaryCHAP(r.CHAP, r.NoCHAP); err != nil {
		return nil, err
	}
	m := &pointMapping{done: make(chan struct{}), reader: mappedReader{log: svc.deps.Log, damaged: map[string]bool{}}}
	m.BackupMapping = api.BackupMapping{ID: store.NewID(), Node: svc.deps.Node, Until: time.Now().Add(limit).UTC()}
	if m.OverlaySize, err = overlaySizeOf(r); err != nil {
		return nil, err
	}
	if m.Allow, err = svc.deps.Targets.TemporaryInitiators(ctx, r.Allow); err != nil {
		return nil, err
	}
	return m, nil
}

// openMapping finds the copy as a restore does, pins its point, and opens its files.
func (svc *Service) openMapping(ctx context.Context, m *pointMapping, r api.MapBackup, job *operation.Job) error {
	volume, image, err := api.SplitImage(r.Image)
	if err != nil {
		return err
	}
	reader := &m.reader
	if reader.options, err = svc.destinationOptions(r.From, r.EnvFile, int64(mappedReadTimeout)); err != nil {
		return err
	}
	s, err := destination.Open(ctx, reader.options)
	if err != nil {
		return err
	}
	reader.store = s
	if err := destination.CheckRandomAccess(s); err != nil {
		return err
	}
	search := &imageSearch{volume: volume, path: image, point: r.Point}
	search.store = s
	search.live, _ = svc.readLiveDisks(ctx) // the destination alone tells the newest copy under an old name
	err = archive.WithCopy(ctx, s, volume, search.chooser(ctx), func(c *archive.Copy) (err error) {
		warnings, refusal := svc.checkPlain(ctx, s, r.From, r.EnvFile, c.Folder())
		if refusal != nil {
			return refusal
		}
		reader.source = c
		m.Image, m.Point = nameOf(c), c.Point
		m.Size = layout.Sectors(max(1, c.Size))
		m.Warnings = slices.Concat(warnings, search.warnings)
		if err := svc.pinMapping(ctx, m); err != nil {
			return err
		}
		if c.Damaged() {
			m.Warnings = append(m.Warnings, "this copy is known to be damaged: reads of its damaged parts fail")
		}
		progress := func(done, total int64) { svc.deps.Jobs.SetTotal(job, total); job.SetDone(done) }
		if reader.chain, err = c.OpenRandom(ctx, s, progress); err == nil {
			reader.noteDamage(ctx, reader.chain.Incomplete())
		}
		return err
	})
	if errors.Is(err, qcow2.ErrDamaged) {
		return api.Errorf(api.Failed, "no part of this copy can be verified: %v", err).
			WithHint("map another point with --point; qemu-img can read the file without verification")
	}
	return err
}

// pinMapping only warns of a failure, since a read-only or full destination is still worth reading.
func (svc *Service) pinMapping(ctx context.Context, m *pointMapping) error {
	pin := archive.Pin{Point: m.Point, Mapping: m.ID, Until: m.Until}
	err := archive.AddPin(ctx, m.reader.store, m.reader.source.Folder(), pin)
	if api.CodeOf(err) == api.NotFound {
		return err
	}
	if err != nil {
		m.Warnings = append(m.Warnings, "the point is not pinned, and reads may fail once it expires: "+err.Error())
	} else if svc.mayBeWriting(ctx, m.reader.source.Folder()) {
		m.Warnings = append(m.Warnings, "a running backup may already be expiring this point, and reads would then fail")
	}
	return nil
}

func (svc *Service) unpinMapping(ctx context.Context, m *pointMapping) {
	if m.reader.source == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), viewLimit)
	defer cancel()
	s, err := destination.Open(ctx, m.reader.options)
	if err == nil {
		defer s.Close()
		err = archive.RemovePins(ctx, s, m.reader.source.Folder(), func(p archive.Pin) bool { return p.Mapping == m.ID })
	}
	if err != nil {
		svc.deps.Log.Warn("cannot unpin a point after its mapping", "point", m.Point, "until", m.Until, "error", err)
	}
}

// EndMappings ends this node's mappings without waiting, so that a stalled read does not delay a shutdown.
func (svc *Service) EndMappings() {
	for _, value := range svc.mappings.byID.Range {
		if m, ok := value.(*pointMapping); ok {
			m.end()
		}
	}
}

// BackupMappings serves GET /v1/backup-mappings.
func (svc *Service) BackupMappings(ctx context.Context) ([]api.BackupMapping, error) {
	all, _ := svc.ownMappings(ctx, struct{}{})
	for _, r := range listMappings.OnOthers(ctx, svc.deps.Peers, struct{}{}) {
		if r.Err != nil {
			return nil, operation.APIError(r.Err)
		}
		all = append(all, r.Value...)
	}
	slices.SortFunc(all, func(a, b api.BackupMapping) int { return a.Until.Compare(b.Until) })
	return all, nil
}

func (svc *Service) ownMappings(context.Context, struct{}) ([]api.BackupMapping, error) {
	all := []api.BackupMapping{}
	for _, value := range svc.mappings.byID.Range {
		if m, ok := value.(*pointMapping); ok {
			all = append(all, m.describe())
		}
	}
	return all, nil
}

// UnmapBackup serves DELETE /v1/backup-mappings/{id}.
func (svc *Service) UnmapBackup(ctx context.Context, id string, force bool) error {
	order := unmapOrder{id, force}
	found, err := svc.endOwnMapping(ctx, order)
	if found {
		return err
	}
	err = api.Errorf(api.NotFound, "there is no mapping %.64q", id).WithHint("see `lunarctl backup mappings`")
	for _, r := range endMapping.OnOthers(ctx, svc.deps.Peers, order) {
		if r.Value {
			return nil
		}
		if r.Err != nil {
			err = r.Err
		}
	}
	return operation.APIError(err)
}

func (svc *Service) endOwnMapping(ctx context.Context, order unmapOrder) (found bool, _ error) {
	value, _ := svc.mappings.byID.Load(order.ID)
	m, found := value.(*pointMapping)
	if !found {
		return false, nil
	}
	if !order.Force {
		if err := m.target.CheckUnused(); err != nil {
			return true, err
		}
	}
	m.end()
	<-m.done
	svc.deps.Events.Record(ctx, records.Event{Kind: "backup.map", Text: "target " + m.Target + " was removed"})
	return true, nil
}
