package mirror

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"testing"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/mirror/raid"
	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/md"
	"lunar/internal/eventually"
)

// newZeroedCopy creates a copy on a disk that has old data at usedAt.
func newZeroedCopy(t *testing.T, order NewCopy, usedAt int64) *device.Device {
	disk, err := device.Open(loopdev.Scratch(t, order.Metadata.DiskSize, loopdev.Options{Buffered: true}).Path)
	must(t, err)
	t.Cleanup(func() { must(t, disk.Close()) })
	writeMark(t, disk, usedAt)
	order.Disk.Path = disk.Path
	order.Zero = true
	zeroed, err := writeCopy(t.Context(), &order)
	if !zeroed || err != nil {
		t.Fatalf("zeroed: %v, %v", zeroed, err)
	}
	must(t, disk.InUse())
	return disk
}

func writeMark(t *testing.T, disk *device.Device, at int64) {
	_, err := disk.WriteAt(append(device.AlignedBuffer(4096)[:0], bytes.Repeat([]byte{1}, 4096)...), at)
	must(t, errors.Join(err, disk.StopWriting()))
}

// differentMiB returns the offsets of the MiB in which two disks differ.
func differentMiB(t *testing.T, a, b io.ReaderAt, size int64) (offsets []int64) {
	here, there := device.AlignedBuffer(1<<20), device.AlignedBuffer(1<<20)
	for at := int64(0); at < size; at += 1 << 20 {
		_, err := a.ReadAt(here, at)
		must(t, err)
		_, err = b.ReadAt(there, at)
		must(t, err)
		if !bytes.Equal(here, there) {
			offsets = append(offsets, at)
		}
	}
	return offsets
}

func TestZeroedDisksResyncOnlyWhatMkfsHasWritten(t *testing.T) {
	loopdev.NeedsDirect(t)
	must(t, CheckKernel(t.Context()))
	const diskSize, unusedAt = 320 << 20, 40 << 20
	m := records.Mirror{Size: md.DataSize(diskSize), Copies: []records.MirrorCopy{
		{Node: "a", DiskID: 1, DiskSize: diskSize}, {Node: "b", DiskID: 2, DiskSize: diskSize},
	}}
	metadata := raid.Create("v", &m, false)
	a := newZeroedCopy(t, NewCopy{Metadata: metadata[0], Format: "xfs"}, unusedAt+8<<20)
	b := newZeroedCopy(t, NewCopy{Metadata: metadata[1]}, unusedAt+16<<20)
	writeMark(t, b, unusedAt) // only a full resync would overwrite it

	var legs []*os.File
	for i, disk := range []*device.Device{a, b} {
		metadata[i].VolumeID = m.Copies[i].Node // names the mapping
		leg, err := openPlainLeg(disk, metadata[i])
		must(t, err)
		defer leg.Close()
		legs = append(legs, leg)
	}
	array := md.ArrayOf("v")
	must(t, array.Assemble(t.Context(), md.Leg{Path: legs[0].Name()}))
	defer func() { must(t, array.Stop(context.WithoutCancel(t.Context()))) }()
	must(t, array.Add(md.Leg{Path: legs[1].Name()}, md.ByBitmap))
	eventually.True(t, "the end of the resync", func() bool {
		s, err := array.Status()
		must(t, err)
		return s.Members[0].State == md.InSync && s.Members[1].State == md.InSync
	})
	if got := differentMiB(t, a, b, m.Size); len(got) != 1 || got[0] != unusedAt {
		t.Errorf("the copies differ at %v, want only at %d", got, unusedAt)
	}
	if info, err := describeDisk(b); err != nil || info.UUID == "" || info.DiskID != 2 {
		t.Errorf("the second disk is %+v: %v", info, err)
	}
}
