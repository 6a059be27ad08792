package diskfile

import (
	"bytes"
	"context"
	"slices"
	"testing"

	"github.com/ulikunitz/xz"
)

// recordingFolder notes the names that are asked for.
type recordingFolder struct {
	fileSet
	asked []string
}

func (r *recordingFolder) Open(name string) (File, error) {
	r.asked = append(r.asked, name)
	return r.fileSet.Open(name)
}

// FuzzZstdWindow puts any bytes behind a frame that needs a window of 16 MiB, and in front of it.
func FuzzZstdWindow(f *testing.F) {
	const frame = "\x28\xb5\x2f\xfd\x00\x70\x01\x00\x00" // its only block is empty
	f.Add([]byte(frame))
	f.Add([]byte("\x50\x2a\x4d\x18\x02\x00\x00\x00ab"))
	f.Fuzz(func(t *testing.T, other []byte) {
		largest := func(parts ...[]byte) uint64 {
			return largestZstdWindow(t.Context(), memoryContent(slices.Concat(parts...)))
		}
		if got, want := largest([]byte(frame), other), max(16<<20, largest(other)); got != want {
			t.Errorf("a window of %d, want %d", got, want)
		}
		if largest(other, []byte(frame)) < largest(other) {
			t.Error("a later frame lowers the window")
		}
	})
}

// FuzzOpen takes a file through all that unwraps it, beside an extent and a manifest.
func FuzzOpen(f *testing.F) {
	disk := make([]byte, 2*sector)
	export := fileSet{"vm.ovf": ovfText("vm-1.img"), "vm-1.img": disk}.withManifest()
	var packed bytes.Buffer
	w, err := xz.WriterConfig{DictCap: 4096}.NewWriter(&packed)
	must(f, err)
	_, _ = w.Write(disk)
	must(f, w.Close())
	f.Add(export.archive(f), disk)
	f.Add(packed.Bytes(), disk)
	f.Add(slices.Concat(packed.Bytes(), []byte("trailer")), disk)
	f.Add(ovfText("vm-s001.vmdk"), export["vm.mf"])
	f.Add(descriptorText("custom", `RW 2 SPARSE "vm-s001.vmdk"`, "RW 1 ZERO"), streamVMDK(disk, true))
	f.Fuzz(func(t *testing.T, main, sibling []byte) {
		folder := &recordingFolder{fileSet: fileSet{"vm.vmdk": main, "vm-s001.vmdk": sibling, "vm.mf": sibling}}
		j := &importJob{ImportRequest: ImportRequest{Path: "vm.vmdk", Folder: folder}, tried: true}
		j.Free = func(context.Context) (int64, error) { return 1 << 20, nil }
		disks, _ := j.open(t.Context())
		for _, name := range folder.asked {
			if !isPlainName(name) {
				t.Errorf("%q was opened", name)
			}
		}
		for _, d := range disks {
			if _, err := d.content.read(max(0, d.content.size-headSize), headSize); err != nil {
				t.Errorf("a disk that has passed cannot be read: %v", err)
			}
		}
	})
}

func FuzzParseDescriptor(f *testing.F) {
	f.Add(string(descriptorText("vmfs", `RW 8 VMFS "d-flat.vmdk" 1`)))
	f.Fuzz(func(t *testing.T, text string) {
		d, err := parseDescriptor("x", text)
		if err == nil && (len(d.extents) == 0 ||
			slices.ContainsFunc(d.extents, func(e vmdkExtent) bool { return e.size < 0 || e.at < 0 })) {
			t.Errorf("%+v", d)
		}
	})
}

func FuzzParseOVF(f *testing.F) {
	f.Add(string(ovfText("a.vmdk", "")))
	f.Fuzz(func(t *testing.T, text string) {
		disks, _ := parseOVF("x", text)
		if slices.ContainsFunc(disks, func(d ovfDisk) bool { return d.href != "" && !isPlainPath(d.href) }) {
			t.Errorf("%+v", disks)
		}
	})
}

func FuzzParseManifest(f *testing.F) {
	f.Add(string(fileSet{"x": nil}.withManifest()["vm.mf"]))
	f.Fuzz(func(t *testing.T, text string) {
		if m, err := parseManifest("x", text); err == nil {
			_, _ = m.verify(t.Context(), memoryContent(nil)) // each checksum has an algorithm
		}
	})
}

// FuzzTables changes some bytes of a sound image, which random ones hardly ever make.
func FuzzTables(f *testing.F) {
	f.Add(uint32(vmdkGrainSize), []byte{0})
	f.Add(uint32(vhdxRegions+8), []byte{0xff})
	var images [][]byte
	f.Fuzz(func(t *testing.T, at uint32, patch []byte) {
		if find(t); images == nil {
			disk := sampleDisk(1)
			for _, options := range []string{"qcow2 -c", "qcow2 -o extended_l2=on", "vdi", "vpc", "vmdk"} {
				images = append(images, encoded(t, disk, "d", options)["d"])
			}
			images = append(images, largeSectorVHDX(t, disk), streamVMDK(disk, false))
		}
		for _, p := range images {
			changed := p[int(at)%len(p):]
			changed = changed[:min(len(changed), len(patch))]
			was := bytes.Clone(changed)
			copy(changed, patch)
			_, _ = inspect(memoryContent(p), "")
			copy(changed, was)
		}
	})
}
