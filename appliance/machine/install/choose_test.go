package install

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// blankDisks returns zeroed disks sda, sdb… with the serial numbers S0, S1…. The fields override lsblk's output.
func blankDisks(t *testing.T, fields ...string) []disk {
	t.Helper()
	sys := t.TempDir()
	for path, transport := range map[string]string{
		"nvme0n1/device": "pcie", "nvme1n1/device": "tcp", "nvme2n1/device/nvme2": "fc", "nvme3n1/device/nvme3": "pcie",
		"nvme4n1/device/nvme4": "pcie", "nvme4n1/device/nvme5": "pcie",
	} {
		writeFile(t, filepath.Join(sys, "block", path, "transport"), []byte(transport+"\n"))
	}
	var rows []string
	for i, f := range fields {
		rows = append(rows,
			fmt.Sprintf(`{"kname":"sd%c","serial":"S%d ","type":"disk","size":9000,"log-sec":512,%s}`, 'a'+i, i, f))
	}
	disks, err := parseDisks([]byte(`{"blockdevices":[`+strings.Join(rows, ",")+`]}`), sys)
	check(t, err)
	for i := range disks {
		disks[i].zeroed = true
	}
	return disks
}

const sata = `"tran":"sata"`

func TestChooseOneDisk(t *testing.T) {
	for _, c := range []struct {
		fields, refusal string // of "auto"
		byName          bool   // the serial number selects the disk
	}{
		{sata, "", true},
		{`"kname":"vda"`, "", true},
		{`"kname":"nvme0n1"`, "", true},
		{`"kname":"nvme3n1"`, "dual-port", true},
		{`"vendor":"DELL    ","model":"PERC H730P"`, "", true},
		{`"vendor":"DELL    ","model":"Shared PERC8"`, "may share it", true},
		{`"kname":"nvme4n1"`, "dual-port", true},
		{`"kname":"nvme9n1"`, "unknown transport", true},
		{`"tran":null`, "unknown transport", true},
		{`"tran":"sas"`, "may share it (SAS)", true},
		{`"tran":"usb"`, "removable", true},
		{sata + `,"fstype":"linux_raid_member"`, "not empty", true},
		{sata + `,"children":[{"type":"part","fstype":"xfs"}]`, "not empty", true},
		{`"tran":"iscsi","vendor":"QEMU","model":"QEMU HARDDISK"`, "SAN LUN (iSCSI)", false},
		{`"tran":"fc"`, "Fibre Channel", false},
		{`"kname":"nbd0"`, "SAN LUN", false},
		{`"kname":"nvme1n1"`, "NVMe-oF", false},
		{`"kname":"nvme2n1"`, "NVMe-oF", false},
		{sata + `,"children":[{"type":"mpath"}]`, "multipath", false},
		{sata + `,"fstype":"xfs"`, "Lunar volume", false},
		{sata + `,"fstype":"ext4"`, "Lunar volume", false},
		{sata + `,"label":"LUNAR-INSTALL"`, "installation medium", false},
		{sata + `,"children":[{"type":"part","label":"LUNARCONFIG"}]`, "configuration disk", false},
		{sata + `,"children":[{"type":"part","mountpoint":"/mnt"}]`, "in use", false},
		{sata + `,"ro":true`, "read-only", false},
		{sata + `,"log-sec":4096`, "4096-byte logical sectors", false},
		{sata + `,"size":8999`, "too small", false},
	} {
		t.Run(c.fields, func(t *testing.T) {
			disks := blankDisks(t, c.fields)
			_, err := chooseUnattended(disks, "auto", 9000)
			wantError(t, err, c.refusal)
			if c.byName {
				c.refusal = ""
			}
			_, err = chooseUnattended(disks, "s0", 9000)
			wantError(t, err, c.refusal)
		})
	}
}

func TestChooseAmongDisks(t *testing.T) {
	const path = `"tran":"sas","wwn":"0x60"`
	disks := blankDisks(t, sata, sata+`,"wwn":"0x5a"`, path, path)
	disks[1].path = t.TempDir()
	link := filepath.Join(t.TempDir(), "by-path")
	check(t, os.Symlink(disks[1].path, link))
	for setting, refusal := range map[string]string{
		"auto": "several internal disks are empty (sda, sdb)", "/dev/sda": "can change", "S": "no disk has",
		"0x60": "several disks: sdc, sdd", "S2": "multipath", "S1": "", "5A": "", link: "",
	} {
		d, err := chooseUnattended(disks, setting, 9000)
		wantError(t, err, refusal)
		if err == nil && d.Name != "sdb" {
			t.Errorf("%s selects %s", setting, d)
		}
	}
}

func TestUnreadableDiskStopsAuto(t *testing.T) {
	disks := blankDisks(t, sata, sata)
	disks[1].examine(filepath.Join(t.TempDir(), "missing"))
	_, err := chooseUnattended(disks, "auto", 9000)
	wantError(t, err, "sdb cannot be read")
	_, err = chooseUnattended(disks, "S0", 9000)
	check(t, err)
	disks[1].Size = 4096
	_, err = chooseUnattended(disks, "auto", 9000)
	check(t, err)
}

const bootEntries = "BootOrder: 0001\n" +
	"Boot0001* Lunar\tHD(2,GPT,11111111-1111-4111-8111-111111111111,0x1000,0x10000)/File(x)\n" +
	"Boot000A* Lunar\tHD(2,GPT,22222222-1111-4111-8111-111111111111,0x1000,0x10000)/File(x)\n" +
	"Boot000B* Lunar Linux\tHD(2,GPT,33333333-1111-4111-8111-111111111111,0x1000,0x10000)/File(x)\n"

func TestStaleEntries(t *testing.T) {
	if got := staleEntries(bootEntries, "\n11111111-1111-4111-8111-111111111111\n"); !slices.Equal(
		got, []string{"000A"}) {
		t.Errorf("stale entries: %v", got)
	}
}

func FuzzToolOutput(f *testing.F) {
	f.Add([]byte(`{"blockdevices":[{"kname":"sda","type":"disk","size":9,"log-sec":512,"tran":"fc","serial":"S"}]}`))
	f.Add([]byte(bootEntries))
	f.Fuzz(func(t *testing.T, text []byte) {
		staleEntries(string(text), "")
		disks, _ := parseDisks(text, "/nonexistent")
		if d, err := chooseUnattended(disks, "S", 1); err == nil && (d.attachment == sanLUN || d.content() == "") {
			t.Errorf("chose %s", d)
		}
	})
}

func FuzzManifest(f *testing.F) {
	f.Add(testManifest(nil, nil))
	f.Fuzz(func(t *testing.T, text []byte) {
		if m, err := parseManifest(text); err == nil {
			size := m.layout().minSize()
			if state := m.layout().grown(size).state(); state.Size <= 0 || state.end() > size-gptSize {
				t.Errorf("state partition %+v on %d bytes", state, size)
			}
		}
	})
}
