package agedxfs

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"lunar/datapath/device/loopdev"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// run runs a script with the device as $1 and an empty folder as $2. The script's mounts end with it.
func run(t *testing.T, device, script string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), "unshare", "--mount", "sh", "-ec", script, "sh", device, t.TempDir()).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
	return string(out)
}

func runMounted(t *testing.T, device, script string) string {
	t.Helper()
	return run(t, device, `mount -t xfs "$1" "$2"; (cd "$2"; `+script+`); umount "$2"`)
}

func edit(t *testing.T, device string, change func(*Disk) error) {
	t.Helper()
	file, err := os.OpenFile(device, os.O_RDWR|os.O_EXCL, 0)
	must(t, err)
	defer func() { must(t, errors.Join(file.Sync(), file.Close())) }()
	disk, err := Open(file)
	must(t, err)
	must(t, change(disk))
}

// An image whose fresh map is a tree already, and its clone, get maps of three levels. xfs_repair and the kernel accept
// them, also after the pool is deleted and the clone is truncated.
func TestScatteredFilesAreValid(t *testing.T) {
	const size, unit = 256 << 30, 4 << 20
	device := loopdev.Scratch(t, 300<<30, loopdev.Options{}).Path
	run(t, device, `mkfs.xfs -q -l size=64m -m reflink=1,rmapbt=0 "$1"`)
	runMounted(t, device, fmt.Sprintf("fallocate -l %d pool; fallocate -l %d image", PoolSize(2, size/unit), size))
	edit(t, device, func(d *Disk) error { return d.MarkWritten(t.Context(), "image") })
	runMounted(t, device, "cp --reflink=always image clone")
	var extents int
	edit(t, device, func(d *Disk) (err error) {
		if _, err := d.Scatter(t.Context(), "pool", unit, "missing"); err == nil {
			t.Error("a missing file was scattered")
		}
		extents, err = d.Scatter(t.Context(), "pool", unit, "image", "clone")
		return err
	})
	if extents < size/unit || extents > size/unit+16 {
		t.Errorf("%d extents, want about %d", extents, size/unit)
	}
	run(t, device, `xfs_repair -n "$1"`)

	out := runMounted(t, device, "xfs_io -c stat image clone; filefrag -v image; rm pool; truncate -s 255G clone")
	if n := strings.Count(out, fmt.Sprintf("fsxattr.nextents = %d\n", extents)); n != 2 {
		t.Errorf("%d of 2 files have %d extents", n, extents)
	}
	if n := strings.Count(out, "shared"); n != extents || strings.Contains(out, "unwritten") {
		t.Errorf("%d of %d extents are shared, or some are unwritten", n, extents)
	}
	run(t, device, `xfs_repair -n "$1"`)
}
