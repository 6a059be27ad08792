package transfer

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/listen"
	"lunar/appliance/node/events"
	"lunar/appliance/node/export"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/images"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
	"lunar/datapath/wire/nbd"
	"lunar/internal/clock"
	"lunar/internal/memory"
)

// Deps holds the arguments of NewService.
type Deps struct {
	Node       string // this node's name
	Log        *slog.Logger
	Jobs       *operation.JobList
	Socket     string // path of the API's socket; NBD sockets lie beside it
	Changes    *operation.ChangeLock
	Events     *events.Recorder
	Membership *lease.Manager
	Volumes    *volumes.Table
	Exports    *export.Table
	Targets    *export.Service
	Sessions   *export.SessionList
	Images     *images.Service
	PoolBytes  int64 // the size of the engine's buffer pool
}

// Service imports and exports the content of images by NBD.
type Service struct {
	deps Deps

	registry transferRegistry
	buffers  *poolShare
}

// NewService returns a Service. It starts no goroutine.
func NewService(d Deps) *Service {
	return &Service{deps: d, buffers: newPoolShare(d.PoolBytes)}
}

// Limits of transfers.
const (
	maxTransfers     = 16               // of one caller on one node
	maxTenants       = 24               // of all tokens that are not administrators
	maxNodeTransfers = 32               // running on one node
	transferEndLimit = 30 * time.Second // to finish or drop one
	sweepInterval    = 2 * time.Second  // between checks for volumes that need a sweep
	sweepAgain       = 10 * time.Minute // a node that died may never start again
)

// transferRegistry tracks the running transfers. The zero value is ready to use.
type transferRegistry struct {
	mu      sync.Mutex              // guards what follows
	running map[uint64]transferSlot // includes those that are still being opened
	lastID  uint64                  // the last key used in running
	all     map[string]*imageTransfer
	claimed map[string]bool // IDs of the transfers that are being ended
	opening int
	stopped bool
	ended   sync.WaitGroup // counts each transfer until it is cleaned up
}

// imageTransfer is the import or export of one image, over an NBD socket of its own.
type imageTransfer struct {
	svc      *Service
	request  api.Transfer
	point    api.TransferPoint
	v        *volumes.Volume
	path     string // of request.Image within the volume
	workPath string // of the temporary image; "" if the image or snapshot itself is served
	job      *operation.Job
	endJob   func() // may be repeated

	snapshot *protocol.Snapshot // the exported snapshot; nil for the current content

	replacing *replacingImport // nil unless it is an ImageReplacement

	io      *volume.Volume
	space   images.SpaceAllowance
	mayFill bool // see WithoutReserve
	cloned  bool // see WithOrigin

	image   *volume.Image
	export  *transferExport // never changes once the transfer is in the registry
	server  *nbd.Server
	served  chan struct{} // closed when Serve has returned
	written writeBitmap

	done chan struct{} // closed after the cleanup, by the goroutine that claimed the transfer
}

// admit reserves a slot for a transfer, and returns a context that stop cancels. Call leave after
// the transfer's cleanup.
func (t *transferRegistry) admit(ctx context.Context) (_ context.Context, leave func(), err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.stopped {
		return nil, nil, operation.ErrStopping
	}
	var slot transferSlot
	slot.owner, slot.admin = operation.OwnerOf(ctx)
	if err := t.checkShare(slot); err != nil {
		return nil, nil, err
	}
	ctx, slot.cancel = context.WithCancel(ctx)
	t.lastID++
	number := t.lastID
	if t.running == nil {
		t.running, t.all, t.claimed = map[uint64]transferSlot{}, map[string]*imageTransfer{}, map[string]bool{}
	}
	t.running[number] = slot
	t.opening++
	t.ended.Add(1)
	return ctx, func() {
		slot.cancel()
		t.mu.Lock()
		delete(t.running, number)
		t.mu.Unlock()
		t.ended.Done()
	}, nil
}

// add makes an opened transfer available to claim. It fails if the node is stopping.
func (t *transferRegistry) add(one *imageTransfer) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.opening--
	if t.stopped {
		return operation.ErrStopping
	}
	t.all[one.point.ID] = one
	return nil
}

func (t *transferRegistry) openFailed() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.opening--
}

// claim gives the caller the duty to end a transfer. It succeeds once per transfer.
func (t *transferRegistry) claim(id string) (*imageTransfer, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	one, ok := t.all[id]
	if ok {
		t.markClaimed(id)
	}
	return one, ok
}

// markClaimed records that a transfer is being ended. The caller holds mu.
func (t *transferRegistry) markClaimed(id string) {
	delete(t.all, id)
	t.claimed[id] = true
}

// remove forgets a claimed transfer after its cleanup.
func (t *transferRegistry) remove(id string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.claimed, id)
}

// stop cancels all transfers, waits for their cleanup, and refuses new ones.
func (t *transferRegistry) stop() {
	t.mu.Lock()
	t.stopped = true
	for _, slot := range t.running {
		slot.cancel()
	}
	t.mu.Unlock()
	t.ended.Wait()
}

// Transfer opens an image, passes its endpoint to ready, and waits until the transfer is finished or dropped. The end
// of ctx drops it.
func (svc *Service) Transfer(ctx context.Context, r api.Transfer, ready func(api.TransferPoint) error) error {
	return svc.transfer(ctx, r, nil, ready)
}

func (svc *Service) transfer(
	ctx context.Context, r api.Transfer, replacing *replacingImport, ready func(api.TransferPoint) error,
) error {
	ctx, leave, err := svc.registry.admit(ctx)
	if err != nil {
		return err
	}
	leave = sync.OnceFunc(leave)
	defer leave()
	kind := map[bool]string{false: "image.import", true: "image.export"}[r.Export]
	ctx, job := svc.deps.Jobs.Start(ctx, kind, r.Image, r.Size)
	endJob := sync.OnceFunc(func() { svc.deps.Jobs.End(job) })
	defer endJob()
	t, err := svc.openTransfer(ctx, r, replacing, job, endJob)
	if err != nil {
		svc.registry.openFailed()
		return operation.APIError(err)
	}
	if err := svc.registry.add(t); err != nil {
		return errors.Join(err, t.drop()) //nolint:contextcheck // it must not end early
	}
	// ready may copy the whole image for a client that has stalled, which must not hold up Stop.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	ended := make(chan error, 1)
	go func() {
		defer leave()
		ended <- t.await(ctx)
	}()
	if err = ready(t.point); err != nil {
		cancel()
	}
	return errors.Join(err, <-ended)
}

// await waits for the end of a transfer, and drops it if ctx ends first.
func (t *imageTransfer) await(ctx context.Context) error {
	select {
	case <-t.done:
	case <-ctx.Done():
	}
	if _, mine := t.svc.registry.claim(t.point.ID); mine {
		return t.drop() //nolint:contextcheck // it must not end early
	}
	<-t.done
	return nil
}

func (svc *Service) openTransfer(
	ctx context.Context, r api.Transfer, replacing *replacingImport, job *operation.Job, endJob func(),
) (_ *imageTransfer, err error) {
	volume, path, err := api.SplitImage(r.Image)
	if err != nil {
		return nil, err
	}
	v, err := svc.deps.Volumes.ByName(volume)
	if err != nil {
		return nil, err
	}
	if !r.Export && replacing == nil {
		if err := svc.deps.Images.CheckBlocksNoFailover(ctx, volume, path); err != nil {
			return nil, err
		}
	}
	var id [16]byte
	_, _ = rand.Read(id[:]) // never fails
	t := &imageTransfer{svc: svc, request: r, v: v, path: path, job: job, endJob: endJob, done: make(chan struct{})}
	t.replacing = replacing
	t.point.ID = hex.EncodeToString(id[:])
	t.point.Name, t.point.Socket = r.Image, svc.deps.Socket+"."+t.point.ID[:8]
	t.workPath = images.TransferPath(svc.deps.Node, t.point.ID)
	open := map[bool]func(context.Context, *volumes.Attachment) error{false: t.openImport, true: t.openExport}[r.Export]
	err = svc.deps.Volumes.With(volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
		err := open(ctx, att)
		if err == nil {
			t.image, err = att.IO.OpenImage(ctx, t.servedPath())
		}
		if err == nil {
			err = att.CheckWholeSectors(r.Image, t.image.Size())
		}
		return err
	})
	if err == nil {
		t.point.Size = t.image.Size()
		svc.deps.Jobs.SetTotal(t.job, t.point.Size)
		t.export = &transferExport{t: t, image: t.image, readOnly: r.Export}
		err = t.serve()
	}
	if err != nil {
		return nil, errors.Join(err, t.drop()) //nolint:contextcheck // it must not end early
	}
	return t, nil
}

// servedPath returns the path of the image behind the NBD export.
func (t *imageTransfer) servedPath() string {
	switch {
	case t.snapshot != nil:
		return protocol.SnapshotPath(volumes.NameToRead(t.snapshot.Name, t.request.Unverified), t.snapshot.Path)
	case t.workPath == "":
		return t.path
	}
	return t.workPath
}

// servesLiveImage reports whether hosts could change what is exported.
func (t *imageTransfer) servesLiveImage() bool { return t.workPath == "" && t.snapshot == nil }

// openImport creates the temporary image, after checking the final name and the free space.
func (t *imageTransfer) openImport(ctx context.Context, att *volumes.Attachment) error {
	r := &t.request
	if r.Size <= 0 || r.Data < 0 || r.Data > r.Size {
		return api.Errorf(api.Invalid, "an image of %d bytes with %d bytes of data is not valid", r.Size, r.Data)
	}
	if images.IsReserved(t.path) {
		return api.Errorf(api.Invalid, "%s is a name reserved by Lunar", r.Image)
	}
	check := t.checkNameFree
	if t.replacing != nil {
		check = t.checkReplaceable
	}
	if err := check(ctx, att); err != nil {
		return err
	}
	t.io = att.IO
	t.mayFill = ctx.Value(withoutReserveKey{}) != nil
	needed := r.Data
	if r.Thick {
		needed = r.Size
	}
	if _, err := t.room(ctx, needed); err != nil {
		if e, ok := errors.AsType[*api.Error](err); ok && e.Code == api.Full {
			e.Message = fmt.Sprintf("%s holds %s, %s", r.Image, api.FormatSize(needed), e.Message)
		}
		return err
	}
	r.Size = roundUp(r.Size, int64(t.blockSize(att)))
	var err error
	if origin, _ := ctx.Value(originKey{}).(string); origin != "" && !r.Thick {
		err = t.cloneOrigin(ctx, origin)
	} else {
		err = att.IO.Create(ctx, t.workPath, protocol.CreateOptions{Size: r.Size, Thick: r.Thick,
			Eager: r.Thick, Progress: t.job.SetDone})
	}
	if err == nil {
		images.MarkNew(ctx, att, t.workPath, r.Thick)
	}
	return images.ExplainTooLarge(r.Image, r.Size, err)
}

func roundUp(n, unit int64) int64 { return (n + unit - 1) / unit * unit }

func (t *imageTransfer) blockSize(att *volumes.Attachment) int {
	return max(512, att.Device.LogicalBlock)
}

// checkNameFree refuses an import over an existing image, unless it is forced and no LUN maps the
// image.
func (t *imageTransfer) checkNameFree(ctx context.Context, att *volumes.Attachment) error {
	s, err := att.IO.Stat(ctx, t.path)
	switch {
	case errors.Is(err, coordinator.ErrNotFound):
		return nil
	case err != nil:
		return err
	case !t.request.Force:
		return api.Errorf(api.Exists, "image %s already exists, with %s of data",
			t.request.Image, api.FormatSize(s.Used)).
			WithForceHint("--force replaces it: that data is lost")
	}
	return t.svc.deps.Exports.CheckNotMapped(t.v, t.path)
}

// openExport makes the export show one point in time. A snapshot is served itself, which needs no space, and an image
// is cloned. If the file system cannot clone, the image itself is served, provided that no initiator is logged in to it.
func (t *imageTransfer) openExport(ctx context.Context, att *volumes.Attachment) error {
	_, err := att.ResolveImage(ctx, t.v.Name(), t.path)
	if err != nil {
		return err
	}
	if t.snapshot, err = att.SnapshotAt(ctx, t.path); err != nil {
		return err
	}
	if t.snapshot != nil {
		t.workPath = ""
		t.point.Taken = time.Unix(0, t.snapshot.Taken).UTC()
		return nil
	}
	err = att.IO.Clone(ctx, t.path, t.workPath)
	t.point.Taken = time.Now().UTC()
	if !errors.Is(err, coordinator.ErrUnsupported) {
		return err
	}
	t.workPath = ""
	return t.checkUnused(ctx)
}

// checkUnused refuses an image to which initiators are logged in.
func (t *imageTransfer) checkUnused(ctx context.Context) error {
	all, err := t.svc.deps.Sessions.Sessions(ctx)
	if err != nil {
		return err
	}
	for _, m := range t.svc.deps.Exports.Mappings(t.v.ID, t.path) {
		for i := range all.Sessions {
			if s := &all.Sessions[i]; s.Target == m.Target {
				return api.Errorf(api.Busy, "%s is logged in to target %s, which maps image %s", s.Initiator, m.Target, t.request.Image).
					WithHint("log it out: a point-in-time export of an image in use is possible on XFS volumes, " +
						"but not on ext4")
			}
		}
	}
	return nil
}

// serve starts the NBD server on the transfer's socket.
func (t *imageTransfer) serve() error {
	l, err := listen.Unix(t.point.Socket)
	if err != nil {
		return err
	}
	// An upload's connection is made before its converter starts.
	const handshakeLimit = 5 * time.Minute
	limits := nbd.Limits{Connections: 4, Handshakes: 4, Handshake: handshakeLimit, Window: 8}
	t.server, err = nbd.NewServer(nbd.Options{Open: t.open, Limits: limits, Budget: memory.Jobs(), Log: t.svc.deps.Log})
	if err != nil {
		return errors.Join(err, l.Close())
	}
	t.served = make(chan struct{})
	go func(s *nbd.Server) {
		defer close(t.served)
		if err := s.Serve(l); !errors.Is(err, nbd.ErrStopped) {
			t.svc.deps.Log.Error("the NBD server of an import or export failed", "image", t.request.Image, "error", err)
		}
	}(t.server)
	return nil
}

func (t *imageTransfer) open(_ context.Context, name string, _ nbd.Peer) (nbd.Export, error) {
	if name != t.point.Name {
		return nil, fmt.Errorf("this socket serves only %s: %w", t.point.Name, unix.ENOENT)
	}
	return t.export, nil
}

// FinishTransfer completes a transfer whose content was copied.
func (svc *Service) FinishTransfer(ctx context.Context, id string) (api.Image, error) {
	t, ok := svc.registry.claim(id)
	if !ok {
		return api.Image{}, api.Errorf(api.NotFound, "that import or export has already ended")
	}
	ctx = context.WithoutCancel(ctx)
	if err := t.finish(ctx); err != nil {
		return api.Image{}, operation.APIError(errors.Join(err, t.drop())) //nolint:contextcheck // it must not end early
	}
	defer t.markDone()
	kind, done := "image.import", "imported"
	if t.request.Export {
		kind, done = "image.export", "exported"
	}
	if t.replacing == nil { // its caller knows more
		text := fmt.Sprintf("image %s was %s", t.request.Image, done)
		svc.deps.Events.Record(ctx, records.Event{Kind: kind, Volume: t.v.Name(), Text: text})
	}
	if s := t.snapshot; s != nil {
		return api.Image{Volume: t.v.Name(), Path: t.path, Size: s.Size, Allocated: s.Exclusive, Modified: t.point.Taken}, nil
	}
	return svc.deps.Images.Image(ctx, t.v.Name(), t.path)
}

// DropTransfer aborts a transfer and waits for its cleanup.
func (svc *Service) DropTransfer(_ context.Context, id string) error {
	t, ok := svc.registry.claim(id)
	if !ok {
		return api.Errorf(api.NotFound, "that import or export has already ended")
	}
	return operation.APIError(t.drop()) //nolint:contextcheck // it must not end early
}

// finish makes an import durable and gives it its final name, or deletes the clone of an export.
// After an error the caller must call drop.
func (t *imageTransfer) finish(ctx context.Context) error {
	limited, cancel := context.WithTimeout(ctx, transferEndLimit)
	defer cancel()
	if err := t.stopServer(limited); err != nil {
		return err
	}
	if t.request.Export {
		return t.cleanUp(limited)
	}
	if err := t.makeSparse(); err != nil {
		return err
	}
	synced := t.image.Sync()
	// A new limit, since the time of those two steps grows with the image.
	closing, stop := context.WithTimeout(ctx, transferEndLimit)
	defer stop()
	if err := errors.Join(synced, t.closeImage(closing)); err != nil {
		return err
	}
	if t.replacing != nil {
		return t.replace(ctx)
	}
	return t.rename(closing)
}

// stopServer stops the NBD server after it has answered the requests in flight.
func (t *imageTransfer) stopServer(ctx context.Context) error {
	if t.server == nil {
		return nil
	}
	err := t.server.Stop(ctx)
	<-t.served
	t.server = nil
	return err
}

func (t *imageTransfer) closeImage(ctx context.Context) error {
	if t.image == nil {
		return nil
	}
	err := t.image.Close(ctx)
	if err == nil {
		t.image = nil
	}
	return err
}

// rename gives the temporary image its final name. It replaces an existing image atomically.
func (t *imageTransfer) rename(ctx context.Context) error {
	end, err := t.svc.deps.Changes.Acquire(ctx)
	if err != nil {
		return err
	}
	defer end()
	return t.withAttachment(func(att *volumes.Attachment) error {
		if err := t.checkNameFree(ctx, att); err != nil {
			return err
		}
		_, err := att.IO.Stat(ctx, t.path)
		if t.request.Force && err != nil && !errors.Is(err, coordinator.ErrNotFound) {
			return err // a failed read does not prove that there is no image to replace
		}
		if err != nil || !t.request.Force {
			return att.IO.Rename(ctx, t.workPath, t.path) // creates missing folders
		}
		work, err := att.IO.Stat(ctx, t.workPath)
		if err != nil {
			return err
		}
		return att.IO.MoveFile(ctx, t.workPath, work.ID, t.path, true)
	})
}

// withAttachment borrows the volume's attachment for the duration of call.
func (t *imageTransfer) withAttachment(call func(att *volumes.Attachment) error) error {
	return t.svc.deps.Volumes.With(t.v.Name(), func(_ *volumes.Volume, att *volumes.Attachment) error {
		return call(att)
	})
}

// drop aborts the transfer and deletes its temporary image. A transfer in the registry must be
// claimed first.
func (t *imageTransfer) drop() error {
	defer t.markDone()
	ctx, cancel := context.WithTimeout(context.Background(), transferEndLimit)
	defer cancel()
	_ = t.stopServer(ctx) // requests of an aborted transfer may fail
	return t.cleanUp(ctx)
}

// markDone unregisters the transfer and wakes its waiters.
func (t *imageTransfer) markDone() {
	t.endJob()
	t.svc.registry.remove(t.point.ID)
	close(t.done)
}

// cleanUp closes the image, and deletes it if it is temporary.
func (t *imageTransfer) cleanUp(ctx context.Context) error {
	if err := t.closeImage(ctx); err != nil || t.workPath == "" {
		return err
	}
	err := t.withAttachment(func(att *volumes.Attachment) error { return att.IO.Delete(ctx, t.workPath) })
	if api.CodeOf(err) == api.NotFound {
		return nil
	}
	return err
}

// RunSweeper deletes the sockets and temporary images of transfers whose daemon died. It sweeps
// each volume every sweepAgain, and runs until ctx ends.
func (svc *Service) RunSweeper(ctx context.Context) {
	svc.sweepSockets()
	swept := map[string]time.Time{}
	for {
		for _, v := range svc.deps.Volumes.All() {
			due := time.Since(swept[v.ID]) > sweepAgain || v.Record().Created.After(swept[v.ID]) // it has returned
			if due && svc.sweepTransfers(ctx, v) {
				swept[v.ID] = time.Now()
			}
		}
		if clock.Sleep(ctx, sweepInterval) != nil {
			return
		}
	}
}

// sweepSockets removes sockets of transfers that a killed daemon left.
func (svc *Service) sweepSockets() {
	left, _ := filepath.Glob(svc.deps.Socket + ".????????")
	for _, path := range left {
		c, err := net.DialTimeout("unix", path, time.Second)
		if err == nil {
			_ = c.Close()
			continue
		}
		if info, err := os.Lstat(path); err == nil && info.Mode()&os.ModeSocket != 0 {
			_ = os.Remove(path)
		}
	}
}

// sweepTransfers deletes the stale temporary images of this node and of absent nodes. It reports
// whether it deleted all of them.
func (svc *Service) sweepTransfers(ctx context.Context, v *volumes.Volume) (done bool) {
	att, release := v.Borrow()
	if att == nil {
		return false
	}
	defer release()
	all, err := att.IO.List(ctx)
	if err != nil {
		return false
	}
	done = true
	for _, s := range all {
		if !images.IsTransfer(s.Path) || svc.mayBeActive(s.Path) {
			continue
		}
		if err := att.IO.Delete(ctx, s.Path); err != nil && !errors.Is(err, coordinator.ErrNotFound) {
			svc.deps.Log.Warn("cannot clean up after an import or export",
				"volume", v.Name(), "path", s.Path, "error", err)
			done = false
		}
	}
	return done
}

// mayBeActive reports whether the temporary image at path may belong to a running transfer.
func (svc *Service) mayBeActive(path string) bool {
	node, id, ok := strings.Cut(strings.TrimPrefix(path, images.TransferFolder), "/")
	if !ok || node != svc.deps.Node {
		return ok && svc.deps.Membership.HasSession(node)
	}
	svc.registry.mu.Lock()
	defer svc.registry.mu.Unlock()
	return svc.registry.all[id] != nil || svc.registry.opening > 0 || svc.registry.claimed[id]
}

// Stop drops all transfers, and refuses new ones.
func (svc *Service) Stop() { svc.registry.stop() }
