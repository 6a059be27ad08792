package diskfile

import (
	"bytes"
	"context"
	"crypto/sha512"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
)

func uploaded(name string, p []byte) ImportRequest {
	return ImportRequest{Path: name, Folder: fileSet{name: p}}
}

// expectContent is expectDisk without qemu-img: the unwrapped file must be want, with that warning.
func expectContent(t *testing.T, r ImportRequest, want []byte, warning string) {
	t.Helper()
	j := &importJob{ImportRequest: r, tried: true}
	defer j.close()
	disks, err := j.open(t.Context())
	if err != nil {
		t.Errorf("%s: %v", r.Path, err)
		return
	}
	got, _ := disks[0].content.read(0, disks[0].content.size)
	said := strings.Join(disks[0].warnings, "\n")
	if !bytes.Equal(got, want) || !strings.Contains(said, warning) || warning == "" && said != "" {
		t.Errorf("%s: %d bytes of %d, or others; %q, want %q", r.Path, len(got), len(want), said, warning)
	}
}

// tinyDisk has a partition that ends with its third sector.
func tinyDisk() []byte {
	disk := unlabeledDisk()
	clear(disk[:sector])
	putPartition(disk, 0x83, 1, 2)
	return disk
}

var compressors = []string{"gzip", "xz -0", "zstd", "bzip2"}

func TestTrailers(t *testing.T) {
	disk := tinyDisk()
	for _, command := range compressors {
		packed := piped(t, command, disk)
		for _, trailer := range [][]byte{[]byte("# a signature\x00\x22"), make([]byte, 10001)} {
			expectContent(t, uploaded(command, slices.Concat(packed, trailer)), disk,
				fmt.Sprintf("has %d bytes after", len(trailer)))
		}
	}
}

func TestDamagedStreamIsNoTrailer(t *testing.T) {
	disk := tinyDisk()
	padding := make([]byte, 101)
	for _, command := range compressors {
		packed := piped(t, command, disk)
		for name, parts := range map[string][][]byte{
			"changed signature":     {packed, {'x'}, packed[1:]},
			"cut signature":         {packed, packed[:1]},
			"gap between streams":   {packed, padding, packed},
			"cut stream":            {packed[:len(packed)-9], padding},
			"lost end of partition": {piped(t, command, disk[:2*sector]), padding},
			"no structure":          {piped(t, command, unlabeledDisk()), padding},
		} {
			j := &importJob{ImportRequest: uploaded("d.img", slices.Concat(parts...)), tried: true}
			if _, err := j.open(t.Context()); err == nil {
				t.Errorf("%s, %s: accepted", command, name)
			}
		}
	}
}

func TestOverstatedFileSize(t *testing.T) {
	find(t)
	disk := wholeDisk()
	ovf := bytes.Replace(ovfText("d.img"), []byte("ovf:href"), []byte(`ovf:size="25165824" ovf:href`), 1)
	request := func(p []byte) ImportRequest {
		return ImportRequest{Path: "vm.ovf", Folder: fileSet{"vm.ovf": ovf, "d.img": p}}
	}
	for _, format := range []string{"raw", "vpc -o force_size=on", "vpc -o force_size=on,subformat=fixed", "qcow2"} {
		p := encoded(t, disk, "d", format)["d"]
		expectContent(t, request(p), p, "structure is complete")
		expectRefusal(t, request(p[:len(p)-2*sector]), api.Failed, "copy it again")
	}
}

func TestDiskWithAnotherName(t *testing.T) {
	stream := streamVMDK(tinyDisk(), false)
	for name, p := range map[string][]byte{"disk-0.vmdk": stream, "6f1c2a34": tinyDisk()} {
		r := saved(t, "my vm.ovf", fileSet{"my vm.ovf": ovfText(name), name: p})
		expectContent(t, r, p, "")
		if os.Chown(filepath.Join(filepath.Dir(r.Path), name), 1234, 1234) == nil {
			expectRefusal(t, r, api.Refused, "same owner")
		}
	}
	r := saved(t, "vm.ovf", fileSet{"vm.ovf": ovfText("notes"), "notes": []byte("private")})
	r.Format = Raw
	expectRefusal(t, r, api.Refused, "not an exported disk")
}

func TestExportersHabits(t *testing.T) {
	disk := tinyDisk()
	files := fileSet{"vm.ovf": ovfText("d.img"), "d.img": disk}
	edited := func(old, text string) ImportRequest {
		ovf := bytes.Replace(files["vm.ovf"], []byte(old), []byte(text), 1)
		return ImportRequest{Path: "vm.ovf", Folder: files.with("vm.ovf", ovf)}
	}
	for _, note := range []string{"R&D", "&nbsp;", "\x1b\f", "&#x1;"} {
		expectContent(t, edited("Disks für", note), disk, "")
	}
	expectContent(t, edited(`"1.0"`, `"1.1"`), disk, "")
	expectRefusal(t, edited("<Disk ", "\x01Disk "), api.Failed, "damaged OVF")
	expectRefusal(t, edited("</Envelope>", ""), api.Failed, "the disk's own file")

	files["vm.mf"] = fmt.Appendf(nil, "SHA384(d.img)= %x\n", sha512.Sum384(disk))
	expectContent(t, uploaded("v7.ova", piped(t, "tar -c --format=v7 -C "+files.save(t)+" .", nil)), disk, "")
	box := fileSet{"box.img": disk, "metadata.json": []byte("{}"), "Vagrantfile": []byte("#")}
	expectContent(t, uploaded("a.box", piped(t, "gzip", box.archive(t))), disk, "not used: Vagrantfile, metadata.json")
}

func TestMistakesGetTheirAdvice(t *testing.T) {
	pieces := fileSet{"ova.xml": []byte("<value/>"), "Ref:7/00000000": tinyDisk()}.archive(t)
	for _, tt := range [][3]string{
		{"export", string(pieces), "xe vdi-export"}, {"vm.xva.gz", "\x1f\x8b", "xe vdi-export"},
		{"ct.tar", string(fileSet{"./etc/vzdump/pct.conf": {1}}.archive(t)), "container"},
		{"d.qcow2", "\r\n<!DOCTYPE html>", "web page"}, {"d.img", "version https://git-lfs", "git lfs pull"},
		{"vm.xml", "<domain type='kvm'>", "domblklist"}, {"100.conf", "cores: 1\nscsi0: a:b", "pvesm"},
		{"VM.VMX", "a = 1", ".vmdk file"}, {"vm.mf", "SHA1", ".ovf file"}, {"d", "rbd diff v1\n", "rbd export"},
	} {
		expectRefusal(t, uploaded(tt[0], []byte(tt[1])), api.Invalid, tt[2])
	}
	expectRefusal(t, ImportRequest{Path: t.TempDir()}, api.Invalid, "is a folder")
	expectContent(t, uploaded("disk.vmx", tinyDisk()), tinyDisk(), "")
}

func TestZeroesNeedNoRoom(t *testing.T) {
	const free = 1 << 20
	thin := append(tinyDisk(), make([]byte, 2*free)...)
	two := fileSet{"vm.ovf": ovfText("disk1.img", "disk2.img"), "disk1.img": thin, "disk2.img": thin}
	for name, files := range map[string]fileSet{
		"d.img": {"d.img": thin}, "vm.ovf": two, "d.vhdx": encoded(t, thin, "d.vhdx", "vhdx -o block_size=2M"),
		"full.img": {"full.img": bytes.Repeat([]byte{1}, 2*free)},
	} {
		n := newNode(t)
		r := saved(t, name, files)
		r.Target.Image = imageName
		r.Free = func(context.Context) (int64, error) { return free, nil }
		r.Transfer = func(
			ctx context.Context, order api.Transfer, use func(context.Context, api.TransferPoint) error,
		) (api.Image, error) {
			if order.Data > free {
				return api.Image{}, api.Errorf(api.Full, "no room")
			}
			return n.transfer(ctx, order, use)
		}
		_, err := Import(t.Context(), r)
		if name == "full.img" {
			if api.CodeOf(err) != api.Full {
				t.Errorf("a disk that is too large: %v", err)
			}
		} else if err != nil || !bytes.Equal(n.images[imageName], thin) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
