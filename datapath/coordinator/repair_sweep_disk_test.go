package coordinator_test

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
	"lunar/datapath/device/faultdisk"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// memoryDisk is a sparse disk in memory, whose content is cheap to copy.
type memoryDisk struct {
	file *os.File
	dev  *device.Device
}

func newMemoryDisk(t *testing.T) *memoryDisk {
	fd, err := unix.MemfdCreate("disk", unix.MFD_CLOEXEC)
	must(t, err)
	d := &memoryDisk{file: os.NewFile(uintptr(fd), "disk")}
	must(t, d.file.Truncate(faultdisk.Size))
	loop, err := loopdev.Attach(filesystem.ProcPath(d.file), loopdev.Options{Buffered: true})
	must(t, err)
	t.Cleanup(func() { must(t, loop.Detach(), d.file.Close()) })
	d.dev = openDevice(t, loop.Path)
	return d
}

// diskCopy has the runs of a disk's blocks that are not all zeroes.
type diskCopy []diskRun

type diskRun struct {
	off  int64
	data []byte
}

func (d *memoryDisk) save(t *testing.T) (c diskCopy) {
	fd, zeroes := int(d.file.Fd()), make([]byte, sweepBlock)
	for off := int64(0); ; {
		start, err := unix.Seek(fd, off, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			return c
		}
		must(t, err)
		off, err = unix.Seek(fd, start, unix.SEEK_HOLE)
		must(t, err)
		data := make([]byte, off-start)
		_, err = d.file.ReadAt(data, start)
		must(t, err)
		for block := range slices.Chunk(data, sweepBlock) {
			switch n := len(c); {
			case bytes.Equal(block, zeroes):
			case n > 0 && c[n-1].off+int64(len(c[n-1].data)) == start:
				c[n-1].data = append(c[n-1].data, block...)
			default:
				c = append(c, diskRun{start, block})
			}
			start += sweepBlock
		}
	}
}

func (d *memoryDisk) restore(t *testing.T, c diskCopy) {
	must(t, d.file.Truncate(0))
	must(t, d.file.Truncate(faultdisk.Size))
	c.writeTo(t, d.file)
}

func (c diskCopy) writeTo(t *testing.T, f *os.File) {
	for _, run := range c {
		_, err := f.WriteAt(run.data, run.off)
		must(t, err)
	}
}

// metadataBlock is a piece of XFS's metadata that a trial destroys.
type metadataBlock struct {
	layout.Range
	kind  string
	owner string // the path of its file or folder, if it has one
}

func (b metadataBlock) String() string {
	return fmt.Sprintf("%s@%d:%s", b.kind, b.Off, strings.ReplaceAll(shortened(b.owner), "/", ","))
}

// Kinds of metadata that have no magic number of their own.
const (
	inodeBlockKind = "inodes"
	inodeKind      = "inode"
	logKind        = "log"
)

// metadataKinds describes the blocks of XFS version 5, which identify themselves and their owners.
var metadataKinds = []struct {
	kind, magic      string
	magicAt, ownerAt int
}{
	{"superblock", "XFSB", 0, 0}, {"agf", "XAGF", 0, 0}, {"agi", "XAGI", 0, 0}, {"agfl", "XAFL", 0, 0},
	{"bnobt", "AB3B", 0, 0}, {"cntbt", "AB3C", 0, 0}, {"inobt", "IAB3", 0, 0}, {"finobt", "FIB3", 0, 0},
	{"refcountbt", "R3FC", 0, 0}, {"bmapbt", "BMA3", 0, 56}, {"dirblock", "XDB3", 0, 40}, {"dirdata", "XDD3", 0, 40},
	{"dirleaf", "\x3d\xf1", 8, 48}, {"attrleaf", "\x3b\xee", 8, 48}, {inodeKind, "IN", 0, 152},
	{logKind, "\xfe\xed\xba\xbe", 0, 0},
}

// metadata finds each metadata block, and each sector that is an AG header or an inode in use. Of the log's records it
// returns the first, the middle and the last one.
func (c diskCopy) metadata(t *testing.T, files volumeFiles) (all []metadataBlock) {
	owners := map[uint64]string{}
	for _, f := range files {
		owners[f.inode] = f.paths[0]
	}
	super := c[0].data
	agBlocks, agShift := int64(binary.BigEndian.Uint32(super[84:])), super[124]
	logStart := int64(binary.BigEndian.Uint64(super[48:]))
	log := layout.Range{
		Off: (logStart>>agShift*agBlocks + logStart&(1<<agShift-1)) * sweepBlock,
		Len: int64(binary.BigEndian.Uint32(super[96:])) * sweepBlock,
	}
	var records []metadataBlock
	for _, run := range c {
		for at := int64(0); at < int64(len(run.data)); at += layout.Sector {
			sector := run.data[at:]
			b := identify(sector, run.off+at, owners)
			switch {
			case b.Overlaps(log):
				if b.kind == logKind && binary.BigEndian.Uint32(sector[12:]) > 0 { // it is no padding
					records = append(records, b)
				}
			case b.kind == inodeKind:
				if b.Off%sweepBlock == 0 {
					all = append(all, metadataBlock{Range: b.Align(sweepBlock), kind: inodeBlockKind})
				}
				if b.owner != "" {
					all = append(all, b)
				}
			case b.kind != "":
				all = append(all, b)
			}
		}
	}
	all = append(all, records[0], records[len(records)/2], records[len(records)-1])
	for _, k := range metadataKinds {
		if !slices.ContainsFunc(all, func(b metadataBlock) bool { return b.kind == k.kind }) {
			t.Fatal("the volume has no metadata of the kind", k.kind)
		}
	}
	return all
}

func identify(sector []byte, off int64, owners map[uint64]string) metadataBlock {
	b := metadataBlock{Range: layout.Range{Off: off, Len: layout.Sector}}
	for i, k := range metadataKinds {
		if !bytes.HasPrefix(sector[k.magicAt:], []byte(k.magic)) {
			continue
		}
		const agHeaders = 4
		if i >= agHeaders && k.kind != inodeKind && k.kind != logKind {
			if off%sweepBlock != 0 {
				continue
			}
			b.Len = sweepBlock
		}
		if b.kind = k.kind; k.ownerAt > 0 {
			b.owner = owners[binary.BigEndian.Uint64(sector[k.ownerAt:])]
		}
	}
	return b
}

// destroy overwrites a block with zeroes or with noise.
func (d *memoryDisk) destroy(t *testing.T, b metadataBlock, seed uint64) {
	content := make([]byte, b.Len)
	if rng := rand.New(rand.NewPCG(seed, uint64(b.Off))); rng.IntN(2) == 0 {
		for i := range content {
			content[i] = byte(rng.Uint32())
		}
	}
	_, err := d.file.WriteAt(content, b.Off)
	must(t, err)
}

// repair runs xfs_repair as an administrator would: it discards the log only if forced, or if no mount can replay it.
//
// Without -L, xfs_repair still formats a clean log if garbage in a block reads as a later log sequence number. That loses
// nothing. But it leaves the same metadata as a mount that wrote to the images and crashed, followed by xfs_repair -L.
func (d *memoryDisk) repair(t *testing.T, force bool) (discarded, formatted bool) {
	var out []byte
	run := func(args ...string) (err error) {
		out, err = exec.Command("xfs_repair", append(args, "-P", "-o", "bhash=1024", d.dev.Path)...).CombinedOutput()
		formatted = formatted || bytes.Contains(out, []byte("Format log to cycle"))
		return err
	}
	if !force {
		if run() == nil {
			return false, formatted
		}
		_ = filesystem.Replay(ctx, d.dev, true)
		must(t, d.dev.WaitUnused(ctx))
		if run() == nil {
			return false, formatted
		}
	}
	for range 2 { // one run may uncover more damage
		if run("-L") == nil {
			return true, true
		}
	}
	t.Skipf("xfs_repair cannot repair the volume: %s", out[max(0, len(out)-300):])
	return true, true
}

// volumeFile is a file or folder as the kernel shows it, without Lunar.
type volumeFile struct {
	paths      []string // those outside the hidden folder come first
	inode      uint64
	regular    bool
	extents    string // with the size
	attributes int    // the length of their names
	content    []byte // if it was asked for
}

// volumeFiles has the files and folders that can be read.
type volumeFiles map[protocol.ImageID]*volumeFile

func isHidden(p string) bool { return strings.HasPrefix(p+"/", filesystem.HiddenFolder+"/") }

// at returns the ID of the file at p, or 0.
func (files volumeFiles) at(p string) protocol.ImageID {
	for id, f := range files {
		if slices.Contains(f.paths, p) {
			return id
		}
	}
	return 0
}

// inspect mounts the disk without Lunar, and returns nil if that fails.
func (d *memoryDisk) inspect(t *testing.T, contents map[protocol.ImageID][]byte) volumeFiles {
	root, err := loopdev.Mount(d.dev.Path)
	if err != nil {
		return nil
	}
	files := listVolume(root, contents)
	must(t, root.Close(), d.dev.WaitUnused(ctx))
	return files
}

// listVolume also reads the files that have an entry in contents.
func listVolume(root *os.File, contents map[protocol.ImageID][]byte) volumeFiles {
	files := volumeFiles{}
	files.add(int(root.Fd()), ".", contents)
	for _, f := range files {
		rank := map[bool]int{true: 1}
		slices.SortFunc(f.paths, func(a, b string) int { return cmp.Compare(rank[isHidden(a)], rank[isHidden(b)]) })
	}
	return files
}

func (files volumeFiles) add(folder int, p string, contents map[protocol.ImageID][]byte) {
	fd, err := unix.Openat(folder, path.Base(p), unix.O_RDONLY|unix.O_NOATIME|unix.O_CLOEXEC, 0)
	if err != nil {
		return
	}
	f := os.NewFile(uintptr(fd), p)
	defer f.Close()
	var st unix.Stat_t
	about, err := filesystem.StatAt(fd, "", p)
	if err != nil || unix.Fstat(fd, &st) != nil {
		return
	}
	if known := files[about.ID]; known != nil {
		known.paths = append(known.paths, p)
		return
	}
	file := &volumeFile{paths: []string{p}, inode: st.Ino, regular: st.Mode&unix.S_IFMT == unix.S_IFREG}
	if file.attributes, err = unix.Flistxattr(fd, nil); err != nil {
		file.attributes = -1
	}
	if file.regular {
		_, wanted := contents[about.ID]
		err = file.readFrom(f, st.Size, wanted)
	} else {
		var entries []fs.DirEntry
		entries, err = f.ReadDir(-1)
		for _, e := range entries {
			files.add(fd, path.Join(p, e.Name()), contents)
		}
	}
	if err == nil {
		files[about.ID] = file
	}
}

func (file *volumeFile) readFrom(f *os.File, size int64, withContent bool) error {
	extents, err := filesystem.Extents(f, layout.Range{Len: size})
	if err != nil {
		return err
	}
	var text strings.Builder
	var end, deviceEnd int64
	for _, e := range slices.DeleteFunc(extents, func(e layout.Extent) bool { return e.State.Zero() }) {
		if e.FileOff != end || e.DevOff != deviceEnd { // sharing splits an extent
			fmt.Fprint(&text, end, e.FileOff, e.DevOff, ",")
		}
		end = e.End()
		deviceEnd = e.DevOff + e.Len
	}
	file.extents = fmt.Sprint(text.String(), end, size)
	if withContent {
		file.content = make([]byte, size)
		_, err = f.ReadAt(file.content, 0)
	}
	return err
}

// fillCompletely gives all free blocks to a new file.
func fillCompletely(p string) error {
	f, err := os.Create(p)
	if err != nil {
		return err
	}
	for off, size := int64(0), int64(64*mib); size >= sweepBlock; {
		if unix.Fallocate(int(f.Fd()), 0, off, size) == nil {
			off += size
		} else {
			size /= 2
		}
	}
	return f.Close()
}
