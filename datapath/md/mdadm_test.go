package md

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"lunar/datapath/device/loopdev"
)

func needsProgram(t *testing.T, name string) {
	if _, err := exec.LookPath(name); err != nil {
		t.Skip("needs", name)
	}
}

func mentions(t *testing.T, text string, wanted ...string) {
	t.Helper()
	words := strings.Join(strings.Fields(text), " ")
	for _, w := range wanted {
		if !strings.Contains(words, w) {
			t.Errorf("%q is missing from:\n%s", w, text)
		}
	}
}

// formattedFile returns a file with the first length bytes of a copy.
func formattedFile(t *testing.T, diskSize, length int64) string {
	f, err := os.Create(filepath.Join(t.TempDir(), "disk"))
	must(t, err)
	defer f.Close()
	must(t, Format(f, Copy{VolumeID: "v", DiskID: 0x0102030405060708, DiskSize: diskSize, Size: testSize, Slot: 1}))
	must(t, f.Truncate(length))
	return f.Name()
}

func TestMdadmReadsTheMetadata(t *testing.T) {
	needsProgram(t, "mdadm")
	leg := formattedFile(t, testDisk, LegSize(testDisk))
	mentions(t, run(t, "mdadm", "--examine", leg),
		"Version : 1.0", "Name : lunar:v", "Raid Level : raid1", "Raid Devices : 2", "Array Size : 32768 KiB",
		"State : clean", "Device UUID : 01020304:05060708:", "Internal Bitmap : -512 sectors from superblock",
		"Bad Block Log : 512 entries available at offset 8 sectors", "- correct", "Device Role : Active device 1")
}

func TestOnlyTheLegLooksLikeAMember(t *testing.T) {
	needsProgram(t, "blkid")
	for _, diskSize := range []int64{testDisk, testDisk + 8<<10, testDisk + 60<<10, testDisk + 64<<10 - sectorSize} {
		mentions(t, run(t, "blkid", "-p", formattedFile(t, diskSize, LegSize(diskSize))), "linux_raid_member")
		if out, _ := exec.Command("blkid", "-p", formattedFile(t, diskSize, diskSize)).CombinedOutput(); len(out) > 0 {
			t.Errorf("blkid says about a bare disk of %d bytes: %s", diskSize, out)
		}
	}
}

func TestMdadmAssemblesLegsButNoBareDisk(t *testing.T) {
	loopdev.NeedsDirect(t)
	needsProgram(t, "mdadm")
	r := newRig(t, 512)
	a, b := r.newCopy(testDisk, 0), r.newCopy(2*testDisk, 1)
	mentions(t, run(t, "mdadm", "--examine-bitmap", a.Path),
		"Chunksize : 4 MB", "Daemon : 5s", "Write Mode : Normal", "8 bits (chunks), 0 dirty")
	out, _ := exec.Command("mdadm", "--examine", a.disk.Path).CombinedOutput()
	mentions(t, string(out), "No md superblock")

	run(t, "mdadm", "--assemble", "/dev/md0", a.Path, b.Path)
	must(t, write("/dev/md0", 0, 1))
	refused(t, r.Assemble(t.Context(), a.Leg, b.Leg), "busy")
	run(t, "mdadm", "--stop", "/dev/md0")
	if sa, sb := a.superblock(), b.superblock(); !sa.SameStop(sb) {
		t.Errorf("%+v and %+v", sa, sb)
	}
	r.assemble(a, b)
	holds(t, r.Path(), 0, 1)
}
