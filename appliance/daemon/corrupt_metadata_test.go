package daemon

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"lunar/datapath/device/loopdev"
)

// flipBitIn changes a bit in the unused end of a metadata block of the first disk, so that only its checksum is wrong.
// The xfs_db commands go to that block.
func (r *diskErrorRig) flipBitIn(commands []string) (flipBack func()) {
	args := []string{"-r"}
	for _, c := range commands {
		args = append(args, "-c", c)
	}
	out, err := exec.Command("xfs_db", append(args, "-c", "daddr", r.disks[0].Path)...).CombinedOutput()
	must(r.t, err)
	var sector int64
	if _, err := fmt.Sscanf(string(out), "current daddr is %d", &sector); err != nil {
		r.t.Fatalf("xfs_db: %s", out)
	}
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
	r := newDiskErrorRig(t, (*diskErrorRig).prepareMove)
	operations := map[string]func(context.Context) error{
		"move": func(ctx context.Context) error { return r.move(ctx, true) },
		"backup": func(ctx context.Context) error {
			_, err := r.backUpTo(ctx, t.TempDir())
			return err
		},
	}
	for block, commands := range map[string][]string{
		"extent tree":      {"path /" + sweptPath, "addr u3.bmbt.ptrs[1]"},
		"reference counts": {"path /pool", "dblock 0", "agf", "addr refcntroot", "addr ptrs[2]"},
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
