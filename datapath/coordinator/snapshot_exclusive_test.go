package coordinator_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

func TestBlocksOfDeletedFilesDoNotCountAsShared(t *testing.T) {
	v := agedVolume(t, filesystem.XFS, plainFile)
	v.image(t, "small", mib).write(t, pattern(mib, 1), 0)
	v.takeSnapshot(t, "unrelated", "small")
	v.takeSnapshot(t, "a", "aged")
	v.takeSnapshot(t, "b", "aged")
	must(t, v.Delete(ctx, v.meta(), "aged"), v.AwaitDeletions())
	reader := v.openFile(t, protocol.SnapshotPath("a", "aged")) // keeps it in the trash
	defer reader.Close()
	must(t, v.DeleteSnapshot(ctx, v.meta(), "a", ""))
	var waits atomic.Int32
	v.at("awaiting trash", func() {
		waits.Add(1)
		reader.Close()
	})
	limited, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if found, err := v.HasExclusive(limited, "unrelated", ""); found || err != nil || waits.Load() > 0 {
		t.Errorf("an unrelated snapshot: %v, %v, after %d waits", found, err, waits.Load())
	}
	if found, err := v.HasExclusive(limited, "b", ""); !found || err != nil {
		t.Errorf("the last copy: %v, %v", found, err)
	}
}

// XFS frees a small file itself, in the background.
func TestBlocksOfASmallDeletedFileDoNotCountAsShared(t *testing.T) {
	v := scratch(t, filesystem.XFS)
	for round := range 10 {
		name := fmt.Sprint("s", round)
		im := v.image(t, name, mib)
		im.write(t, pattern(mib, 1), 0)
		v.takeSnapshot(t, name, name)
		must(t, v.Detach(ctx, im.call, im.id), v.Delete(ctx, v.meta(), name))
		if found, err := v.HasExclusive(ctx, name, ""); !found || err != nil {
			t.Fatalf("round %d: %v, %v", round, found, err)
		}
	}
}

func TestUnreadableSiblingDoesNotPreventTheCheck(t *testing.T) {
	v := scratch(t, filesystem.XFS)
	for _, name := range []string{"good", "bad"} {
		must(t, v.Create(ctx, v.meta(), name, protocol.CreateOptions{Size: mib}))
	}
	v.takeSnapshot(t, "s", "good", "bad")
	f := v.openFile(t, protocol.SnapshotPath("s", "bad"))
	var st unix.Stat_t
	must(t, unix.Fstat(int(f.Fd()), &st), f.Close(), v.Handover(ctx))
	must(t, runAll([]string{"xfs_db", "-x", "-c", fmt.Sprint("inode ", st.Ino), "-c", "write -c core.size 7", v.path}))
	v = mountAt(t, v.dev, 2)
	for path, readable := range map[string]bool{"good": true, "bad": false, "": false} {
		if found, err := v.HasExclusive(ctx, "s", path); found || (err == nil) != readable {
			t.Errorf("%q: %v, %v", path, found, err)
		}
	}
}
