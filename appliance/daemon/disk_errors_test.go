package daemon

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/transfer/diskfile"
	"lunar/datapath/device/faultdisk"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/volume"
	"lunar/internal/clock"
	"lunar/internal/eventually"
)

const snapshotFolder = filesystem.HiddenFolder + "/snapshots/"

func (r *diskErrorRig) client() *api.Client { return r.nodes[0].client }

func (r *diskErrorRig) wantSourceIntact() { r.disks[0].wantFile(r.t, sweptPath, r.now) }

// onBothDisks returns the operation with faults on the first disk, and with faults on the second disk.
func onBothDisks(op sweptService, first, second string) []sweptService {
	other := op
	other.name = op.name + "-" + second
	other.faulty = 1
	op.name += "-" + first
	return []sweptService{op, other}
}

// prepareMove maps the image, snapshots it, and adds Volume2.
func (r *diskErrorRig) prepareMove() {
	ctx := r.t.Context()
	r.addVolume(r.nodes[0], r.disks[1])
	_, err := r.client().CreateTargetFor(ctx, iqn, api.AllInitiators)
	must(r.t, err)
	_, err = r.client().Map(ctx, iqn, api.Map{Image: sweptImage})
	must(r.t, err)
	_, err = r.client().CreateSnapshot(ctx, api.CreateSnapshot{Images: []string{sweptImage}, Name: "s", Wait: true})
	must(r.t, err)
}

// move starts the move unless it is under way or done, and waits for its end. A move makes further attempts by itself;
// unless patient is set, the failure of an attempt is returned.
func (r *diskErrorRig) move(ctx context.Context, patient bool) error {
	moves, err := r.client().ImageMoves(ctx, "")
	if err != nil {
		return err
	}
	var m api.ImageMove
	if i := slices.IndexFunc(moves, func(m api.ImageMove) bool { return m.State != api.MoveFailed }); i >= 0 {
		m = moves[i]
	} else {
		plan, err := r.client().MoveImage(ctx, api.MoveImage{Image: sweptImage, To: "Volume2/" + sweptPath})
		if err != nil {
			return err
		}
		m = *plan.Move
	}
	for m.State != api.MoveDone {
		if m.State.Ended() || m.Waiting != "" && !patient {
			return fmt.Errorf("%s: %s%s", m.State, m.Failure, m.Waiting)
		}
		if err := clock.Sleep(ctx, 20*time.Millisecond); err != nil {
			return fmt.Errorf("%+v: %w", m, err)
		}
		if m, err = r.client().ImageMove(ctx, m.ID); err != nil {
			return err
		}
	}
	return nil
}

func (r *diskErrorRig) moves() []sweptService {
	return onBothDisks(sweptService{
		name:   "move",
		run:    func(ctx context.Context) error { return r.move(ctx, false) },
		repeat: func(ctx context.Context) error { return r.move(ctx, true) },
		verify: func() {
			r.disks[0].wantFile(r.t, sweptPath, nil)
			r.disks[1].wantFile(r.t, sweptPath, r.now)
			r.disks[1].wantFile(r.t, snapshotFolder+"s/"+sweptPath, r.before)
		},
	}, "source", "destination")
}

// replacing returns the repeat of an operation that gives path the image's earlier content. After an error, path must
// have that content or the old content, and nothing in between.
func (r *diskErrorRig) replacing(path string, old []byte, run func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		got := r.readThroughVolume(r.nodes[0], path)
		if bytes.Equal(got, r.before) {
			return nil
		}
		wantBytes(r.t, path+" after an error", got, old)
		return run(ctx)
	}
}

func (r *diskErrorRig) transfers() []sweptService {
	importOver := func(ctx context.Context) error {
		order := api.Transfer{Image: sweptImage, Size: sweptSize, Force: true}
		_, err := r.client().Transfer(ctx, order, func(ctx context.Context, p api.TransferPoint) error {
			s, err := diskfile.OpenStream(ctx, "input", bytes.NewReader(r.before), diskfile.Raw)
			if err != nil {
				return err
			}
			return s.Import(ctx, sweptSize, p.Size, diskfile.Endpoint{Socket: p.Socket, Name: p.Name})
		})
		return err
	}
	exported := filepath.Join(r.t.TempDir(), "exported")
	export := func(ctx context.Context) error {
		order := api.Transfer{Image: sweptImage, Export: true}
		_, err := r.client().Transfer(ctx, order, func(ctx context.Context, p api.TransferPoint) error {
			// Like an export to a file, qemu-img skips what the node reports as holes.
			return convertToRaw(ctx, "raw", "nbd+unix:///"+p.Name+"?socket="+p.Socket, exported)
		})
		return err
	}
	return []sweptService{
		{name: "import", run: importOver, repeat: r.replacing(sweptPath, r.now, importOver), verify: func() {
			r.disks[0].wantFile(r.t, sweptPath, r.before)
		}},
		{name: "export", run: export, verify: func() {
			r.wantSourceIntact()
			r.wantAndRemove(exported, r.now)
		}},
	}
}

func convertToRaw(ctx context.Context, format, from, to string) error {
	out, err := exec.CommandContext(ctx, "qemu-img", "convert", "-f", format, "-O", "raw", from, to).CombinedOutput()
	if err != nil {
		return fmt.Errorf("qemu-img: %w: %s", err, out)
	}
	return nil
}

func (r *diskErrorRig) wantAndRemove(file string, want []byte) {
	got, err := os.ReadFile(file)
	must(r.t, errors.Join(err, os.Remove(file)))
	wantBytes(r.t, filepath.Base(file), got, want)
}

// prepareBackup makes a full backup on the second disk.
func (r *diskErrorRig) prepareBackup() {
	r.hasFolder = true
	r.disks[1].mount(r.t)
	var err error
	r.firstBackup, err = r.backUpTo(r.t.Context(), r.disks[1].folder)
	must(r.t, err)
}

// backUpTo returns the image's file in the new point.
func (r *diskErrorRig) backUpTo(ctx context.Context, folder string) (file string, err error) {
	run, err := r.client().RunBackup(ctx, api.RunBackup{Volume: "Volume1", Images: []string{sweptImage}, To: folder})
	if err != nil {
		return "", err
	}
	if len(run.LeftOut) > 0 { // lunarctl fails then
		return "", fmt.Errorf("left out: %v: %v", run.LeftOut, run.Warnings)
	}
	return filepath.Join(folder, run.Point.Images[0].File), nil
}

// wantEitherPoint judges the newest point after a failed backup or replication, before a repeat covers it.
func (r *diskErrorRig) wantEitherPoint(got []byte) {
	if !bytes.Equal(got, r.now) {
		wantBytes(r.t, "the newest point after an error", got, r.before)
	}
}

func (r *diskErrorRig) backups() []sweptService {
	var file string
	raw := filepath.Join(r.t.TempDir(), "backup")
	run := func(ctx context.Context) (err error) {
		file, err = r.backUpTo(ctx, r.disks[1].folder)
		return err
	}
	return onBothDisks(sweptService{
		name: "backup",
		run:  run,
		repeat: func(ctx context.Context) error {
			must(r.t, convertToRaw(ctx, "qcow2", r.firstBackup, raw))
			r.wantAndRemove(raw, r.before)
			order := api.RestoreBackup{Image: sweptImage, From: r.disks[1].folder, As: "Volume1/newest"}
			_, err := r.client().RestoreBackup(ctx, order)
			must(r.t, err)
			r.wantEitherPoint(r.readThroughVolume(r.nodes[0], "newest"))
			return run(ctx)
		},
		verify: func() {
			r.wantSourceIntact()
			must(r.t, convertToRaw(r.t.Context(), "qcow2", file, raw))
			r.wantAndRemove(raw, r.now)
		},
	}, "source", "folder")
}

func (r *diskErrorRig) restores() []sweptService {
	order := api.RestoreBackup{Image: sweptImage, From: r.disks[1].folder}
	asNew := func(ctx context.Context) error {
		order := order
		order.As = "Volume1/restored"
		_, err := r.client().RestoreBackup(ctx, order)
		return err
	}
	beside := sweptService{name: "restore", run: asNew, repeat: r.replacing("restored", nil, asNew), verify: func() {
		r.wantSourceIntact()
		r.disks[0].wantFile(r.t, "restored", r.before)
	}}
	return append(onBothDisks(beside, "volume", "folder"), r.restoreInPlace(order))
}

func (r *diskErrorRig) restoreInPlace(order api.RestoreBackup) sweptService {
	var unsure bool // the restore has not vouched for the snapshot of the replaced content
	run := func(ctx context.Context) error {
		done, err := r.client().RestoreInPlace(ctx, api.RestoreInPlace{RestoreBackup: order})
		unsure = err != nil || len(done.Warnings) > 0
		return err
	}
	return sweptService{
		name: "restore-in-place", run: run, repeat: r.replacing(sweptPath, r.now, run),
		afterPowerCut: func() {
			if r.format == api.FormatCopyBeforeWrite { // the plain kernel cannot read it yet
				r.start()
				_, err := r.client().ConvertSnapshots(r.t.Context(), "Volume1")
				must(r.t, err)
				r.stop()
			} else if unsure { // the next coordinator must finish it
				r.start()
				r.awaitSnapshots()
				r.stop()
			}
		},
		verify: func() {
			r.disks[0].wantFile(r.t, sweptPath, r.before)
			r.wantSnapshotOf(r.now)
		},
	}
}

// wantSnapshotOf fails unless a snapshot of the image has this content.
func (r *diskErrorRig) wantSnapshotOf(want []byte) {
	files, err := filepath.Glob(filepath.Join(r.disks[0].folder, snapshotFolder, "*", sweptPath))
	must(r.t, err)
	for _, file := range files {
		got, err := os.ReadFile(file)
		must(r.t, err)
		if bytes.Equal(got, want) {
			return
		}
	}
	r.t.Errorf("the replaced content is in none of %q", files)
}

// prepareReplica sends a first point to a second node.
func (r *diskErrorRig) prepareReplica() {
	far := r.addNode()
	r.addVolume(far, r.disks[1])
	r.nodes[0].pairAs("near", far, "Volume1/dr")
	r.nodes[0].createReplica(pausedReplica())
	r.nodes[0].runReplica()
}

func (r *diskErrorRig) replications() []sweptService {
	var clone string
	far := r.nodes[1]
	run := func(ctx context.Context) error {
		_, err := r.client().RunReplica(ctx, "vm")
		return err
	}
	cloneNewest := func(ctx context.Context) string {
		test, err := far.client.TestReplica(ctx, "vm", api.TestReplica{})
		must(r.t, err)
		return strings.TrimPrefix(test.Images[0], "Volume1/")
	}
	return onBothDisks(sweptService{
		name: "replication",
		run:  run,
		repeat: func(ctx context.Context) error {
			r.wantEitherPoint(r.readThroughVolume(far, cloneNewest(ctx)))
			must(r.t, far.client.EndReplicaTest(ctx, "vm", false))
			return run(ctx)
		},
		afterPowerCut: func() {
			far.start()
			clone = cloneNewest(r.t.Context())
			far.stop()
		},
		verify: func() {
			r.wantSourceIntact()
			r.disks[1].wantFile(r.t, clone, r.now)
		},
	}, "primary", "standby")
}

// requestSample has the number of one request for some kinds.
type requestSample map[faultdisk.Request]int

// selection implements faultdisk.Selection.
func (s requestSample) selection(kind faultdisk.Request) iter.Seq[int] {
	return func(yield func(int) bool) { _ = s[kind] > 0 && yield(s[kind]) }
}

// requestSamples has the requests that fail in the short run, by operation.
var requestSamples = map[string]requestSample{
	"move-source":         {faultdisk.Read: 8},
	"move-destination":    {faultdisk.Write: 5, faultdisk.Flush: 5},
	"import":              {faultdisk.Write: 10, faultdisk.Flush: 2},
	"export":              {faultdisk.Read: 4},
	"backup-source":       {faultdisk.Read: 8},
	"backup-folder":       {faultdisk.Write: 5, faultdisk.Flush: 4},
	"restore-volume":      {faultdisk.Write: 10, faultdisk.Flush: 2},
	"restore-folder":      {faultdisk.Read: 2},
	"restore-in-place":    {faultdisk.Read: 12},
	"replication-primary": {faultdisk.Read: 4},
	"replication-standby": {faultdisk.Read: 2, faultdisk.Write: 3, faultdisk.Flush: 2},
}

// sweepServices fails single reads, writes and flushes under services that copy images. An operation must give the
// right result, or an error after which a repeat gives the right result. The plain kernel and qemu-img read the results
// after a power cut. With LUNAR_LONG each request fails in turn, and otherwise a fixed sample.
func sweepServices(
	t *testing.T, format api.SnapshotFormat, prepare func(*diskErrorRig), operations func(*diskErrorRig) []sweptService,
) {
	r := newDiskErrorRig(t, format, prepare)
	for _, op := range operations(r) {
		selection := requestSamples[op.name].selection
		complete := os.Getenv("LUNAR_LONG") != ""
		if complete {
			selection = faultdisk.EveryRequest
		}
		t.Run(op.name, func(t *testing.T) { r.sweep(t, &op, selection, !complete) })
	}
}

func TestMoveUnderDiskErrors(t *testing.T) {
	loopdev.NeedsDirect(t)
	sweepServices(t, api.FormatReflink, (*diskErrorRig).prepareMove, (*diskErrorRig).moves)
}

func TestTransferUnderDiskErrors(t *testing.T) {
	loopdev.NeedsDirect(t)
	sweepServices(t, api.FormatReflink, func(*diskErrorRig) {}, (*diskErrorRig).transfers)
}

func TestBackupUnderDiskErrors(t *testing.T) {
	loopdev.NeedsDirect(t)
	sweepServices(t, api.FormatReflink, (*diskErrorRig).prepareBackup, (*diskErrorRig).backups)
}

func TestRestoreUnderDiskErrors(t *testing.T) {
	loopdev.NeedsDirect(t)
	sweepServices(t, api.FormatReflink, (*diskErrorRig).prepareBackup, (*diskErrorRig).restores)
}

func TestReplicationUnderDiskErrors(t *testing.T) {
	loopdev.NeedsDirect(t)
	sweepServices(t, api.FormatReflink, (*diskErrorRig).prepareReplica, (*diskErrorRig).replications)
}

func TestMoveOfChainsUnderDiskErrors(t *testing.T) {
	loopdev.NeedsDirect(t)
	sweepServices(t, api.FormatCopyBeforeWrite, (*diskErrorRig).prepareMove, (*diskErrorRig).moves)
}

func TestBackupOfChainsUnderDiskErrors(t *testing.T) {
	loopdev.NeedsDirect(t)
	sweepServices(t, api.FormatCopyBeforeWrite, (*diskErrorRig).prepareBackup, (*diskErrorRig).backups)
}

func TestRestoreOfChainsUnderDiskErrors(t *testing.T) {
	loopdev.NeedsDirect(t)
	sweepServices(t, api.FormatCopyBeforeWrite, (*diskErrorRig).prepareBackup, (*diskErrorRig).restores)
}

func TestReplicationOfChainsUnderDiskErrors(t *testing.T) {
	loopdev.NeedsDirect(t)
	sweepServices(t, api.FormatCopyBeforeWrite, (*diskErrorRig).prepareReplica, (*diskErrorRig).replications)
}

// Background work has an image open, and its read waits for a coordinator, when the node stops.
func TestStopUnderDiskErrors(t *testing.T) {
	loopdev.NeedsDirect(t)
	r := newDiskErrorRig(t, api.FormatReflink, func(*diskErrorRig) {})
	r.start()
	b := r.nodes[0]
	var im *volume.Image
	must(t, b.withAttachment(func(att *volumes.Attachment) (err error) {
		im, err = att.IO.OpenImage(t.Context(), sweptPath)
		return err
	}))
	r.disks[0].CutPower(t)
	read := make(chan error, 1)
	go func() {
		_, err := im.ReadAt(make([]byte, sweptBlock), 0)
		time.Sleep(100 * time.Millisecond) // a holder takes a while to close its image
		_ = im.Close(t.Context())          // no coordinator answers
		read <- err
	}()
	eventually.True(t, "the end of the term", func() bool {
		return !b.daemon.parts.failover.Coordinates(b.daemon.parts.volumes.All()[0])
	})
	r.stop()
	if err := <-read; !errors.Is(err, volume.ErrClosed) {
		t.Errorf("the waiting read returns %v", err)
	}
}
