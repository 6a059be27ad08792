package image

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// TestISOInteractive installs with Secure Boot on, and boots the result by its own UEFI entry.
func TestISOInteractive(t *testing.T) {
	m := installFromISO(t, "interactive", machineOptions{normalPriority: true})
	m.boot()
	m.wantConsole(`"Lunar" from HD(2,GPT`)
	m.awaitReady()
	m.show("mokutil --sb-state | grep 'SecureBoot enabled'")
	m.sh(`test "$(stat -c %a /var /var/lib /var/lib/lunar-appliance/settings.json | xargs)" = "755 755 600"`)
	table, err := lab.Run(t.Context(), "sfdisk", "--dump", requireImage(t))
	labtest.Check(t, err)
	for guid := range strings.FieldsSeq(m.show("lsblk -no PTUUID,PARTUUID /dev/vda | grep .")) {
		if strings.Contains(strings.ToLower(table), guid) {
			t.Errorf("the disk has the image's GUID %s", guid)
		}
	}
}

// TestISOUnattended installs from a USB stick by BIOS, among disks that must stay unchanged. The stick then stays in
// the machine.
func TestISOUnattended(t *testing.T) {
	m := newBlankMachine(t, "unattended", machineOptions{normalPriority: true, settings: []string{"install-disk=auto"}})
	iso := m.copyISO("lunar.console=status")
	watchUnchanged(t, iso)
	decoys := decoyDisks(t)
	m.powerOnWith(asStick(iso), decoys)
	m.finishInstallation()

	// Somebody selects the installer again.
	m.powerOnWith(asStick(iso), decoys, []string{"-device", "VGA"})
	m.awaitConsole("Boot the installed system")
	m.typeKeys("i", diskPrompt)
	m.wantConsole("refused: vda already holds a Lunar system", "possibly a Lunar volume", "a SAN LUN (multipath)",
		"unknown transport", "4096-byte logical sectors", "too small",
		"the installation medium", "the configuration disk",
		"serial DATA, 8GiB, NVMe")
	t.Log(m.consoleTail(2500))
	m.awaitShell()
	m.wait("the installer on the screen", func() bool { return strings.Contains(m.sh("cat /dev/vcs1"), diskPrompt) })
	m.sh("! pgrep -l 'lunard|iscsid|multipathd|systemd-network|sshd'")
	m.cutPower()

	m.powerOnWith(asStick(iso))
	m.awaitShell()
	m.awaitProperty("lunar-configure.service", "ActiveState", "active")
	m.sh(`test "$(uname -n)" = from-disk && grep '"console": "status"' /run/lunar-appliance/settings.json`)
}

// TestISOPowerCut cuts the power during an installation. Its boots use the two ways that the other tests leave out: a
// CD by BIOS, and a stick by UEFI. The settings are in the ISO, added as the manual describes.
func TestISOPowerCut(t *testing.T) {
	m := newBlankMachine(t, "cut", machineOptions{normalPriority: true, uefi: true})
	settings, iso := m.lab.Path("lunar.toml"), m.lab.Path("unattended.iso")
	labtest.Check(t, os.WriteFile(settings, []byte("install-disk = 'SYSTEM-1'\nnode-name = 'from-iso'\n"), 0o600))
	m.run("xorriso", "-indev", m.copyISO(""), "-outdev", iso, "-map", settings, "/lunar.toml",
		"-boot_image", "any", "replay")
	decoys := decoyDisks(t)
	decoys = decoys[:len(decoys)-4] // without the configuration disk

	m.opts.uefi = false
	m.powerOnWith(asCD(iso), decoys, []string{"-set", "drive.disk.throttling.bps-write=8000000"})
	m.wait("the boot loader and a part of the slot are written", func() bool {
		info, err := os.Stat(m.disk())
		labtest.Check(t, err)
		return info.Size() > 64<<20
	})
	m.cutPower()

	m.powerOnWith([]string{"-machine", "graphics=off"}) // the BIOS then uses the serial line
	m.awaitConsole("not a bootable disk")
	m.cutPower()

	m.opts.uefi = true
	m.powerOnWith(asStick(iso), decoys)
	m.awaitConsole("Content: an interrupted Lunar installation")
	m.finishInstallation()
	m.powerOnWith(asCD(iso))
	m.awaitShell()
	m.awaitProperty("lunar-configure.service", "ActiveState", "active")
	m.sh(`test "$(uname -n)" = from-iso`)
}

// decoyDisks returns the QEMU arguments for writable disks that the installer must not choose. The last disk is a
// configuration disk.
func decoyDisks(t *testing.T) []string {
	t.Helper()
	dir := t.TempDir()
	args := []string{"-device", "virtio-scsi-pci"}
	for i, d := range []struct{ size, device, fill string }{
		{"8G", "scsi-hd,serial=VOLUME", `mkfs.xfs -q "$0"`},
		{"8G", "scsi-hd,vendor=ARRAY,product=LUN,wwn=0x6000000000000001", ""},
		{"8G", "scsi-hd,vendor=ARRAY,product=LUN,wwn=0x6000000000000002", ""},
		{"8G", "scsi-hd,vendor=ARRAY,product=LUN,wwn=0x6000000000000002", ""},
		{"8G", "scsi-hd,logical_block_size=4096,physical_block_size=4096", ""},
		{"8G", "nvme,serial=DATA", `echo , | sfdisk -q "$0"`},
		{"2G", "ide-hd,serial=SMALL", ""},
		{"8M", "scsi-hd",
			`mkfs.vfat -n LUNARCONFIG "$0" && echo 'node-name = "from-disk"' | mcopy -i "$0" - ::lunar.toml`},
	} {
		id := fmt.Sprint("decoy", i)
		path := filepath.Join(dir, id)
		run(t, "sh", "-ec", `truncate -s "$1" "$0"; `+d.fill, path, d.size)
		watchUnchanged(t, path)
		args = append(args, "-drive", "if=none,format=raw,id="+id+",file="+path, "-device", d.device+",drive="+id)
	}
	return args
}

// watchUnchanged fails the test if anything writes to the file, even the data that is already there.
func watchUnchanged(t *testing.T, path string) {
	t.Helper()
	past := time.Unix(1e9, 0)
	labtest.Check(t, os.Chtimes(path, past, past))
	t.Cleanup(func() {
		if info, err := os.Stat(path); err != nil || !info.ModTime().Equal(past) {
			t.Errorf("%s was written (%v)", path, err)
		}
	})
}
