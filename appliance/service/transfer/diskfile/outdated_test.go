package diskfile

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
)

// claimDevice holds a device as a mount does.
func claimDevice(path string) (*os.File, error) { return os.OpenFile(path, os.O_RDONLY|unix.O_EXCL, 0) }

func attachLoopDevice(t *testing.T, file string) string {
	if os.Geteuid() != 0 {
		t.Skip("needs root: attaches a loop device")
	}
	out, err := exec.Command("losetup", "--find", "--show", file).Output()
	must(t, err)
	device := strings.TrimSpace(string(out))
	t.Cleanup(func() { must(t, exec.Command("losetup", "--detach", device).Run()) })
	return device
}

func TestSourceInUseIsRefused(t *testing.T) {
	disk := sampleDisk(1)
	dir := esxiVMDK(disk, "d").save(t)
	file := filepath.Join(dir, "d-flat.vmdk")
	loop := attachLoopDevice(t, file)
	holder, err := claimDevice(loop)
	must(t, err)
	expectRefusal(t, ImportRequest{Path: loop}, api.Busy, "is mounted")
	for _, path := range []string{file, filepath.Join(dir, "d.vmdk")} {
		expectRefusal(t, ImportRequest{Path: path}, api.Busy, "in use through "+loop)
	}
	must(t, holder.Close())

	for _, path := range []string{loop, file} {
		n, r := newNode(t), ImportRequest{Path: path, Target: api.Transfer{Image: imageName}}
		r.Transfer = func(
			ctx context.Context, order api.Transfer, use func(context.Context, api.TransferPoint) error,
		) (api.Image, error) {
			if f, err := claimDevice(loop); !errors.Is(err, unix.EBUSY) {
				f.Close()
				t.Errorf("%s can be mounted during the import: %v", path, err)
			}
			return n.transfer(ctx, order, use)
		}
		if _, err := Import(t.Context(), r); err != nil || !bytes.Equal(n.images[imageName], disk) {
			t.Errorf("%s, no longer in use: %v", path, err)
		}
	}
}

func overlayOf(backing string) []byte {
	p := make([]byte, sector)
	copy(p, "QFI\xfb")
	binary.BigEndian.PutUint64(p[8:], sector)
	binary.BigEndian.PutUint32(p[16:], uint32(len(backing)))
	return append(p, backing...)
}

func TestSnapshotBesideTheSourceIsNamed(t *testing.T) {
	const guid = "6F1C2A34-0000-4000-8000-00000000000A"
	for _, c := range []struct{ disk, neighbor, advice string }{
		{"web-flat.vmdk", "web-000012.vmdk", "VMware"},
		{"web-flat.vmdk", "web-000001-sesparse.vmdk", "VMware"},
		{"web-flat.vmdk", "WEB-000003-delta.VMDK", "VMware"},
		{"web.vmdk", "web-000001-s002.vmdk", "VMware"},
		{"web.vhdx", "web_" + guid + ".avhdx", "Hyper-V"},
		{"web.vhd", "web_" + guid + ".avhd", "Hyper-V"},
		{"web.vdi", "Snapshots/{" + guid + "}.vdi", "VirtualBox"},
		{"web.img", "web.before-update", "qemu-img convert"},
		{"web-flat.vmdk", "web_1-000001.vmdk", ""},
		{"web-flat.vmdk", "web-ctk.vmdk", ""},
		{"web.vhdx", "web_2_" + guid + ".avhdx", ""},
		{"web.raw", "web.before-update", ""},
		{"web.raw", "Snapshots/{" + guid + "}.vdi", ""},
	} {
		dir := fileSet{c.disk: make([]byte, sector)}.save(t)
		must(t, os.Mkdir(filepath.Join(dir, virtualBoxFolder), 0o700))
		must(t, os.WriteFile(filepath.Join(dir, c.neighbor), overlayOf("/images/web.img"), 0o600))
		link := filepath.Join(t.TempDir(), "link")
		must(t, os.Symlink(filepath.Join(dir, c.disk), link))
		for _, path := range []string{filepath.Join(dir, c.disk), link} {
			s, err := inspected(t, path, Raw)
			must(t, err)
			said := strings.Join(s.warnings, "\n")
			if strings.Contains(said, c.neighbor) != (c.advice != "") || !strings.Contains(said, c.advice) {
				t.Errorf("%s beside %s: %q", path, c.neighbor, said)
			}
			if strings.Contains(said, "commit") || strings.Contains(said, "delete") {
				t.Errorf("the advice changes a base that linked clones may share: %q", said)
			}
		}
	}
}

// countingFolder counts its listings.
type countingFolder struct {
	fileSet
	listings int
}

func (f *countingFolder) Names() ([]string, error) {
	f.listings++
	return f.fileSet.Names()
}

func TestFolderIsListedOnce(t *testing.T) {
	folder := &countingFolder{fileSet: fileSet{"b": nil, "a": nil}}
	j := &importJob{ImportRequest: ImportRequest{Folder: folder}}
	for range 2 {
		if names, err := j.neighbors(); err != nil || strings.Join(names, "") != "ab" || folder.listings != 1 {
			t.Errorf("%q, %v, %d listings", names, err, folder.listings)
		}
	}
}

func FuzzBackingFileOf(f *testing.F) {
	f.Add(overlayOf("web.img"))
	f.Fuzz(func(t *testing.T, head []byte) {
		if name := backingFileOf(head); !bytes.Contains(head, []byte(name)) {
			t.Errorf("%q", name)
		}
	})
}
