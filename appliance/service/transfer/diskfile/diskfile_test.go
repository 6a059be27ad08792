package diskfile

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"lunar/appliance/api"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func find(t *testing.T) Tool {
	t.Helper()
	tool, err := Find()
	if err != nil {
		t.Skip(err)
	}
	return tool
}

// qemu runs the machine's qemu-img, which is not confined.
func qemu(t *testing.T, args ...string) {
	t.Helper()
	if out, err := exec.Command(program, args...).CombinedOutput(); err != nil {
		t.Fatalf("qemu-img %q: %v\n%s", args, err, out)
	}
}

// rawDisk creates a raw file of 4 MiB with a boot sector, and data in its second half.
func rawDisk(t *testing.T, name string) string {
	t.Helper()
	p := make([]byte, 4<<20)
	copy(p[510:], "\x55\xaa")
	for i := 2 << 20; i < len(p); i++ {
		p[i] = byte(i>>8) | 1
	}
	return file(t, name, p)
}

func file(t *testing.T, name string, p []byte) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, p, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func converted(t *testing.T, driver string, options ...string) string {
	t.Helper()
	to := filepath.Join(t.TempDir(), "disk")
	qemu(t, append(append([]string{"convert", "-O", driver}, options...), rawDisk(t, "d.raw"), to)...)
	return to
}

// inspected returns the first disk in a file, or an empty one with the error.
func inspected(t *testing.T, path string, as Format) (*sourceDisk, error) {
	t.Helper()
	j := &importJob{ImportRequest: ImportRequest{Path: path, Format: as}, tried: true}
	t.Cleanup(j.close)
	disks, err := j.open(t.Context())
	if err != nil {
		return &sourceDisk{}, err
	}
	return disks[0], nil
}

func TestFormatDetection(t *testing.T) {
	tool := find(t)
	for _, tt := range []struct {
		path string
		want Format
	}{
		{rawDisk(t, "noname"), Raw},
		{file(t, "zeroes.img", make([]byte, 1024)), Raw},
		{converted(t, "qcow2"), QCOW2},
		{converted(t, "qcow2", "-o", "compat=0.10"), QCOW2},
		{converted(t, "vpc"), VHD},
		{converted(t, "vpc", "-o", "subformat=fixed"), VHD},
		{converted(t, "vdi"), VDI},
		{converted(t, "vhdx"), VHDX},
		{converted(t, "vmdk"), VMDK},
		{converted(t, "vmdk", "-o", "subformat=streamOptimized"), VMDK},
	} {
		s, err := inspected(t, tt.path, "")
		if err != nil || s.format != tt.want {
			t.Errorf("%s: %q, %v, want %s", tt.path, s.format, err, tt.want)
			continue
		}
		size, err := tool.measure(t.Context(), s)
		if err == nil {
			err = tool.check(t.Context(), s)
		}
		if err != nil || size.Virtual < 1024 || size.Data > size.Virtual {
			t.Errorf("%s: %+v, %v", tt.want, size, err)
		}
		if tt.want == QCOW2 && (size.Virtual != 4<<20 || size.Data < 2<<20 || size.Data > 3<<20) {
			t.Errorf("a disk of 4 MiB, half of it written: %+v", size)
		}
	}
}

// vmdkFor returns a VMDK whose descriptor names the file secret as its data.
func vmdkFor(secret string) []byte {
	p := make([]byte, 64<<10)
	copy(p, "KDMV\x01\x00\x00\x00")
	binary.LittleEndian.PutUint64(p[28:], 1)
	binary.LittleEndian.PutUint64(p[36:], 20)
	copy(p[0x200:], "# Disk DescriptorFile\nversion=1\nCID=1\nparentCID=ffffffff\ncreateType=\"monolithicFlat\"\nRW 8 FLAT \""+secret+"\" 0\n")
	return p
}

func TestRefused(t *testing.T) {
	find(t)
	secret := rawDisk(t, "secret.raw")
	backed := filepath.Join(t.TempDir(), "b.qcow2")
	qemu(t, "create", "-f", "qcow2", "-b", secret, "-F", "raw", backed)
	outside := filepath.Join(t.TempDir(), "o.qcow2")
	qemu(t, "create", "-f", "qcow2", "-o", "data_file="+filepath.Join(t.TempDir(), "data"), outside, "1M")
	child := filepath.Join(t.TempDir(), "c.vmdk")
	qemu(t, "create", "-f", "vmdk", "-b", converted(t, "vmdk"), "-F", "vmdk", child)
	flat := filepath.Join(t.TempDir(), "f.vmdk")
	qemu(t, "create", "-f", "vmdk", "-o", "subformat=monolithicFlat", flat, "1M")
	must(t, os.Remove(strings.Replace(flat, "f.vmdk", "f-flat.vmdk", 1)))
	vhd, err := os.ReadFile(converted(t, "vpc"))
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		path string
		as   Format
		code api.Code
		word string
	}{
		{backed, "", api.Refused, "backing file"},
		{backed, QCOW2, api.Refused, "backing file"},
		{outside, "", api.Refused, "another file"},
		{child, "", api.Refused, "parent"},
		{flat, "", api.NotFound, "-flat.vmdk"},
		{file(t, "hostile.vmdk", vmdkFor(secret)), "", api.Refused, "other files"},
		{file(t, "cut.vhd", vhd[:len(vhd)-4096]), "", api.Failed, "footer"},
		{file(t, "text.txt", []byte("dear all\n")), "", api.Invalid, "not an image"},
		{file(t, "text.qcow2", []byte("dear all\n")), "", api.Invalid, "its name indicates qcow2"},
		{file(t, "odd.raw", make([]byte, 1000)), "", api.Invalid, "whole sectors"},
		{file(t, "packed.raw.gz", append([]byte("\x1f\x8b"), make([]byte, 1000)...)), "", api.Failed, "damaged gzip"},
		{file(t, "empty.raw", nil), "", api.Invalid, "empty"},
		{secret, VHDX, api.Invalid, "not in the format vhdx"},
		{t.TempDir(), "", api.Invalid, "is a folder, not a file or a disk"},
		{"/dev/null", "", api.Invalid, "neither a file nor a disk"},
		{filepath.Join(t.TempDir(), "none"), "", api.NotFound, "no such file"},
	} {
		_, err := inspected(t, tt.path, tt.as)
		if api.CodeOf(err) != tt.code || !strings.Contains(fmt.Sprint(err), tt.word) {
			t.Errorf("%s: %v (%s), want %s and a word of %q", filepath.Base(tt.path), err, api.CodeOf(err), tt.code, tt.word)
		}
	}
	if s, err := inspected(t, backed, Raw); err != nil || s.format != Raw {
		t.Errorf("--format raw: %v, %v", s, err)
	}
}

// TestConfined checks that the sandbox stops what inspect might let through by mistake.
func TestConfined(t *testing.T) {
	tool := find(t)
	secret := rawDisk(t, "secret.raw")
	path := file(t, "hostile.vmdk", vmdkFor(secret))
	s := &sourceDisk{content: &fileContent{name: path, path: path}, format: VMDK}
	spec := s.blockSpec(map[string]any{"driver": "file", "filename": path})
	if _, err := tool.run(t.Context(), pathAccess{path: mayRead, secret: mayRead}, nil, "info", spec); err != nil {
		t.Fatalf("the attack does not work where it may: %v", err)
	}
	if _, err := tool.measure(t.Context(), s); err == nil || !strings.Contains(err.Error(), "Permission denied") {
		t.Errorf("measure: %v", err)
	}
	var where net.ListenConfig
	l, err := where.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if _, err := tool.run(t.Context(), nil, nil, "info", "nbd://"+l.Addr().String()); err == nil ||
		!strings.Contains(err.Error(), "Permission denied") {
		t.Errorf("network: %v", err)
	}
}

func TestCutOffIsRefused(t *testing.T) {
	tool := find(t)
	// a VHDX's last block is half empty
	for driver, cut := range map[string]int64{"qcow2": 1 << 20, "vmdk": 1 << 20, "vhdx": 5 << 20} {
		path := converted(t, driver)
		info, err := os.Stat(path)
		if err == nil {
			err = os.Truncate(path, info.Size()-cut)
		}
		if err != nil {
			t.Fatal(err)
		}
		s, err := inspected(t, path, "")
		if err == nil {
			err = tool.check(t.Context(), s)
		}
		if err == nil || !strings.Contains(err.Error(), "damaged "+string(s.format)) {
			t.Errorf("%s cut off: %v", driver, err)
		}
	}
}

// serveNBD serves a raw file on a unix socket, by qemu-nbd.
func serveNBD(t *testing.T, path string) Endpoint {
	t.Helper()
	dir, err := os.MkdirTemp("", "nbd")
	if err != nil {
		t.Fatal(err)
	}
	at := Endpoint{filepath.Join(dir, "a,b"), "x,y"}
	cmd := exec.Command("qemu-nbd", "-f", "raw", "-k", at.Socket, "-x", at.Name, "-t", path)
	if err := cmd.Start(); err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		_ = os.RemoveAll(dir)
	})
	for until := time.Now().Add(10 * time.Second); ; time.Sleep(5 * time.Millisecond) {
		if c, err := net.Dial("unix", at.Socket); err == nil {
			_ = c.Close()
			return at
		} else if time.Now().After(until) {
			t.Fatal(err)
		}
	}
}

func TestRoundTrip(t *testing.T) {
	tool := find(t)
	source := rawDisk(t, "d.raw")
	want, err := os.ReadFile(source)
	if err != nil {
		t.Fatal(err)
	}
	for f := range formats {
		out := filepath.Join(t.TempDir(), "out, {x}."+string(f))
		from := serveNBD(t, source)
		if err := tool.Export(t.Context(), from, out, f, false); err != nil {
			t.Fatalf("export %s: %v", f, err)
		}
		if err := tool.Export(t.Context(), from, out, f, false); api.CodeOf(err) != api.Exists {
			t.Errorf("export %s over a file: %v", f, err)
		}
		s, err := inspected(t, out, "")
		if err != nil || s.format != f {
			t.Fatalf("%s: %+v %v", f, s, err)
		}
		size, err := tool.measure(t.Context(), s)
		if err != nil || size.Virtual != int64(len(want)) {
			t.Errorf("%s: size %+v, %v", f, size, err)
		}
		back := file(t, "back.raw", make([]byte, len(want)))
		if err := tool.convert(t.Context(), s, serveNBD(t, back)); err != nil {
			t.Fatalf("import %s: %v", f, err)
		}
		if got, err := os.ReadFile(back); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s: the content differs, %v", f, err)
		}
	}
}

// TestExportHasItsName checks that no temporary name gets into a file or a message.
func TestExportHasItsName(t *testing.T) {
	tool, dir := find(t), t.TempDir()
	must(t, tool.Export(t.Context(), serveNBD(t, rawDisk(t, "d.raw")), filepath.Join(dir, "web.vmdk"), VMDK, false))
	if p := readFile(t, filepath.Join(dir, "web.vmdk")); !bytes.Contains(p, []byte(`SPARSE "web.vmdk"`)) {
		t.Errorf("the descriptor reads %q", bytes.Trim(p[sector:2*sector], "\x00"))
	}
	huge := file(t, "huge.raw", nil)
	must(t, os.Truncate(huge, 3<<40))
	err := tool.Export(t.Context(), serveNBD(t, huge), filepath.Join(dir, "huge.vhd"), VHD, false)
	if err == nil || strings.Contains(err.Error(), ".part") {
		t.Errorf("a VHD of 3 TiB: %v", err)
	}
	if left, _ := os.ReadDir(dir); len(left) != 1 {
		t.Errorf("left behind: %v", left)
	}
}

// TestCancelled checks that a cancelled export leaves no file.
func TestCancelled(t *testing.T) {
	tool := find(t)
	ctx, cancel := context.WithCancel(t.Context())
	dir := t.TempDir()
	l, err := net.Listen("unix", filepath.Join(dir, "s")) // nobody answers
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		if c, err := l.Accept(); err == nil {
			cancel()
			defer c.Close()
			_, _ = c.Read(make([]byte, 1))
		}
	}()
	to := t.TempDir()
	if err := tool.Export(ctx, Endpoint{l.Addr().String(), "x"}, filepath.Join(to, "f.raw"), Raw, false); err == nil {
		t.Error("an export that was cancelled succeeded")
	}
	if left, _ := os.ReadDir(to); len(left) != 0 {
		t.Errorf("left behind: %v", left)
	}
}

func FuzzInspect(f *testing.F) {
	f.Add(vmdkFor("/etc/shadow"), "")
	f.Add([]byte("QFI\xfb\x00\x00\x00\x03"), "qcow2")
	f.Add([]byte("conectix"), "vhd")
	f.Add(append(make([]byte, 512), "conectix"...), "raw")
	f.Add(streamVMDK(make([]byte, 128<<10), true), "")
	f.Add(append(make([]byte, 0x40), "\x7f\x10\xda\xbe"...), "vdi")
	f.Fuzz(func(t *testing.T, p []byte, as string) {
		s, err := inspect(memoryContent(p), Format(as))
		if err == nil && s.format == VMDK &&
			bytes.Contains(bytes.ToLower(p[:min(len(p), 0x200+20*512)]), []byte("parentfilenamehint")) {
			t.Error("a VMDK with a parent was let through")
		}
	})
}
