package filesystem

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
	"lunar/datapath/device/faultdisk"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem/agedxfs"
	"lunar/datapath/layout"
	"lunar/internal/eventually"
)

func TestMain(m *testing.M) {
	faultdisk.Main()
	os.Exit(m.Run())
}

const agedSize = 200 << 20 // of the file "aged", which has an extent for each block

// agedVolume is an XFS with the files "aged" and "folder/small". The folder is in another allocation group.
type agedVolume struct {
	t       *testing.T
	dev     *device.Device
	extents int64 // of the aged file
}

func newAgedVolume(t *testing.T, path string, size int64) *agedVolume {
	t.Helper()
	dev, err := device.Open(path)
	check(t, err)
	t.Cleanup(func() { check(t, dev.Close()) })
	check(t, Format(t.Context(), dev, FormatOptions{}))
	v := &agedVolume{t: t, dev: dev}
	m := v.mount()
	check(t, m.MkdirAll("folder"))
	sizes := map[string]int64{"aged": size, "pool": agedxfs.PoolSize(1, size/4096), "folder/small": 4096}
	for name, size := range sizes {
		f, err := m.Open(name, unix.O_CREAT|unix.O_RDWR, 0o600)
		check(t, err)
		check(t, errors.Join(unix.Fallocate(int(f.Fd()), 0, 0, size), f.Close()))
	}
	check(t, m.Unmount(t.Context(), false))
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	check(t, err)
	disk, err := agedxfs.Open(file)
	check(t, err)
	extents, err := disk.Scatter(t.Context(), "pool", 4096, "aged")
	check(t, errors.Join(err, file.Sync(), file.Close()))
	v.extents = int64(extents)
	return v
}

func newScratchAgedVolume(t *testing.T, size int64) *agedVolume {
	t.Helper()
	return newAgedVolume(t, loopdev.Scratch(t, faultdisk.Size, loopdev.Options{}).Path, size)
}

// mount mounts the volume until the test ends, unless the test unmounts it.
func (v *agedVolume) mount() *Mount {
	v.t.Helper()
	m, err := Open(v.dev, false)
	check(v.t, err)
	v.t.Cleanup(func() {
		if !m.closed {
			check(v.t, m.Unmount(context.WithoutCancel(v.t.Context()), true))
		}
	})
	return m
}

// damage runs commands of xfs_db on the unmounted volume, and returns their output.
func (v *agedVolume) damage(commands ...string) string {
	v.t.Helper()
	args := []string{"-x"}
	for _, c := range commands {
		args = append(args, "-c", c)
	}
	out, err := exec.CommandContext(v.t.Context(), "xfs_db", append(args, v.dev.Path)...).CombinedOutput()
	if err != nil {
		v.t.Fatalf("%v: %s", err, out)
	}
	return string(out)
}

// reads returns how many reads the device has completed.
func (v *agedVolume) reads() int64 {
	v.t.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/sys/block/%s/stat", filepath.Base(v.dev.Path)))
	check(v.t, err)
	n, err := strconv.ParseInt(strings.Fields(string(text))[0], 10, 64)
	check(v.t, err)
	return n
}

// The estimate counts all extents with a few reads, and predicts about as many reads as xfs_repair makes.
func TestEstimateCountsExtentsWithoutReadingMaps(t *testing.T) {
	v := newScratchAgedVolume(t, agedSize)
	m := v.mount()
	before := v.reads()
	e, err := m.EstimateCheck(t.Context())
	check(t, err)
	if reads := v.reads() - before; reads > 50 {
		t.Errorf("the estimate took %d reads; the map has about %d blocks", reads, v.extents/225)
	}
	if want := v.extents + 2; e.Extents != want { // the pool and the small file have one each
		t.Errorf("%d extents, want %d", e.Extents, want)
	}
	check(t, m.Unmount(t.Context(), false))

	before = v.reads()
	_, err = Check(t.Context(), v.dev, func(string) {})
	check(t, err)
	actual := v.reads() - before
	predicted := int64((e.Duration - times(e.Extents, e.ExtentTime)) / e.ReadLatency)
	t.Logf("%+v: %d reads predicted, %d made", e, predicted, actual)
	if predicted < actual/2 || predicted > 2*actual {
		t.Errorf("%d reads were predicted, and the check made %d", predicted, actual)
	}
}

// XFS holds an inode's lock while it reads the extent map. The estimate ends long before that read does.
func TestEstimateDoesNotWaitForExtentMap(t *testing.T) {
	const latency = 15 * time.Millisecond
	if os.Geteuid() != 0 {
		t.Skip("needs root: loop devices, mounts")
	}
	disk := faultdisk.New(t)
	v := newAgedVolume(t, disk.Path, agedSize)
	m := v.mount()
	f, err := m.Open("aged", unix.O_RDONLY, 0)
	check(t, err)
	defer func() { check(t, f.Close()) }()
	disk.Set(t, faultdisk.Faults{ReadLatency: latency})
	before := v.reads()
	loaded := make(chan error, 1)
	go func() {
		_, err := Extents(f, layout.Range{Len: 4096})
		loaded <- err
	}()
	eventually.True(t, "XFS reads the map", func() bool { return v.reads() > before+2 })
	e, err := m.EstimateCheck(t.Context())
	if reads, mapBlocks := v.reads()-before, v.extents/225; reads >= mapBlocks {
		t.Errorf("the estimate ended after %d reads, and the map has %d blocks", reads, mapBlocks)
	}
	disk.Set(t, faultdisk.Faults{})
	check(t, errors.Join(err, <-loaded))
	if e.Extents < v.extents || e.ReadLatency < latency || e.Duration < times(v.extents/225, latency) {
		t.Errorf("%+v, for %d extents and a latency of %v", e, v.extents, latency)
	}
}

// The counts of a damaged inode do not enter the estimate.
func TestEstimateIgnoresDamagedInode(t *testing.T) {
	for name, damage := range map[string]string{
		"wrong checksum":           "write -c core.nextents 40000",
		"more extents than blocks": "write -d core.nextents 2000000000",
	} {
		t.Run(name, func(t *testing.T) {
			v := newScratchAgedVolume(t, agedSize)
			v.damage("path /aged", damage)
			if e, err := v.mount().EstimateCheck(t.Context()); err != nil || e.Extents != 2 {
				t.Errorf("%+v, %v", e, err)
			}
		})
	}
}

func TestEstimateStopsOnRequest(t *testing.T) {
	v := newScratchAgedVolume(t, agedSize)
	m := v.mount()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := m.EstimateCheck(ctx); !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}

func TestFastestFault(t *testing.T) {
	const slow, emulated, native = 300 * time.Microsecond, 60 * time.Microsecond, time.Microsecond
	for name, c := range map[string]struct{ slowFor, usual, want, wantSpent time.Duration }{
		"slow at first":   {time.Second, emulated, emulated, maxFaultSpan},
		"slow throughout": {time.Hour, emulated, slow, maxFaultSpan},
		"real hardware":   {0, native, native, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				got, err := fastestFault(t.Context(), maxFaultSpan, func() (time.Duration, error) {
					took := c.usual
					if time.Since(began) < c.slowFor {
						took = slow
					}
					time.Sleep(took)
					return took, nil
				})
				if spent := time.Since(began); err != nil || got != c.want || spent > c.wantSpent+slow {
					t.Errorf("%v after %v, want %v after %v; error: %v", got, spent, c.want, c.wantSpent, err)
				}
			})
		})
	}
}

func FuzzSurveyParsers(f *testing.F) {
	f.Add([]byte("IN"+strings.Repeat("\xff", 510)), uint32(1000))
	f.Add([]byte("XAGF"+strings.Repeat("\x00", 508)), uint32(1000))
	f.Fuzz(func(t *testing.T, p []byte, blocks uint32) {
		for _, field := range []int{100, 216} { // a fuzzer cannot guess the checksums
			if len(p) >= field+4 {
				clear(p[field:][:4])
				binary.LittleEndian.PutUint32(p[field:], crc32.Checksum(p, crc32.MakeTable(crc32.Castagnoli)))
			}
			for _, n := range []int64{parseInodeExtents(p, uint64(blocks)), parseGroupTreeBlocks(p, blocks)} {
				if n < 0 || n > int64(blocks) {
					t.Errorf("%d, of %d blocks", n, blocks)
				}
			}
		}
	})
}
