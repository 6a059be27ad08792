package md_test

import (
	"os/exec"
	"slices"
	"testing"

	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/md"
)

// Package device has its own description of the superblock's place and mark.
func TestBareCopyIsNoPlainFileSystem(t *testing.T) {
	const size = 320<<20 + 3*512
	for name, c := range map[string]struct {
		fileSystem string
		want       []string
	}{
		"copy": {"size=316m", []string{"mirror", "xfs"}},
		// The block may then belong to an image, and a guest may write anything there.
		"superblock within a file system": {"size=327676k", []string{"xfs"}},
	} {
		t.Run(name, func(t *testing.T) {
			path := loopdev.Scratch(t, size, loopdev.Options{}).Path
			if out, err := exec.Command("mkfs.xfs", "-q", "-d", c.fileSystem, path).CombinedOutput(); err != nil {
				t.Fatalf("mkfs.xfs: %v\n%s", err, out)
			}
			d, err := device.Open(path)
			if err != nil {
				t.Fatal(err)
			}
			defer d.Close()
			if err := md.Format(d, md.Copy{VolumeID: "v", DiskID: 1, DiskSize: size, Size: 316 << 20}); err != nil {
				t.Fatal(err)
			}
			found, err := d.Probe()
			var types []string
			for _, content := range found {
				types = append(types, content.Type)
			}
			if !slices.Equal(types, c.want) {
				t.Errorf("Probe: %v, %v", types, err)
			}
			isCopy := c.want[0] == "mirror"
			if has, err := d.HasMirrorMetadata(); has != isCopy {
				t.Errorf("HasMirrorMetadata: %v, %v", has, err)
			}
			if id, read := device.FileSystemIDs(t.Context(), []string{path})[path]; !read || (id == "") != isCopy {
				t.Errorf("FileSystemIDs: %q, %v", id, read)
			}
		})
	}
}
