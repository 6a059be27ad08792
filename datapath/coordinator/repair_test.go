package coordinator_test

import (
	"bytes"
	"context"
	"errors"
	"os/exec"
	"strings"
	"testing"
	"time"

	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/internal/bars"
)

// damage corrupts the file system's free counts, as a flipped bit would.
func damage(t testing.TB, fs filesystem.Type, d *device.Device) {
	t.Helper()
	cmd := exec.Command("debugfs", "-w", "-R", "set_bg 0 free_blocks_count 7", d.Path)
	if fs == filesystem.XFS {
		cmd = exec.Command("xfs_db", "-x", "-c", "agf 0", "-c", "write -d freeblks 17", "-c", "agi 0", "-c", "write -d freecount 3", d.Path)
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

// Damage is found and repaired, and the images keep their content.
func TestCheckFindsAndMendRepairs(t *testing.T) {
	for _, fs := range fileSystems {
		t.Run(string(fs), func(t *testing.T) {
			d := format(t, fs, 400<<20, loopdev.Options{})
			v := mountAt(t, d, 1)
			o := v.image(t, "a", 4*mib)
			o.write(t, pattern(4*mib, 1), 0)
			if _, err := filesystem.Check(ctx, d, func(string) {}); !errors.Is(err, device.ErrInUse) {
				t.Fatalf("a mounted volume: %v", err)
			}
			if err := v.Handover(ctx); err != nil {
				t.Fatal(err)
			}
			var steps []string
			told := func(s string) { steps = append(steps, s) }
			found, err := filesystem.Check(ctx, d, told)
			if err != nil || found.Damaged {
				t.Fatalf("a sound volume: %+v, %v", found, err)
			}
			damage(t, fs, d)
			if found, err = filesystem.Check(ctx, d, told); err != nil || !found.Damaged || len(found.Lines) == 0 {
				t.Fatalf("a damaged volume: %+v, %v", found, err)
			}
			t.Logf("%q", found.Lines)
			if found, err = filesystem.Repair(ctx, d, false, told); err != nil {
				t.Fatalf("%+v, %v", found, err)
			}
			if found, err = filesystem.Check(ctx, d, told); err != nil || found.Damaged {
				t.Fatalf("a repaired volume: %+v, %v", found, err)
			}
			if len(steps) < 10 || !strings.HasPrefix(steps[0], "P") {
				t.Errorf("%q", steps)
			}
			again := mountAt(t, d, 2).attach(t, "a")
			if !bytes.Equal(again.read(t, 0, 4*mib), pattern(4*mib, 1)) {
				t.Error("an image has another content")
			}
		})
	}
}

// A check ends with its context. A repair without force refuses a dirty log.
func TestCheckIsEndedAndLogsAreKept(t *testing.T) {
	d := format(t, filesystem.XFS, 400<<20, loopdev.Options{})
	short, cancel := context.WithCancel(ctx)
	began := time.Now()
	_, err := filesystem.Check(short, d, func(string) { cancel() })
	if !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	bars.Promise(t, "the end of the check", time.Since(began), 10*time.Second)
	v := mountAt(t, d, 1)
	v.image(t, "a", mib).write(t, pattern(mib, 1), 0)
	if err := v.Shutdown(); err != nil {
		t.Fatal(err)
	}
	_ = v.Handover(ctx)
	if _, err := filesystem.Repair(ctx, d, false, func(string) {}); !errors.Is(err, filesystem.ErrDirtyLog) {
		t.Fatal(err)
	}
	if err := filesystem.Replay(ctx, d, false); err != nil {
		t.Fatal(err)
	}
	if _, err := filesystem.Repair(ctx, d, false, func(string) {}); err != nil {
		t.Fatal(err)
	}
	o := mountAt(t, d, 2).attach(t, "a")
	if !bytes.Equal(o.read(t, 0, mib), pattern(mib, 1)) {
		t.Error("what was acknowledged is gone")
	}
}

// e2fsck replays a log itself, before anything else.
func TestMendReplaysTheLogOfExt4(t *testing.T) {
	d := format(t, filesystem.Ext4, 400<<20, loopdev.Options{})
	v := mountAt(t, d, 1)
	v.image(t, "a", mib).write(t, pattern(mib, 1), 0)
	if err := v.Shutdown(); err != nil {
		t.Fatal(err)
	}
	_ = v.Handover(ctx)
	if found, err := filesystem.Repair(ctx, d, false, func(string) {}); err != nil {
		t.Fatalf("%+v, %v", found, err)
	}
	o := mountAt(t, d, 2).attach(t, "a")
	if !bytes.Equal(o.read(t, 0, mib), pattern(mib, 1)) {
		t.Error("what was acknowledged is gone")
	}
}

// A repair that is cancelled at any step releases the device, and the next one completes it.
func TestMendIsEnded(t *testing.T) {
	for _, fs := range fileSystems {
		t.Run(string(fs), func(t *testing.T) {
			d := format(t, fs, 400<<20, loopdev.Options{})
			damage(t, fs, d)
			for last := 1; ; last++ {
				short, cancel := context.WithCancel(ctx)
				steps := 0
				_, err := filesystem.Repair(short, d, false, func(string) {
					if steps++; steps == last {
						cancel()
					}
				})
				cancel()
				if err == nil {
					break
				}
				if !errors.Is(err, context.Canceled) {
					t.Fatalf("ended at step %d: %v", last, err)
				}
			}
			if found, err := filesystem.Check(ctx, d, func(string) {}); err != nil || found.Damaged {
				t.Fatalf("%+v, %v", found, err)
			}
		})
	}
}
