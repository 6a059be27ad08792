package backup

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/listen"
	"lunar/appliance/internal/words"
	"lunar/appliance/node/failover"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/snapshot"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
	"lunar/datapath/wire/nbd"
	"lunar/internal/memory"
	"lunar/internal/pace"
)

// activeBackup is a backup that this node serves. Once it has begun, only the goroutine in run ends
// it. It reads a temporary snapshot, which no change of the images affects or waits for. A snapshot
// that the user names is a second one of the same instant.
type activeBackup struct {
	svc     *Service
	v       *volumes.Volume
	request api.BeginBackup
	record  elections.Backup
	begun   time.Time
	hold    *failover.Hold
	taken   takenSnapshot
	images  []*backupImage
	pacer   *pace.Pacer // of the reads from the volume
	socket  string
	address string // of the TLS listener, or ""
	keys    *api.BackupKeys

	releaseLists func() // releases the memory of the images' lists; nil until they are complete

	servers []*backupServer
	renewed atomic.Int64 // time of the last lease renewal, in Unix nanoseconds

	endRequests chan endReason // capacity 1
	done        chan struct{}  // closed after the cleanup
	cleanupErr  error          // set before done is closed
}

// takenSnapshot is the outcome of takeSnapshot or takeServed.
type takenSnapshot struct {
	mayExist bool // even a failed attempt may create it
	holdNS   int64
	hooks    int // number of hooks that ran around it
	warnings []string
	paths    []string // of its images
	leftOut  []string // paths of the images that it lacks; warnings has the reasons

	failedHooks map[string]string // the causes for those of them whose hook has failed

	earlierVolumes map[string][]string // by path, as setup.Image has them
}

// endReason says why a backup ends. Completed means that the user ended it, so that a named
// snapshot is kept.
type endReason struct {
	Reason    string `json:"reason"`
	Completed bool   `json:"ordered,omitempty"`
}

// requestEnd makes run end the backup. It does not block, and the first reason counts.
func (b *activeBackup) requestEnd(reason endReason) {
	select {
	case b.endRequests <- reason:
	default:
	}
}

// newBackup validates r and returns a backup that has not begun yet.
func (svc *Service) newBackup(r api.BeginBackup) (*activeBackup, error) {
	v, err := svc.deps.Volumes.ByName(r.Volume)
	if err != nil {
		return nil, err
	}
	wait, limit := int64(api.BackupWait), int64(api.BackupLimit)
	if r.WaitNS != nil {
		wait = *r.WaitNS
	}
	if r.LimitNS != 0 {
		limit = r.LimitNS
	}
	switch {
	case limit < int64(time.Second) || limit > int64(api.MaxBackupLimit):
		return nil, api.Errorf(api.Invalid, "%v is not a valid time limit for a backup", time.Duration(limit)).
			WithHint("specify a limit of 1s to %v", api.MaxBackupLimit)
	case wait < 0 || wait > int64(api.MaxBackupWait):
		return nil, api.Errorf(api.Invalid, "%v is not a valid wait time for changes", time.Duration(wait)).
			WithHint("use 0 to %v", api.MaxBackupWait)
	case r.Since != "" && protocol.CheckSnapshotName(r.Since) != nil:
		return nil, api.Errorf(api.Invalid, "%v", protocol.CheckSnapshotName(r.Since))
	case r.Since != "" && r.Since == r.Snapshot:
		return nil, api.Errorf(api.Invalid, "snapshot %s cannot be compared with itself", r.Since)
	}
	pacer, err := newPacer(r.Bandwidth)
	if err != nil {
		return nil, err
	}
	var id [4]byte
	_, _ = rand.Read(id[:]) // never fails
	b := &activeBackup{svc: svc, v: v, request: r, begun: time.Now().UTC(), endRequests: make(chan endReason, 1), done: make(chan struct{})}
	b.record = elections.Backup{ID: hex.EncodeToString(id[:]), Snapshot: r.Snapshot, Since: r.Since,
		Wait: time.Duration(wait), Ends: b.begun.Add(time.Duration(limit))}
	b.socket, b.pacer = svc.deps.Socket+"."+b.record.ID, pacer
	if b.record.Snapshot == "" {
		b.record.Snapshot = b.record.Served()
	}
	if err := snapshot.CheckName(r.Snapshot); r.Snapshot != "" && err != nil {
		return nil, err
	}
	b.renewed.Store(b.begun.UnixNano())
	return b, nil
}

// beginBackup begins a backup on this node.
func (svc *Service) beginBackup(ctx context.Context, r api.BeginBackup) (_ api.Backup, err error) {
	b, err := svc.newBackup(r)
	if err != nil {
		return api.Backup{}, err
	}
	ctx, leave, err := svc.registry.admit(ctx)
	if err != nil {
		return api.Backup{}, err
	}
	defer func() { //nolint:contextcheck // it must not end early
		if err != nil {
			err = errors.Join(err, b.cleanUp(false))
			leave()
		}
	}()
	if err := b.begin(ctx); err != nil {
		return api.Backup{}, err
	}
	b.renewed.Store(time.Now().UnixNano()) // the client's node renews it from the answer on
	if err := svc.registry.add(b); err != nil {
		return api.Backup{}, err
	}
	out := b.describe()
	out.Keys = b.keys
	svc.deps.Events.Record(ctx, records.Event{Kind: "backup.begin", Volume: b.v.Name(), Reason: volume.Backup.String(), Text: fmt.Sprintf(
		"backup %s of volume %s: %s in snapshot %s on node %s, I/O was paused for %v",
		b.record.ID, b.v.Name(), words.Count(len(b.images), "image"), b.record.Snapshot,
		svc.deps.Node, time.Duration(b.taken.holdNS).Round(time.Microsecond))})
	go func() { //nolint:gosec,contextcheck // it outlives the call; registry.stop waits for it
		defer leave()
		b.run()
	}()
	return out, nil
}

// begin runs the steps that start a backup. After an error, cleanUp undoes those that ran.
func (b *activeBackup) begin(ctx context.Context) error {
	beginning, stop := context.WithTimeout(ctx, backupBeginLimit)
	defer stop()
	if err := runSteps(beginning, b.holdVolume, b.coordinate); err != nil {
		return err
	}
	opening, cancel := b.v.WithProgressLimit(ctx, backupOpenLimit)
	defer cancel()
	return runSteps(opening, b.snapshot, b.open, b.serve)
}

// runSteps runs steps up to the first that fails.
func runSteps(ctx context.Context, steps ...func(context.Context) error) error {
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// snapshot takes one snapshot of all images of the backup.
func (b *activeBackup) snapshot(ctx context.Context) (err error) {
	if err := b.checkNames(ctx); err != nil {
		return err
	}
	if b.taken, err = b.takeServed(ctx); err != nil || b.request.Snapshot == "" {
		return err
	}
	named, err := b.imagesIn(ctx, b.record.Snapshot)
	if err != nil {
		return err
	}
	err = b.svc.RecordUnfinished(ctx, b.v, records.UnfinishedBackup{ID: b.record.ID,
		Snapshot: b.record.Snapshot, Set: uint64(named[0].Set), Taken: named[0].Taken})
	if err == nil {
		err = b.awaitFinished(ctx, named...)
	}
	if err == nil {
		_, err = b.svc.callCoordinator(ctx, b.v, snapshotCall{Image: refOf(named[0]), CopyTo: b.record.Served()})
	}
	return err
}

// maxAttempts bounds the repeats of a step that the rename or deletion of an image has overtaken.
const maxAttempts = 10

// takeServed takes the snapshot that the record names. It leaves no image out, since a script finds
// its image by its position among those that are served.
func (b *activeBackup) takeServed(ctx context.Context) (taken takenSnapshot, err error) {
	for range maxAttempts {
		var paths []string
		if paths, err = b.imagePaths(ctx); err != nil {
			break
		}
		err = b.withAttachment(func(att *volumes.Attachment) error {
			return b.takeWithHooks(ctx, att, b.record.Snapshot, paths, &taken)
		})
		if api.CodeOf(err) != api.NotFound || len(b.request.Images) > 0 {
			break
		}
	}
	return taken, err
}

// takeWithHooks takes the snapshot and runs the hooks of its images around it, unless the request
// turns them off.
func (b *activeBackup) takeWithHooks(
	ctx context.Context, att *volumes.Attachment, name string, paths []string, taken *takenSnapshot,
) (err error) {
	group := snapshot.Group{Name: name, Paths: paths, Hooked: paths, NoHooks: b.request.NoHooks}
	out, err := b.svc.deps.Hooks.TakeGroup(ctx, b.v, att, group)
	taken.holdNS = int64(out.Hold)
	taken.mayExist = out.MayExist
	taken.hooks, taken.warnings = out.Hooks, out.Warnings
	return err
}

// snapshots returns the images of the volume's snapshots whose names match.
func (b *activeBackup) snapshots(ctx context.Context, match func(name string) bool) (all []protocol.Snapshot, err error) {
	err = b.withAttachment(func(att *volumes.Attachment) error {
		all, err = att.IO.SnapshotEntries(ctx)
		return err
	})
	return slices.DeleteFunc(all, func(s protocol.Snapshot) bool { return !match(s.Name) }), err
}

// imagesIn returns the images of a snapshot that must exist, sorted by path.
func (b *activeBackup) imagesIn(ctx context.Context, snapshot string) ([]protocol.Snapshot, error) {
	all, err := b.snapshots(ctx, func(name string) bool { return name == snapshot })
	if err == nil && len(all) == 0 {
		err = errSnapshotGone(snapshot)
	}
	return all, err
}

// deleteSnapshot deletes one image of a snapshot, or all of it, if it exists.
func (b *activeBackup) deleteSnapshot(ctx context.Context, name, path string) error {
	return ignoreNotFound(b.withAttachment(func(att *volumes.Attachment) error { return att.IO.DeleteSnapshot(ctx, name, path) }))
}

// checkNames returns an error if the new snapshot's name is taken or the base snapshot is missing.
func (b *activeBackup) checkNames(ctx context.Context) error {
	return b.withAttachment(func(att *volumes.Attachment) error {
		all, err := att.IO.SnapshotEntries(ctx)
		if err != nil {
			return err
		}
		has := func(name string) bool {
			return slices.ContainsFunc(all, func(s protocol.Snapshot) bool { return s.Name == name })
		}
		switch {
		case has(b.record.Snapshot):
			return api.Errorf(api.Exists, "volume %s already has a snapshot %s", b.v.Name(), b.record.Snapshot).
				WithHint("choose another name")
		case b.request.Since != "" && !has(b.request.Since):
			return api.Errorf(api.NotFound, "volume %s has no snapshot %s", b.v.Name(), b.request.Since).
				WithHint("`lunarctl snapshot list %s` lists the snapshots; omit --since for a full backup", b.v.Name())
		}
		return nil
	})
}

// imagePaths returns the paths of the requested images, by default those of all images on the
// volume.
func (b *activeBackup) imagePaths(ctx context.Context) ([]string, error) {
	paths, _, err := b.listImages(ctx)
	return paths, err
}

// listImages is imagePaths. unreadable has those that the listing could not read.
func (b *activeBackup) listImages(ctx context.Context) (paths []string, unreadable map[string]bool, _ error) {
	if len(b.request.Images) > 0 {
		on, paths, err := snapshot.ImagesOfOneVolume(b.request.Images)
		if err == nil && on != b.v.Name() {
			err = api.Errorf(api.Invalid, "image %s is not on volume %s", b.request.Images[0], b.v.Name())
		}
		return paths, nil, err
	}
	all, err := b.svc.deps.Images.OnVolume(ctx, b.v.Name())
	switch {
	case err != nil:
		return nil, nil, err
	case len(all) == 0:
		return nil, nil, api.Errorf(api.NotFound, "volume %s has no images", b.v.Name())
	case len(all) > protocol.MaxSnapshotImages && b.record.To == "":
		return nil, nil, api.Errorf(api.Invalid, "volume %s has %d images, but a backup can include at most %d",
			b.v.Name(), len(all), protocol.MaxSnapshotImages).
			WithHint("select images with --image %s, once for each image", all[0].Name())
	}
	unreadable = map[string]bool{}
	for i := range all {
		paths, unreadable[all[i].Path] = append(paths, all[i].Path), all[i].Unreadable
	}
	return paths, unreadable, nil
}

// withAttachment borrows the volume's attachment for the duration of call.
func (b *activeBackup) withAttachment(call func(att *volumes.Attachment) error) error {
	return b.svc.deps.Volumes.With(b.v.Name(), func(_ *volumes.Volume, att *volumes.Attachment) error {
		return call(att)
	})
}

// backupLimits bounds the connections and concurrent requests on each socket of a backup.
var backupLimits = nbd.Limits{Connections: 256, Handshakes: 32, Window: 32}

// serve starts an NBD server on the Unix socket and, if requested, one on a TCP address.
func (b *activeBackup) serve(ctx context.Context) error {
	l, err := listen.Unix(b.socket)
	if err != nil {
		return err
	}
	if err := b.startServer(l, nil); err != nil || b.request.Listen == "" {
		return err
	}
	return b.serveTLS(ctx)
}

// serveTLS listens on the requested address. It accepts only the backup's own client certificate.
func (b *activeBackup) serveTLS(ctx context.Context) error {
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", b.request.Listen)
	if err != nil {
		return api.Errorf(api.Invalid, "a backup cannot be served on %q: %v", b.request.Listen, err).
			WithHint("specify an address of node %s and a free port, such as 192.0.2.1:10810", b.svc.deps.Node)
	}
	config, keys, err := backupTLS(b.svc.deps.Node, l.Addr(), b.record.Ends)
	if err != nil {
		return errors.Join(err, l.Close())
	}
	b.address, b.keys = l.Addr().String(), keys
	return b.startServer(l, config)
}

// startServer serves NBD on l. If config is not nil, clients must use TLS.
func (b *activeBackup) startServer(l net.Listener, config *tls.Config) error {
	s, err := nbd.NewServer(nbd.Options{Open: b.export, List: b.exportNames, TLS: config,
		RequireTLS: config != nil, Limits: backupLimits, Budget: memory.Jobs(), Log: b.svc.deps.Log})
	if err != nil {
		return errors.Join(err, l.Close())
	}
	ended := make(chan struct{})
	b.servers = append(b.servers, &backupServer{s, ended})
	go func() {
		defer close(ended)
		if err := s.Serve(l); !errors.Is(err, nbd.ErrStopped) {
			b.svc.deps.Log.Error("a backup's NBD server failed", "backup", b.record.ID, "error", err)
		}
	}()
	return nil
}

// backupServer is the NBD server on one socket.
type backupServer struct {
	*nbd.Server
	ended chan struct{} // closed when Serve has returned
}

// stopNow stops the server without a grace period for requests in flight.
func (s *backupServer) stopNow() {
	ctx, now := context.WithCancel(context.Background())
	now()
	_ = s.Stop(ctx) // it only reports the canceled context
	<-s.ended
}

// run ends the backup on request, at its time limit, when its hold is lost, or when its lease
// expires.
func (b *activeBackup) run() {
	reason := b.awaitEnd()
	err := b.cleanUp(reason.Completed)
	text := fmt.Sprintf("backup %s of volume %s has ended: %s", b.record.ID, b.v.Name(), reason.Reason)
	switch {
	case api.CodeOf(err) == api.Busy:
		text += "; its snapshot will be deleted when it is no longer being read"
		err = nil
	case err != nil:
		b.svc.deps.Log.Warn("cannot clean up after a backup; retrying later", "backup", b.record.ID, "error", err)
	}
	b.svc.deps.Events.Record(context.Background(), records.Event{Kind: "backup.end", Volume: b.v.Name(), Reason: volume.Backup.String(),
		Text: text})
	b.cleanupErr = err
	b.svc.registry.remove(b.record.ID, reason)
	close(b.done)
}

func (b *activeBackup) awaitEnd() endReason {
	limit := time.NewTimer(time.Until(b.record.Ends))
	defer limit.Stop()
	tick := time.NewTicker(backupRenewal)
	defer tick.Stop()
	for {
		select {
		case reason := <-b.endRequests:
			return reason
		case <-limit.C:
			return endReason{Reason: fmt.Sprintf("its time limit of %v was reached", b.record.Ends.Sub(b.begun))}
		case <-b.hold.Lost():
			return endReason{Reason: "node " + b.svc.deps.Node + " has lost its session"}
		case <-tick.C:
			silent := time.Since(time.Unix(0, b.renewed.Load()))
			if b.request.Attached && silent > backupLease {
				return endReason{Reason: fmt.Sprintf(
					"there was no contact for %v with the node that its client is connected to",
					silent.Round(time.Second))}
			}
		}
	}
}

// cleanUp stops the servers, closes the images and releases the hold. It deletes the snapshot
// unless the user named it and the backup completed. It continues after an error.
func (b *activeBackup) cleanUp(completed bool) error {
	ctx, cancel := context.WithTimeout(context.Background(), backupEndLimit)
	defer cancel()
	for _, s := range b.servers {
		s.stopNow()
	}
	var errs []error
	for _, im := range b.images {
		errs = append(errs, im.close(ctx))
	}
	if b.releaseLists != nil {
		b.releaseLists()
	}
	if b.taken.mayExist {
		errs = append(errs, b.keepOrDeleteSnapshot(ctx, completed))
	}
	if b.hold != nil {
		b.hold.End(ctx)
		b.awaitView(ctx, false)
	}
	return errors.Join(errs...)
}

// keepOrDeleteSnapshot keeps the named snapshot of a completed backup, and deletes any other.
func (b *activeBackup) keepOrDeleteSnapshot(ctx context.Context, completed bool) error {
	served := b.deleteSnapshot(ctx, b.record.Served(), "")
	if b.request.Snapshot == "" {
		return served
	}
	if !completed {
		if err := b.deleteSnapshot(ctx, b.record.Snapshot, ""); err != nil {
			return err
		}
		return cmp.Or(b.svc.clearUnfinished(ctx, b.v, b.record.ID), served)
	}
	if err := b.svc.clearUnfinished(ctx, b.v, b.record.ID); err != nil {
		return fmt.Errorf("snapshot %s may be removed as a leftover of an interrupted backup: %w",
			b.record.Snapshot, err)
	}
	_, err := b.imagesIn(ctx, b.record.Snapshot) // a sweep may have come before the record was cleared
	return cmp.Or(err, served)
}

// ignoreNotFound returns nil for a NotFound error.
func ignoreNotFound(err error) error {
	if api.CodeOf(err) == api.NotFound {
		return nil
	}
	return err
}

// describe returns the backup in the API's form, without its keys.
func (b *activeBackup) describe() api.Backup {
	out := api.Backup{ID: b.record.ID, Volume: b.v.Name(), Node: b.svc.deps.Node, Snapshot: b.record.Snapshot,
		Since: b.record.Since, Keep: b.request.Snapshot != "",
		Redirect: b.request.Redirect, Attached: b.request.Attached, Begun: b.begun, Until: b.record.Ends,
		WaitNS: int64(b.record.Wait), HoldNS: b.taken.holdNS, Hooks: b.taken.hooks, Warnings: b.taken.warnings,
		To: b.record.To, Socket: b.socket, Address: b.address, Images: []api.BackupImage{}, Bandwidth: b.request.Bandwidth}
	for _, im := range b.images {
		out.Images = append(out.Images, im.describe())
	}
	return out
}
