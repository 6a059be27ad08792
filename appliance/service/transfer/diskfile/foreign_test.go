package diskfile

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"lunar/appliance/api"
)

// patchFooters sets a VHD's creator and type, and a geometry that is smaller than the disk.
func patchFooters(t *testing.T, path, creator string, kind uint32) {
	t.Helper()
	p, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, at := range []int{0, len(p) - sector} {
		f := p[at : at+sector]
		if !bytes.HasPrefix(f, vhdCookie) {
			continue
		}
		copy(f[28:32], creator)
		copy(f[56:60], "\x00\x10\x04\x11") // 16 cylinders, 4 heads, 17 sectors
		binary.BigEndian.PutUint32(f[vhdDiskType:], kind)
		clear(f[vhdChecksum : vhdChecksum+4])
		var sum uint32
		for _, b := range f {
			sum += uint32(b)
		}
		binary.BigEndian.PutUint32(f[vhdChecksum:], ^sum)
	}
	if err := os.WriteFile(path, p, 0o600); err != nil {
		t.Fatal(err)
	}
}

// TestVHDHasItsSize checks that the footer's size is used, not its geometry, for any creator.
func TestVHDHasItsSize(t *testing.T) {
	tool := find(t)
	for _, creator := range []string{"win ", "wa\x00\x00", "vpc ", "vbox", "tap\x00", "qemu", "d2v "} {
		for kind, form := range map[uint32]string{vhdDynamic: "dynamic", vhdFixed: "fixed"} {
			path := converted(t, "vpc", "-o", "force_size=on,subformat="+form)
			patchFooters(t, path, creator, kind)
			s, err := inspected(t, path, "")
			if err != nil {
				t.Fatal(err)
			}
			back := file(t, "back.raw", make([]byte, 4<<20))
			size, err := tool.measure(t.Context(), s)
			if err == nil {
				err = tool.convert(t.Context(), s, serveNBD(t, back))
			}
			got, _ := os.ReadFile(back)
			want, _ := os.ReadFile(rawDisk(t, "d.raw"))
			if err != nil || size.Virtual != 4<<20 || !bytes.Equal(got, want) {
				t.Errorf("%s by %q: %d bytes, %v, equal: %t", form, creator, size.Virtual, err, bytes.Equal(got, want))
			}
		}
	}
}

// vhdxChild creates a VHDX that claims to have a parent.
func vhdxChild(t *testing.T) string {
	t.Helper()
	path := converted(t, "vhdx")
	p, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	at := bytes.Index(p, []byte("metadata")) + vhdxTable + 4 // where qemu-img puts the parameters
	p[at] |= vhdxHasParent
	if err := os.WriteFile(path, p, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// uncleanImage creates an image and kills qemu-io while it is open, as a power cut would.
func uncleanImage(t *testing.T, options ...string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "p.qcow2")
	qemu(t, append(append([]string{"create", "-q", "-f", "qcow2"}, options...), path, "64M")...)
	cmd := exec.Command("qemu-io", "-f", "qcow2", "-c", "write -P 7 0 8M", "-c", "flush", "-c", "sigraise 9", path)
	if err := cmd.Run(); err == nil || !strings.Contains(err.Error(), "killed") {
		t.Skip("qemu-io:", err)
	}
	return path
}

// TestWholeFilesAreNotCalledDamaged checks that errors name the true cause and give usable advice.
func TestWholeFilesAreNotCalledDamaged(t *testing.T) {
	tool := find(t)
	check := func(path string) error {
		s, err := inspected(t, path, "")
		if err == nil {
			err = tool.check(t.Context(), s)
		}
		return err
	}
	vhd := converted(t, "vpc", "-o", "subformat=dynamic,force_size=on")
	patchFooters(t, vhd, "win ", vhdDifferencing)
	for _, path := range []string{vhd, vhdxChild(t)} {
		err := check(path)
		if api.CodeOf(err) != api.Refused || !strings.Contains(fmt.Sprint(err), "parent") || strings.Contains(fmt.Sprint(err), "qemu-img") {
			t.Errorf("a differencing disk: %v", err)
		}
	}

	cut := uncleanImage(t, "-o", "lazy_refcounts=on")
	err := check(cut)
	if err == nil || strings.Contains(err.Error(), "damaged") || !strings.Contains(err.Error(), "qemu-img check -r all COPY") {
		t.Errorf("after a power cut: %v", err)
	}
	_ = exec.Command("qemu-img", "check", "-r", "all", cut).Run()
	if err := check(cut); err != nil {
		t.Errorf("after what the message advised: %v", err)
	}

	short := uncleanImage(t, "-o", "lazy_refcounts=on")
	if err := os.Truncate(short, 4<<20); err != nil {
		t.Fatal(err)
	}
	if err := check(short); err == nil || !strings.Contains(err.Error(), "copy it again") {
		t.Errorf("one that was cut off is damaged: %v", err)
	}
}

func TestInUse(t *testing.T) {
	tool := find(t)
	path := converted(t, "qcow2")
	cmd := exec.Command("qemu-io", "-f", "qcow2", path)
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Skip(err)
	}
	defer func() { _ = in.Close(); _ = cmd.Wait() }()
	_, _ = io.WriteString(in, "write 0 4k\n")
	for lines := bufio.NewScanner(out); lines.Scan() && !strings.Contains(lines.Text(), "wrote"); {
	}
	s, err := inspected(t, path, "")
	if err != nil {
		t.Fatal(err)
	}
	if err = tool.check(t.Context(), s); api.CodeOf(err) != api.Busy {
		t.Errorf("while a machine uses it: %v", err)
	}
}

// TestPlaceWithoutNoReplace checks the fallback for file systems without RENAME_NOREPLACE.
func TestPlaceWithoutNoReplace(t *testing.T) {
	dir := t.TempDir()
	part, path := filepath.Join(dir, "part"), filepath.Join(dir, "a.raw")
	write := func(text string) {
		if err := os.WriteFile(part, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("first")
	if err := renameReserved(part, path); err != nil {
		t.Fatal(err)
	}
	write("second")
	if err := renameReserved(part, path); !os.IsExist(err) {
		t.Errorf("over a file: %v", err)
	}
	if got, _ := os.ReadFile(path); string(got) != "first" {
		t.Errorf("%q", got)
	}
	if err := renameReserved(filepath.Join(dir, "none"), filepath.Join(dir, "b.raw")); err == nil {
		t.Error("nothing was placed")
	}
	if _, err := os.Stat(filepath.Join(dir, "b.raw")); !os.IsNotExist(err) {
		t.Errorf("the reserved name stays: %v", err)
	}
}

// TestPartsOfDisks checks that a partial disk gives an error or a warning.
func TestPartsOfDisks(t *testing.T) {
	find(t)
	dir := t.TempDir()
	for _, form := range []string{"twoGbMaxExtentSparse", "twoGbMaxExtentFlat"} {
		qemu(t, "create", "-q", "-f", "vmdk", "-o", "subformat="+form, filepath.Join(dir, form+".vmdk"), "3G")
	}
	boot := make([]byte, 1<<20)
	copy(boot[510:], "\x55\xaa")
	binary.LittleEndian.PutUint32(boot[446+12:], 4096) // a partition of 2 MiB
	withSnapshot := converted(t, "qcow2")
	qemu(t, "snapshot", "-c", "monday", withSnapshot)
	for path, want := range map[string]string{
		filepath.Join(dir, "twoGbMaxExtentSparse-s001.vmdk"):          "one part of a VMDK",
		filepath.Join(dir, "twoGbMaxExtentFlat-f001.vmdk"):            "one part of a VMDK",
		file(t, "cut.vhd", boot):                                      "no VHD footer",
		file(t, "cut.img", boot):                                      "may be truncated",
		file(t, "vzdump.img", append([]byte("VMA\x00"), boot[4:]...)): "vma extract",
		withSnapshot: "internal snapshots",
	} {
		if s, err := inspected(t, path, ""); !strings.Contains(fmt.Sprint(s.warnings, err), want) {
			t.Errorf("%s: %q, %v; want %q", path, s.warnings, err, want)
		}
	}
	for _, path := range []string{file(t, "whole.img", append(boot, boot...)), converted(t, "qcow2"),
		converted(t, "vmdk", "-o", "subformat=streamOptimized")} {
		if s, err := inspected(t, path, ""); s.warnings != nil || err != nil {
			t.Errorf("%s: %q, %v", path, s.warnings, err)
		}
	}
}
