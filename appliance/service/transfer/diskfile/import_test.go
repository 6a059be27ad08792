package diskfile

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha1"
	"encoding/binary"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"unicode/utf16"

	"lunar/appliance/api"
	"lunar/internal/eventually"
)

func TestSeveralDisks(t *testing.T) {
	first, second := sampleDisk(1), sampleDisk(2)
	export := ovfExport(first, second).with("vm.ovf", ovfText("vm-disk1.vmdk", "", "vm%2Ddisk2.vmdk"))
	r := saved(t, "vm.ova", fileSet{"vm.ova": export.withManifest().archive(t)})
	n := newNode(t)
	result, err := n.run(r)
	must(t, err)
	if len(result.FurtherDisks) != 1 || !bytes.Equal(n.images[imageName], first) ||
		!bytes.Equal(n.images["V/a-3.img"], second) {
		t.Errorf("%+v, with the images %v", result, fileSet(n.images).names())
	}
	if !strings.Contains(fmt.Sprint(result.Warnings), "disk 2 is blank") {
		t.Errorf("warnings: %q", result.Warnings)
	}

	delete(n.images, imageName)
	if _, err := n.run(r); api.CodeOf(err) != api.Exists || n.images[imageName] != nil {
		t.Errorf("the name of a later disk is taken: %v", err)
	}
	r.Free = func(context.Context) (int64, error) { return 1000, nil }
	expectRefusal(t, r, api.Full, "the 2 disks hold")
	r.Free, r.Target.Force = nil, true
	expectRefusal(t, r, api.Refused, "--disk 1 to --disk 3")
	r.Disk = 3
	expectDisk(t, r, second)
	r.Disk = 4
	expectRefusal(t, r, api.Invalid, "has no disk 4")
}

// The node answers no write until it holds streamAhead of them, with 2 MiB each.
func TestWritesOverlap(t *testing.T) {
	const want = streamAhead * 2 << 20
	disk := bytes.Repeat([]byte("ab"), want)
	ctx, release := context.WithTimeout(t.Context(), eventually.Limit)
	defer release()
	var held atomic.Int64
	n := newNode(t)
	n.beforeWrite = func(size int) {
		if ctx.Err() == nil && held.Add(int64(size)) >= want {
			release()
		}
		<-ctx.Done()
	}
	_, err := n.run(saved(t, "d.raw", fileSet{"d.raw": disk}))
	must(t, err)
	if held.Load() != want || !bytes.Equal(n.images[imageName], disk) {
		t.Errorf("%d bytes were in flight, want %d; or the image differs", held.Load(), want)
	}
}

// TestDiskInFolder checks that an OVF may name a file in a folder only within an archive.
func TestDiskInFolder(t *testing.T) {
	disk := wholeDisk()
	files := chunked("disks/d.img", disk).with("vm.ovf", ovfText("disks/d.img")).withManifest()
	if said := expectDisk(t, saved(t, "vm.ova", fileSet{"vm.ova": files.archive(t)}), disk); said != "" {
		t.Error(said)
	}
	expectRefusal(t, ImportRequest{Path: "vm.ovf", Folder: files}, api.Refused, "same folder")
}

// TestMovedDescriptor checks a snapshot whose embedded descriptor is not where qemu-img looks.
func TestMovedDescriptor(t *testing.T) {
	p := streamVMDK(sampleDisk(1), true)
	binary.LittleEndian.PutUint64(p[vmdkTextAt:], uint64(len(p)/sector))
	p = append(p, fmt.Sprintf("%-512s", `parentFileNameHint="p.vmdk"`)...)
	expectRefusal(t, saved(t, "d.vmdk", fileSet{"d.vmdk": p}), api.Refused, "is a snapshot")
}

func TestLaterDiskFails(t *testing.T) {
	export := ovfExport(sampleDisk(1), sampleDisk(2))
	export["vm-disk2.vmdk"][4*sector+vmdkMarker+20] ^= 0xff // only unpacking the grain shows it
	_, err := newNode(t).run(saved(t, "vm.ovf", export))
	if !strings.Contains(fmt.Sprint(err), "imported as V/a.img; continue with --disk 2 and the name V/a-2.img") {
		t.Error(err)
	}
}

func TestBadOVA(t *testing.T) {
	const vmdk = "vm-disk1.vmdk"
	disk := sampleDisk(1)
	good := ovfExport(disk)
	edited := func(old, text string) fileSet {
		return good.with("vm.ovf", bytes.Replace(good["vm.ovf"], []byte(old), []byte(text), 1))
	}
	inChunks := chunked(vmdk, good[vmdk]).with("vm.ovf", good["vm.ovf"])
	for _, tt := range []struct {
		ova  []byte
		code api.Code
		text string
	}{
		{good.archive(t, &tar.Header{Name: "../x"}), api.Refused, "not a path within"},
		{good.archive(t, &tar.Header{Name: "/x"}), api.Refused, "not a path within"},
		{good.archive(t, &tar.Header{Name: "x\x1b[2J"}), api.Refused, `"x\x1b[2J"`},
		{good.archive(t, &tar.Header{Name: "./" + vmdk}), api.Refused, "twice"},
		{good.archive(t, &tar.Header{Name: "x", Typeflag: tar.TypeSymlink, Linkname: "y"}), api.Refused, "a link"},
		{good.archive(t, &tar.Header{Name: "x", Typeflag: tar.TypeLink, Linkname: "y"}), api.Refused, "a link"},
		{edited(vmdk, "../"+vmdk).archive(t), api.Refused, "another location"},
		{edited(vmdk, "https://example.org/d.vmdk").archive(t), api.Refused, "another location"},
		{edited(vmdk, "..%2F"+vmdk).archive(t), api.NotFound, "which is missing"},
		{edited("ovf:diskId", `ovf:parentRef="p" ovf:diskId`).archive(t), api.Refused, "only the changes"},
		{edited("ovf:href", `ovf:size="99999999" ovf:href`).with(vmdk, disk).archive(t), api.Failed,
			"of the 99999999 bytes"},
		{good.with(vmdk, nil).archive(t), api.NotFound, "which is missing"},
		{good.withManifest().with(vmdk, streamVMDK(sampleDisk(2), false)).archive(t), api.Failed,
			vmdk + " does not have the checksum"},
		{good.withManifest().with("vm.ovf", edited("Disks", "Discs")["vm.ovf"]).archive(t), api.Failed,
			"if you have edited it"},
		{good.with("vm.mf", []byte("MD5(x)= 00\n")).archive(t), api.Invalid, "vm.mf, line 1"},
		{inChunks.withManifest().with(chunkName(vmdk, 2), nil).archive(t), api.NotFound, ".000000002 is missing"},
		{inChunks.withManifest().with(chunkName(vmdk, 1), inChunks[chunkName(vmdk, 0)]).archive(t), api.Failed,
			"checksum"},
		{fileSet{"a.img": disk, "b.img": disk}.archive(t), api.Invalid, "archive of 2 files"},
	} {
		expectRefusal(t, ImportRequest{Path: "vm.ova", Folder: fileSet{"vm.ova": tt.ova}}, tt.code, tt.text)
	}
}

// TestOnlyOwnFiles checks that a descriptor or an OVF reaches no file that is not its own.
func TestOnlyOwnFiles(t *testing.T) {
	disk := sampleDisk(1)
	other := esxiVMDK(disk, "other").with("notes", disk).with("vm2.img", disk)
	elsewhere := filepath.Join(other.save(t), "other-flat.vmdk")
	for _, name := range []string{"other-flat.vmdk", "notes", elsewhere, "../d-flat.vmdk", `..\d-flat.vmdk`} {
		text := descriptorText("vmfs", fmt.Sprintf(`RW 8 VMFS "%s"`, name))
		expectRefusal(t, saved(t, "d.vmdk", other.with("d.vmdk", text)), api.Refused,
			"instead of a file with a matching name")
	}
	expectRefusal(t, saved(t, "vm.ovf", other.with("vm.ovf", ovfText("vm2.img"))),
		api.Refused, "neither a matching name nor a checksum")
	expectDisk(t, saved(t, "vm.ovf", other.with("vm.ovf", ovfText("vm2.img")).withManifest()), disk)

	for main, sibling := range map[string]string{"d.vmdk": "d-flat.vmdk", "vm.ovf": "vm-1.img",
		"c.000000000": "c.000000001"} {
		r := saved(t, main, fileSet{"d.vmdk": esxiVMDK(disk, "d")["d.vmdk"], "vm.ovf": ovfText("vm-1.img"),
			"c.000000000": disk})
		path := filepath.Join(filepath.Dir(r.Path), sibling)
		must(t, os.Symlink(elsewhere, path))
		expectRefusal(t, r, api.Refused, "is a link")
		must(t, os.Remove(path))
		must(t, syscall.Mkfifo(path, 0o600))
		expectRefusal(t, r, api.Refused, "not a regular file")
	}
	if r := saved(t, "other.vmdk", other); os.Chown(r.Path, 1234, 1234) == nil {
		expectRefusal(t, r, api.Refused, "a different owner")
	}
}

func TestDescriptors(t *testing.T) {
	disk := sampleDisk(1)
	files := esxiVMDK(disk, "d")
	withText := func(kind string, lines ...string) ImportRequest {
		return saved(t, "d.vmdk", files.with("d.vmdk", descriptorText(kind, lines...)))
	}
	expectDisk(t, withText("custom", `RW 2 FLAT "d-flat.vmdk" 0`, "RW 3 ZERO", `RW 4 FLAT "d-flat.vmdk" 2044`,
		"RW 1 ZERO"),
		slices.Concat(disk[:2*sector], make([]byte, 3*sector), disk[2044*sector:][:4*sector], make([]byte, sector)))
	expectRefusal(t, withText("vmfsSparse", `parentFileNameHint="p.vmdk"`, `RW 8 VMFSSPARSE "d-delta.vmdk"`),
		api.Refused, "is a snapshot")
	expectRefusal(t, withText("vmfsRawDeviceMap", `RW 8 VMFSRDM "d-rdm.vmdk"`), api.Refused, "vmkfstools")
	expectRefusal(t, saved(t, "new.vmdk", files.with("new.vmdk", files["d.vmdk"])), api.Refused,
		"rename the descriptor to match: d.vmdk")
	for _, name := range []string{"d.vmdk", "d-flat.vmdk"} {
		if said := expectDisk(t, saved(t, name, files.with("d-000002.vmdk", []byte("x"))),
			disk); !strings.Contains(said, "snapshot d-000002.vmdk") {
			t.Errorf("%s beside a snapshot: %q", name, said)
		}
	}
}

// TestNamesTell checks sound files whose content alone would be called damaged.
func TestNamesTell(t *testing.T) {
	blank := append(make([]byte, 1<<20), sampleDisk(1)...)
	expectDisk(t, saved(t, "data-flat.vmdk", fileSet{"data-flat.vmdk": blank}), blank)
	expectRefusal(t, saved(t, "d-flat.vmdk", esxiVMDK(blank, "d").with("d-flat.vmdk", blank[:1<<20])), api.Failed,
		"its descriptor lists")
	expectRefusal(t, ImportRequest{Path: "https://example.org/d.qcow2"}, api.Invalid, "download it first")
	chunks := chunked("d.vmdk", streamVMDK(blank, false))
	first, second := chunkName("d.vmdk", 0), chunkName("d.vmdk", 1)
	expectRefusal(t, saved(t, first, fileSet{first: chunks[first]}), api.Failed,
		"put all its chunks in the same folder")
	expectRefusal(t, saved(t, first, chunks.with(second, nil)), api.NotFound, second+" is missing")
	expectRefusal(t, saved(t, second, chunks), api.Invalid, "import "+first)
	expectRefusal(t, saved(t, "d.vmdk.aa", fileSet{"d.vmdk.aa": chunks[first]}), api.Failed, "join all pieces")
}

// TestTablesNeverCame checks a download that was allocated in full, and has zeroes where it broke off.
func TestTablesNeverCame(t *testing.T) {
	p := streamVMDK(sampleDisk(1), true)
	clear(p[len(p)/2:])
	expectRefusal(t, saved(t, "d.vmdk", fileSet{"d.vmdk": p}), api.Failed, "tables are empty")
	blank := make([]byte, 1<<20)
	expectDisk(t, saved(t, "d.vmdk", fileSet{"d.vmdk": streamVMDK(blank, true)}), blank)
}

func utf16Of(text string, order binary.AppendByteOrder) (p []byte) {
	for _, unit := range utf16.Encode([]rune(text)) {
		p = order.AppendUint16(p, unit)
	}
	return p
}

// TestTextAsSaved checks descriptors, OVFs and manifests as editors and shells write them.
func TestTextAsSaved(t *testing.T) {
	disk := sampleDisk(1)
	crlf := strings.NewReplacer("\n", "\r\n").Replace
	for name, save := range map[string]func(string) []byte{
		"CR LF and a mark": func(s string) []byte { return []byte("\ufeff" + crlf(s)) },
		"CR":               func(s string) []byte { return []byte(strings.ReplaceAll(s, "\n", "\r")) },
		"UTF-16":           func(s string) []byte { return utf16Of("\ufeff"+crlf(s), binary.LittleEndian) },
		"UTF-16 BE": func(s string) []byte {
			return utf16Of("\ufeff"+strings.Replace(s, "UTF-8", "UTF-16", 1), binary.BigEndian)
		},
		"Latin-1":           func(s string) []byte { return []byte(strings.ReplaceAll(s, "ü", "\xfc")) },
		"rewritten by QEMU": func(s string) []byte { return []byte(s + "\x00\"\n\x00\x00") },
		"spaces, padding": func(s string) []byte {
			return []byte("\n" + strings.ReplaceAll(s, "\n",
				" \t\n  ") + "\x00\x00")
		},
	} {
		t.Run(name, func(t *testing.T) {
			esxi, stream := esxiVMDK(disk, "büro 1"), streamVMDK(disk, false)
			files := esxi.with("büro 1.vmdk", save(string(esxi["büro 1.vmdk"]))).with("ü.vmdk", stream).
				with("vm.ovf", save(string(ovfText("ü.vmdk")))).
				with("vm.mf", save(fmt.Sprintf("SHA1 (ü.vmdk) = %X\n", sha1.Sum(stream))))
			for main, want := range map[string][]byte{"büro 1.vmdk": disk, "vm.ovf": stream} {
				s, err := inspected(t, saved(t, main, files).Path, "")
				must(t, err)
				if got, _ := s.content.read(0, s.content.size); !bytes.Equal(got, want) || s.warnings != nil {
					t.Errorf("%s: %d bytes of %d, or others; %q", main, len(got), len(want), s.warnings)
				}
			}
		})
	}
}

func TestUnpackingIsBounded(t *testing.T) {
	disk := append(sampleDisk(1), make([]byte, 16<<20)...)
	r := saved(t, "d.img.zst", fileSet{"d.img.zst": piped(t, "zstd", disk)})
	free := int64(2 << 20)
	r.Free = func(context.Context) (int64, error) { return free, nil }
	expectDisk(t, r, disk) // zeroes take no room
	free = 4096
	expectRefusal(t, r, api.Full, "more data than the volume")

	n := newNode(t)
	n.images[imageName] = disk
	if _, err := n.run(r); api.CodeOf(err) != api.Exists {
		t.Errorf("a name that is taken is refused before unpacking: %v", err)
	}
	for command, text := range map[string]string{"xz --lzma2=dict=512MiB,mf=hc3": "window",
		"zstd --long=30": "window", "xz --x86 --lzma2=preset=0": "filter"} {
		expectRefusal(t, saved(t, "d.img", fileSet{"d.img": piped(t, command, disk[:grain])}), api.Invalid, text)
	}
	flipped := piped(t, "gzip", sampleDisk(1))
	flipped[len(flipped)-6] ^= 1
	expectRefusal(t, saved(t, "d.img.gz", fileSet{"d.img.gz": flipped}), api.Failed, "checksum")
}

// TestFormatRaw checks that a guest cannot have its disk unpacked, and that a name can.
func TestFormatRaw(t *testing.T) {
	disk := sampleDisk(1)
	packed := piped(t, "gzip", disk[:1<<20])
	forged := append(packed, make([]byte, 1<<20-len(packed))...)
	for name, want := range map[string][]byte{"forged.img": forged, "trimmed.img.gz": disk[:1<<20]} {
		r := saved(t, name, fileSet{"forged.img": forged, "trimmed.img.gz": packed})
		r.Format = Raw
		if said := expectDisk(t, r, want); strings.Contains(said, "may be truncated") != (name != "forged.img") {
			t.Errorf("%s: %q", name, said)
		}
	}
}

// TestSparseTar checks the form in which Debian and Google publish raw disks.
func TestSparseTar(t *testing.T) {
	disk := append(sampleDisk(1), make([]byte, 1<<20)...)
	for _, format := range []string{"oldgnu", "pax"} {
		dir := fileSet{"disk.raw": sampleDisk(1)}.save(t)
		must(t, os.Truncate(filepath.Join(dir, "disk.raw"), int64(len(disk))))
		expectDisk(t, saved(t, "d.tgz",
			fileSet{"d.tgz": piped(t, "tar -Scz --format="+format+" -C "+dir+" disk.raw", nil)}), disk)
	}
}

func TestChangedWhileRead(t *testing.T) {
	n, r := newNode(t), saved(t, "d.img", fileSet{"d.img": sampleDisk(1)})
	r.Target.Image = imageName
	r.Transfer = func(
		ctx context.Context, order api.Transfer, use func(context.Context, api.TransferPoint) error,
	) (api.Image, error) {
		must(t, os.Truncate(r.Path, 1<<20))
		return n.transfer(ctx, order, use)
	}
	if _, err := Import(t.Context(), r); api.CodeOf(err) != api.Busy || len(n.images) > 0 {
		t.Error(err)
	}
}

func TestAsAnotherUser(t *testing.T) {
	user := &syscall.Credential{Uid: 65534, Gid: 65534}
	disk, probe := sampleDisk(1), exec.Command("true")
	probe.SysProcAttr = &syscall.SysProcAttr{Credential: user}
	r := ImportRequest{Path: "d", Folder: encoded(t, disk, "d", "qcow2"), User: user}
	if probe.Run() == nil {
		expectDisk(t, r, disk)
	} else if _, err := newNode(t).run(r); err == nil {
		t.Error("qemu-img ran as the caller")
	}
}

func TestSniff(t *testing.T) {
	disk := sampleDisk(1)
	for name, tt := range map[string]struct {
		head              []byte
		plainRaw, refused bool
	}{
		"d": {disk, true, false}, "d.img": {make([]byte, sector), true, false}, "d.vhd": {disk, false, false},
		"d.img.000000000": {disk, false, false}, "gz.img": {[]byte("\x1f\x8b"), false, false},
		"d.vmdk": {esxiVMDK(disk, "d")["d.vmdk"], false, false}, "zip.img": {[]byte("PK\x03\x04"), false, true},
		"cut.img": {unlabeledDisk()[:sector+1], false, true},
	} {
		head := tt.head[:min(len(tt.head), grain)]
		if plainRaw, err := Sniff(name, int64(len(tt.head)), head); plainRaw != tt.plainRaw ||
			(err != nil) != tt.refused {
			t.Errorf("%s: %t, %v", name, plainRaw, err)
		}
	}
	for names, want := range map[string]string{
		"d-flat.vmdk": "d-flat.vmdk", "d-flat.vmdk d.vmdk": "d.vmdk", "a.vmdk vm.mf vm.ovf": "vm.ovf",
		"d.000000001 d.000000000": "d.000000000", "d.vmdk d-000001.vmdk": "", "": "",
		"d.vmdk d-flat.vmdk d_1-flat.vmdk": "", "d.img e.000000001": "",
	} {
		if got, err := MainFile(strings.Fields(names)); got != want || (err != nil) != (want == "") {
			t.Errorf("%s: %q, %v", names, got, err)
		}
	}
}
