package backup

import (
	"context"
	"fmt"
	"iter"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/retention"
	"lunar/internal/mutants"
	"lunar/internal/seeds"
)

const (
	simVolumeID    = "0123456789abcdef"
	maxFailedSeeds = 10
	simCommands    = 14  // of a seed
	rottenSeeds    = 10  // one in so many begins with rotUnderNewChain
	encryptedSeeds = 250 // one in so many, since each of its files has a header of a megabyte
)

// backupSimulation gives random commands to the real code of runs, prunes, deletions, verifications and
// restores. Only the volume and the destination are simulated. Each step of a command may fail, hang, be cut
// or do nothing, lunard may die at any, and between commands files rot, vanish or find no room.
type backupSimulation struct {
	ctx     context.Context //nolint:containedctx // of the test
	random  *rand.Rand
	disk    *simDisk
	cluster *simCluster
	keep    retention.Policy
	tame    bool // nothing goes wrong but that lunard dies
	clones  bool // new images build on other images
	pinned  archive.Pin

	// One encrypting store serves all commands, since its key takes long to derive. It is nil for a plain folder.
	encrypting destination.Store
	beneath    struct{ destination.Store }

	counter   int
	numbers   map[string]int // of the images, by all paths that they have had
	contents  map[copyID][]byte
	withSetup map[string]bool                           // by point
	restored  map[string]map[destination.Entry]*simFile // by a copy's file: what its last restore has read
	lengths   map[string]int64                          // of that file, as it was listed

	view          destinationView // before the command
	unreadRot     bool            // a file was spoilt, and nothing has read all since
	catalogSpoilt bool
	takeOver      bool // the folder may be another cluster's

	log     []string
	failure error
}

func (m *backupSimulation) next() int { m.counter++; return m.counter }

func (m *backupSimulation) oneIn(n int) bool { return m.random.IntN(n) == 0 }

func (m *backupSimulation) logf(format string, args ...any) {
	m.log = append(m.log, fmt.Sprintf(format, args...))
}

func (m *backupSimulation) failf(format string, args ...any) {
	if m.failure == nil {
		m.failure = fmt.Errorf("%s, after:\n%s", fmt.Sprintf(format, args...), strings.Join(m.log, "\n"))
	}
}

func (m *backupSimulation) wrap(s destination.Store) destination.Store {
	if m.encrypting == nil {
		return s
	}
	m.beneath.Store = s
	return m.encrypting
}

func (m *backupSimulation) someFaults() *simFaults {
	f := &simFaults{random: m.random}
	switch n := m.random.IntN(4); {
	case n == 0 && !m.tame:
		f.odds = 10 + m.random.IntN(60)
	case n <= 1:
		f.dies = 1 + m.random.IntN(90)
	}
	return f
}

// begin starts a command in a cluster. It does what Service.newRun does.
func (m *backupSimulation) begin(c *simCluster, f *simFaults, order api.RunBackup) *simStore {
	table := volumes.NewTable()
	svc := &Service{deps: Deps{Node: c.id, Volumes: table, Alerts: c, Jobs: &operation.JobList{},
		PointsSeen: func(context.Context, string, destination.Options, []api.BackupPoint) {}},
		clusterID: func() (string, error) { return c.id, nil },
	}
	r := &backupRun{source: c, order: order, policy: m.keep, zone: time.UTC, job: &operation.Job{},
		activeBackup: &activeBackup{svc: svc, v: table.Add(records.Volume{ID: simVolumeID, Name: "V"})}}
	r.record.Snapshot = fmt.Sprint(r.snapshotPrefix(), m.next())
	c.faults, c.run = f, r
	return newSimStore(m.disk, f)
}

func (m *backupSimulation) execute(c *simCluster, s *simStore) error {
	err := c.run.writeTo(m.ctx, m.wrap(s))
	if err == nil {
		c.run.reportLeftOut(m.ctx)
	}
	m.logf("%s: run %+v, keep %v, odds %d, dies %d: point %q, lacks %v, expired %v, %q: %v", c.id,
		[]any{c.run.order.Series, c.run.order.Full, c.run.order.TakeOver}, m.keep, s.faults.odds, s.faults.dies,
		c.run.result.Point.Name, c.run.result.LeftOut, c.run.result.Expired, c.run.result.Warnings, err)
	return err
}

func (m *backupSimulation) someRun() api.RunBackup {
	order := api.RunBackup{Series: "main", Full: m.oneIn(5), Compress: m.oneIn(4),
		TakeOver: m.takeOver || m.catalogSpoilt}
	if m.oneIn(6) {
		order.Series = "other"
	}
	return order
}

func (m *backupSimulation) backUp() { m.backUpAs(m.someRun()) }

func (m *backupSimulation) backUpAs(order api.RunBackup) {
	c := m.cluster
	wouldFree := m.planPrune(order.Series)
	s := m.begin(c, m.someFaults(), order)
	if len(m.view.copies) > 0 && !m.tame && m.oneIn(10) {
		s.stalled = m.view.copies[m.random.IntN(len(m.view.copies))].File
	}
	err := m.execute(c, s)
	now := m.look()
	m.checkNoLoss(now, never)
	m.checkRetention(now, m.keep, []string{order.Series})
	calm := s.faults.none() && s.stalled == "" && !m.unreadRot && !m.catalogSpoilt
	// An image that cannot be read fails one run. The next saves the others.
	broken := slices.ContainsFunc(c.kept, func(im simImage) bool { return im.broken }) &&
		(!c.run.retrying || !slices.ContainsFunc(c.images, func(im simImage) bool { return !im.broken }))
	switch {
	case err == nil:
		m.checkRun(c, s, now)
		m.takeOver = false
	case api.CodeOf(err) == api.Refused && len(c.kept) == 0: // it has moved, and then lost all images of its snapshot
		m.takeOver = true
	case calm && m.disk.capacity == 0 && !broken && !strings.Contains(err.Error(), "is empty"):
		m.failf("nothing was wrong, but the run has failed")
	case calm && api.CodeOf(err) == api.Full && wouldFree.Freed > 0 && !m.disk.appendOnly && m.pristine() &&
		slices.Equal(now.points(), m.view.points()) && len(now.copies) == len(m.view.copies):
		m.failf("the run has not freed the full destination")
	}
	if m.view = now; err == nil && m.oneIn(5) {
		m.meetAnotherCluster()
	}
}

// planPrune returns what a prune would free at a full destination.
func (m *backupSimulation) planPrune(series ...string) (plan api.BackupDeletion) {
	if m.disk.capacity > 0 {
		plan, _ = m.cleanUp(m.cluster, &simFaults{}, m.pruning(series, true))
		m.checkUnchanged("a dry run")
	}
	return plan
}

type newCleanup func(*Service) (*folderCleanup, error)

func (m *backupSimulation) pruning(series []string, dryRun bool) newCleanup {
	return func(svc *Service) (*folderCleanup, error) {
		return svc.newPruning(api.PruneBackups{Volume: "V", Keep: m.keep.String(), Zone: "UTC", Series: series,
			DryRun: dryRun, TakeOver: m.takeOver || m.catalogSpoilt})
	}
}

func (m *backupSimulation) cleanUp(c *simCluster, f *simFaults, create newCleanup) (api.BackupDeletion, error) {
	s := m.begin(c, f, api.RunBackup{})
	cleanup, err := create(c.run.svc)
	if err != nil {
		m.failf("%v", err)
		return api.BackupDeletion{}, err
	}
	cleanup.run = c.run
	cleanup.folder = archive.VolumeFolder{Name: "V-" + simVolumeID, VolumeID: simVolumeID, Volume: "V"}
	err = cleanup.clean(m.ctx, m.wrap(s))
	m.logf("%s: clean %+v, keep %v, odds %d, dies %d: %+v, %v", c.id, cleanup.order, cleanup.selection.Keep,
		f.odds, f.dies, cleanup.result, err)
	return cleanup.result, err
}

// checkCleanup judges what is common to prunes and deletions. plan is the result of a dry run.
func (m *backupSimulation) checkCleanup(now destinationView, f *simFaults, plan, done api.BackupDeletion, err error) {
	gone := func(c seenCopy) bool { return !now.has(func(o seenCopy) bool { return o.copyID == c.copyID }) }
	switch {
	case m.disk.appendOnly && !m.catalogSpoilt && (m.view.has(gone) || err == nil && len(plan.Points) > 0):
		m.failf("the destination forbids deletion, and points are lost or said to be")
	case err == nil:
		m.checkFreed(now, done)
		same := slices.Equal(plan.Points, done.Points) && slices.Equal(plan.Dropped, done.Dropped) &&
			slices.Equal(plan.LastCopies, done.LastCopies)
		if !same && f.none() && m.pristine() && m.disk.capacity == 0 {
			m.failf("the dry run has told something else")
		}
	case f.none() && plan.Freed > 0 && m.pristine() && !m.disk.appendOnly && api.CodeOf(err) != api.Refused &&
		now.used >= m.view.used:
		m.failf("nothing was freed")
	}
}

func (m *backupSimulation) prune() {
	var series []string
	if m.oneIn(3) {
		series = []string{"main"}
	}
	plan, _ := m.cleanUp(m.cluster, &simFaults{}, m.pruning(series, true))
	m.checkUnchanged("a dry run")
	f := m.someFaults()
	done, err := m.cleanUp(m.cluster, f, m.pruning(series, false))
	now := m.look()
	m.checkNoLoss(now, never)
	m.checkRetention(now, m.keep, series)
	m.checkCleanup(now, f, plan, done, err)
	m.view = now
}

func (m *backupSimulation) someDeletion() (order api.DeleteBackup, selects func(seenCopy) bool) {
	order = api.DeleteBackup{Volume: "V", Force: m.oneIn(3), TakeOver: m.takeOver || m.catalogSpoilt}
	if len(m.view.copies) == 0 || m.oneIn(8) {
		order.All, order.Force = true, order.Force || m.view.lost
		return order, func(seenCopy) bool { return true }
	}
	switch some := m.view.copies[m.random.IntN(len(m.view.copies))]; m.random.IntN(4) {
	case 0:
		order.Series = []string{some.series}
		return order, func(c seenCopy) bool { return c.series == some.series }
	case 1:
		order.Volume, order.Image = "", some.Image
		return order, func(c seenCopy) bool { return c.Image == some.Image }
	default:
		order.Points = []string{some.point}
		return order, func(c seenCopy) bool { return c.point == some.point }
	}
}

func (m *backupSimulation) delete() { m.deleteAs(m.someDeletion()) }

func (m *backupSimulation) deleteAs(order api.DeleteBackup, selects func(seenCopy) bool) {
	deletion := func(svc *Service) (*folderCleanup, error) { return svc.newDeletion(order) }
	force := order.Force
	order.DryRun, order.Force = true, force || order.Image != "" // or an image that exists is refused
	plan, _ := m.cleanUp(m.cluster, &simFaults{}, deletion)
	m.checkUnchanged("a dry run")
	order.DryRun, order.Force = false, force
	f := m.someFaults()
	done, err := m.cleanUp(m.cluster, f, deletion)
	now := m.look()
	m.checkNoLoss(now, func(c seenCopy) bool {
		isIt := func(name string) bool { return m.numbers[path.Base(name)] == c.number }
		named := slices.ContainsFunc(plan.LastCopies, isIt)
		exists := slices.ContainsFunc(m.cluster.images, func(im simImage) bool { return im.number == c.number })
		return named && (force || order.Image != "" && !exists)
	})
	for _, c := range m.view.copies {
		stays := now.has(func(o seenCopy) bool { return o.copyID == c.copyID && (o.failure == nil || !c.good()) })
		if c.good() && !selects(c) && !stays || err == nil && selects(c) && stays && len(done.Warnings) == 0 {
			m.failf("%s: selected is %t, stays is %t", c.File, selects(c), stays)
		}
	}
	m.checkCleanup(now, f, plan, done, err)
	if order.All && err == nil && f.none() && len(m.cluster.kept)+len(m.cluster.alerts) > 0 {
		m.failf("the destination is given up, but snapshots or alerts are left")
	}
	m.view = now
}

// verify reads all files, by a verification or by restores.
func (m *backupSimulation) verify() {
	capacity, f := m.disk.capacity, m.someFaults()
	m.disk.capacity = 0 // an alert stands for a mark that finds no room
	s := m.wrap(newSimStore(m.disk, f))
	if m.oneIn(3) {
		for _, c := range m.view.copies {
			_ = m.restore(s, c)
		}
		m.logf("restore all, odds %d, dies %d", f.odds, f.dies)
		for _, c := range m.look().copies {
			if f.none() && c.failure != nil && !c.Damaged {
				m.failf("the failed restore of %s is forgotten", c.File)
			}
		}
	} else {
		v, err := archive.Verify(m.ctx, s, archive.VerifyOptions{ReadPercent: 100})
		m.logf("verify, odds %d, dies %d: ok %t, %v", f.odds, f.dies, v.OK, err)
		if err == nil && v.OK && m.view.has(func(c seenCopy) bool { return c.failure != nil }) {
			m.failf("the verification has passed over damage")
		}
		isMarked := func(c seenCopy) bool { return c.Damaged }
		if err == nil && v.OK && f.none() && !m.disk.appendOnly && m.look().has(isMarked) {
			m.failf("the verification has passed, but a copy is still listed as damaged")
		}
		m.unreadRot = m.unreadRot && !f.none()
	}
	m.disk.capacity = capacity
	m.view = m.look()
}

// meetAnotherCluster follows a run that has said ok. The volume moves, or a clone of it tries to write.
func (m *backupSimulation) meetAnotherCluster() {
	other := m.cluster.clone()
	time.Sleep(time.Minute)
	switch m.random.IntN(3) {
	case 0:
		m.logf("the volume moves to %s", other.id)
		m.cluster = other
	case 1:
		if m.catalogSpoilt {
			return
		}
		other.kept = nil // it is from before this point
		_, refusal := m.cleanUp(other, &simFaults{}, m.pruning(nil, false))
		err := m.execute(other, m.begin(other, &simFaults{}, api.RunBackup{Series: "main"}))
		if api.CodeOf(err) != api.Refused || api.CodeOf(refusal) != api.Refused {
			m.failf("a clone was not refused")
		}
		m.checkUnchanged("a clone")
	default:
		if other.change(); m.encrypting == nil {
			m.race(m.cluster, other)
		}
	}
}

// race lets two clusters with clones of the volume start in the same instant, and take turns at random.
func (m *backupSimulation) race(clusters ...*simCluster) {
	var steps []func() (struct{}, bool)
	stores := map[*simCluster]*simStore{}
	var winners []*simCluster
	for _, c := range clusters {
		step, stop := iter.Pull(func(yield func(struct{}) bool) {
			f := &simFaults{pause: func() { yield(struct{}{}) }}
			if stores[c] = m.begin(c, f, api.RunBackup{Series: "main"}); m.execute(c, stores[c]) == nil {
				winners = append(winners, c)
			}
		})
		defer stop()
		steps = append(steps, step)
	}
	for len(steps) > 0 {
		i := m.random.IntN(len(steps))
		if _, more := steps[i](); !more {
			steps = slices.Delete(steps, i, i+1)
		}
	}
	now := m.look()
	m.checkNoLoss(now, never)
	for _, c := range winners {
		m.checkRun(c, stores[c], now)
		m.cluster = c
	}
	if len(winners) > 1 {
		m.failf("both clusters have written a point")
	}
	m.view, m.takeOver = now, true
}

// upset changes the destination and the retention between two commands.
func (m *backupSimulation) upset() {
	if m.tame {
		return
	}
	switch m.random.IntN(20) {
	case 0, 1, 2:
		name, silently := m.disk.spoil(m.random)
		m.unreadRot, m.catalogSpoilt = m.unreadRot || silently, m.catalogSpoilt || strings.Contains(name, "/catalog-")
		m.logf("%s is spoilt", name)
		m.view = m.look()
		if m.oneIn(2) {
			m.verify()
		} else if m.counter%2 == 0 {
			m.keep = retention.Policy{Last: 1} // so that a merge meets it
		}
	case 3, 4:
		m.disk.capacity = max(1, m.disk.used()+m.random.IntN(2)*m.random.IntN(16*simBlock))
		m.keep = retention.Policy{Last: 1 + m.random.IntN(2)}
		m.logf("%d of %d bytes are used", m.disk.used(), m.disk.capacity)
	case 5, 6:
		m.disk.capacity, m.disk.appendOnly = 0, m.oneIn(3)
		m.keep = retention.Policy{Last: m.random.IntN(4), WithinHours: m.random.IntN(2)}
		m.logf("there is room; deletion is forbidden: %t", m.disk.appendOnly)
	}
}

// rotUnderNewChain is an opening that chance hardly finds: an older chain is to go, by the retention or by a
// deletion, and only the merge that follows shows that the newer one is rotten.
func (m *backupSimulation) rotUnderNewChain() {
	run := func(series string, full bool) {
		time.Sleep(25 * time.Minute)
		m.backUpAs(api.RunBackup{Series: series, Full: full, TakeOver: m.takeOver})
	}
	m.keep = retention.Policy{}
	run("other", false)
	older := m.view.files
	run("other", true)
	for _, key := range m.disk.keys() {
		if f := m.disk.files[key]; older[key] == nil && strings.Contains(key.Name, ".qcow2") && !key.Partial() {
			m.disk.files[key], m.unreadRot = &simFile{data: f.data, spoilt: true, unreadable: true}, true
			m.logf("%s is spoilt", key.Name)
		}
	}
	m.view, m.keep = m.look(), retention.Policy{Last: 1}
	if m.oneIn(2) {
		run("other", false)
		return
	}
	run("main", false)
	m.deleteAs(api.DeleteBackup{Volume: "V", Series: []string{"other"}, TakeOver: m.takeOver},
		func(c seenCopy) bool { return c.series == "other" })
}

func newSimulation(t *testing.T, seed uint64, mutant storeMutant) *backupSimulation {
	random := rand.New(rand.NewPCG(seed, 0))
	m := &backupSimulation{random: random, numbers: map[string]int{}, contents: map[copyID][]byte{},
		disk: &simDisk{kind: storeKind(seed % 3), mutant: mutant, files: map[destination.Entry]*simFile{}},
		ctx:  t.Context(), clones: seed%4 == 2,
		tame: seed%5 == 0, withSetup: map[string]bool{}, lengths: map[string]int64{},
		restored: map[string]map[destination.Entry]*simFile{},
		keep:     retention.Policy{Last: 1 + random.IntN(3), Hourly: random.IntN(2), WithinHours: random.IntN(2)}}
	m.cluster = &simCluster{sim: m, id: "c", alerts: map[string]bool{}}
	m.cluster.create()
	m.cluster.create()
	if seed%encryptedSeeds == 7 {
		o := destination.Options{EnvFile: filepath.Join(t.TempDir(), "env"), Encrypt: true}
		if err := os.WriteFile(o.EnvFile, []byte("LUNAR_BACKUP_PASSWORD=a long password"), 0o600); err != nil {
			t.Fatal(err)
		}
		m.encrypting = destination.Encrypting(&m.beneath, o)
	}
	return m
}

// warmUp makes zstd's shared channels, which must not belong to the fake clock of one seed.
var warmUp sync.Once

func warmUpCompression(t *testing.T) {
	warmUp.Do(func() {
		m := newSimulation(t, 1, noMutant)
		m.cluster.change()
		_ = m.execute(m.cluster, m.begin(m.cluster, &simFaults{}, api.RunBackup{Compress: true}))
		m.look()
	})
}

func simulate(t *testing.T, seed uint64, mutant storeMutant) error {
	warmUpCompression(t)
	m := newSimulation(t, seed, mutant)
	commands := append(slices.Repeat([]func(){m.backUp}, 7), m.prune, m.delete, m.verify)
	synctest.Test(t, func(t *testing.T) {
		if m.ctx = t.Context(); seed%rottenSeeds == 3 {
			m.rotUnderNewChain()
		}
		for n := 0; n < simCommands && m.failure == nil; n++ {
			time.Sleep(25 * time.Minute)
			if seed%7 == 1 {
				m.changePin()
			}
			m.cluster.change()
			if m.upset(); m.view.lost {
				m.delete()
			} else {
				commands[m.random.IntN(len(commands))]()
			}
		}
	})
	return m.failure
}

// TestMisbehavingDestination: each copy that is listed as good restores exactly, a run that says ok has
// written such copies, and no image loses its last one unannounced.
func TestMisbehavingDestination(t *testing.T) {
	failures := 0
	for _, seed := range seeds.List(t, 60) {
		if err := simulate(t, seed, noMutant); err != nil {
			t.Errorf("LUNAR_SEED=%d: %v", seed, err)
			if failures++; failures == maxFailedSeeds || os.Getenv(mutants.Variable) != "" {
				return
			}
		}
	}
}

func TestSimulationFindsBrokenStores(t *testing.T) {
	for _, mutant := range []storeMutant{unconfirmedMove, forgottenDamage, hiddenLoss} {
		finds := func(seed uint64) bool { return simulate(t, seed, mutant) != nil }
		if !slices.ContainsFunc(seeds.Fixed(200), finds) {
			t.Errorf("mutant %d has survived", mutant)
		}
	}
}
