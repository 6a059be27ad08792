package mirror

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/datapath/coordinator"
	"lunar/datapath/gate"
	"lunar/datapath/layout"
	"lunar/datapath/md"
	"lunar/internal/clock"
)

// verifyRetryPause follows an attempt at a verification that has failed, or has found md busy.
const verifyRetryPause = 2 * time.Second

// ErrNotMounted is what Hooks.VisitUsers returns while this node does not serve the volume's file system.
var ErrNotMounted = errors.New("the volume is not mounted on this node")

// verifyTasks runs a term's verifications, and its watch for unreadable sectors. Both read the disks, so they run beside
// the keeper's steps. The keeper's turn guards it.
type verifyTasks struct {
	sectors  *sectorWatch
	check    *verificationRun // the latest
	watching backgroundTask
	checking backgroundTask
}

// verifyDeps is what the verifier's tasks use. All of it is safe without the keeper's turn.
type verifyDeps struct {
	array      md.Array
	log        *slog.Logger
	gates      func(context.Context) ([]gate.Status, error)
	visitUsers func(context.Context, layout.Ranges, func(coordinator.Use)) error
	record     func() records.Mirror // a recent one
	read       func(context.Context) (records.Mirror, error)
	update     func(context.Context, func(*records.Mirror) error) error

	lastFailure atomic.Pointer[string]
}

// verify starts the tasks that are due. The caller holds the keeper's turn.
func (k *Keeper) verify(ctx context.Context, m *records.Mirror) error {
	t := k.term
	v := &t.verifyTasks
	if v.sectors == nil {
		v.sectors = &sectorWatch{verifyDeps: k.verifyDeps(t)}
	}
	v.watching.start(ctx, v.sectors.run)
	request := m.Verification
	if request == nil || !request.Finished.IsZero() || len(m.Current) < 2 {
		return nil
	}
	if v.check == nil || !v.check.requested.Equal(request.Requested) {
		v.check = &verificationRun{verifyDeps: v.sectors.verifyDeps, requested: request.Requested}
	}
	check := v.check
	v.checking.start(ctx, func(ctx context.Context) {
		if err := check.run(ctx); err != nil {
			check.logFailure(ctx, "cannot verify the mirror; retrying", err)
		}
		_ = clock.Sleep(ctx, verifyRetryPause) // which also lets the keeper's record catch up
	})
	return nil
}

func (k *Keeper) verifyDeps(t *term) *verifyDeps {
	db := k.host.DB
	return &verifyDeps{
		array: t.array, log: k.log, gates: t.gates.array.Status, visitUsers: k.hooks.VisitUsers, record: k.record,
		read: func(ctx context.Context) (records.Mirror, error) { return db.Mirror(ctx, k.volumeID) },
		update: func(ctx context.Context, change func(*records.Mirror) error) error {
			return db.UpdateMirror(ctx, k.volumeID, change)
		},
	}
}

// stop interrupts the tasks, and returns when md's check is over and they have closed the array and the legs. The
// keeper's next idle step starts them again.
func (v *verifyTasks) stop() {
	v.checking.stop()
	v.watching.stop()
}

func (d *verifyDeps) limit() int64 { return cmp.Or(d.record().ResyncLimit, DefaultResyncLimit) }

// logFailure logs an error unless it is the same as the last one, or only means that the task has to wait.
func (d *verifyDeps) logFailure(ctx context.Context, message string, err error) {
	if ctx.Err() != nil || errors.Is(err, md.ErrCannotCheck) || errors.Is(err, ErrNotMounted) ||
		errors.Is(err, errReplaced) {
		return
	}
	text := err.Error()
	if last := d.lastFailure.Swap(&text); last == nil || *last != text {
		d.log.Warn(message, "error", text)
	}
}

// backgroundTask is a goroutine that outlives the step that starts it.
type backgroundTask struct {
	cancel context.CancelFunc
	done   chan struct{} // nil before the first start
}

// start does nothing if the task is running.
func (t *backgroundTask) start(ctx context.Context, run func(context.Context)) {
	if t.done != nil {
		select {
		case <-t.done:
		default:
			return
		}
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	done := make(chan struct{})
	*t = backgroundTask{cancel, done}
	go func() {
		defer close(done)
		defer cancel()
		run(ctx)
	}()
}

func (t *backgroundTask) stop() {
	if t.done != nil {
		t.cancel()
		<-t.done
	}
}
