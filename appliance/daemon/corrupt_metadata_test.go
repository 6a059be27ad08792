package daemon

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/datapath/device/loopdev"
)

var referenceCountLeaf = []string{"path /pool", "dblock 0", "agf", "addr refcntroot", "addr ptrs[2]"}

// sectorOf returns the first sector of the first disk's metadata block to which the xfs_db commands go.
func (r *diskErrorRig) sectorOf(commands []string) (sector int64) {
	args := []string{"-r"}
	for _, c := range commands {
		args = append(args, "-c", c)
	}
	out, err := exec.Command("xfs_db", append(args, "-c", "daddr", r.disks[0].Path)...).CombinedOutput()
	must(r.t, err)
	if _, err := fmt.Sscanf(string(out), "current daddr is %d", &sector); err != nil {
		r.t.Fatalf("xfs_db: %s", out)
	}
	return sector
}

// flipBitIn changes a bit in the unused end of a metadata block of the first disk, so that only its checksum is wrong.
// The xfs_db commands go to that block.
func (r *diskErrorRig) flipBitIn(commands []string) (flipBack func()) {
	sector := r.sectorOf(commands)
	flip := func() {
		f, err := os.OpenFile(r.disks[0].File, os.O_RDWR, 0)
		must(r.t, err)
		defer f.Close()
		last, at := make([]byte, 1), sector*512+sweptBlock-1
		_, err = f.ReadAt(last, at)
		must(r.t, err)
		last[0] ^= 1
		_, err = f.WriteAt(last, at)
		must(r.t, err)
	}
	flip()
	return flip
}

// A metadata block has a wrong checksum, and all data is sound. Linux 6.1 hides that error from FIEMAP if the block
// holds reference counts. Moves and backups must name the damage, and keep the source.
func TestCorruptMetadataBlock(t *testing.T) {
	loopdev.NeedsDirect(t)
	r := newDiskErrorRig(t, api.FormatReflink, (*diskErrorRig).prepareMove)
	operations := map[string]func(context.Context) error{
		"move": func(ctx context.Context) error { return r.move(ctx, true) },
		"backup": func(ctx context.Context) error {
			_, err := r.backUpTo(ctx, t.TempDir())
			return err
		},
	}
	for block, commands := range map[string][]string{
		"extent tree":      {"path /" + sweptPath, "addr u3.bmbt.ptrs[1]"},
		"reference counts": referenceCountLeaf,
	} {
		for name, run := range operations {
			r.rollBack()
			repair := r.flipBitIn(commands)
			r.start()
			ctx, cancel := context.WithTimeout(t.Context(), minWait)
			err := run(ctx)
			cancel()
			t.Logf("%s, %s: %v", name, block, err)
			if err == nil || !strings.Contains(err.Error(), "volume repair") {
				t.Errorf("%s with a corrupt block of the %s: %v", name, block, err)
			}
			r.stop()
			repair()
			r.verify(&sweptService{verify: r.wantSourceIntact})
		}
	}
}

// tearMetadataBlock leaves the first disk as a power cut would in the middle of the writeback of a block: the log has a
// change, and only the first sector of a changed block is new.
func (r *diskErrorRig) tearMetadataBlock() {
	d := r.disks[0]
	d.mount(r.t)
	r.fillImage(5, 1, 0)
	image := r.openFile(sweptPath)
	must(r.t, errors.Join(image.Sync(), image.Close()))
	d.Save(r.t)
	d.unmount(r.t)
	first, at := make([]byte, 512), r.sectorOf(referenceCountLeaf)*512
	f, err := os.OpenFile(d.File, os.O_RDWR, 0)
	must(r.t, err)
	defer f.Close()
	_, err = f.ReadAt(first, at)
	must(r.t, err)
	d.RollBack(r.t)
	_, err = f.WriteAt(first, at)
	must(r.t, err)
}

// XFS cannot replay its log over a torn metadata block. A forced repair discards the log, and the volume mounts.
func TestTornMetadataBlock(t *testing.T) {
	loopdev.NeedsDirect(t)
	r := newDiskErrorRig(t, api.FormatReflink, func(*diskErrorRig) {})
	r.tearMetadataBlock()
	err := unix.Mount(r.disks[0].Path, r.disks[0].folder, "xfs", 0, "")
	r.disks[0].mounted = err == nil
	if !errors.Is(err, unix.EUCLEAN) && !errors.Is(err, unix.EBADMSG) {
		t.Fatalf("the mount returns %v", err)
	}
	repair := api.Repair{Force: true, Wait: true}
	_, err = r.nodes[0].start().RepairVolume(t.Context(), "Volume1", repair, func(api.RepairStep) {})
	must(t, err)
	r.awaitVolumes()
	r.stop()
	r.verify(&sweptService{verify: r.wantSourceIntact})
}
