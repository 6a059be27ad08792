package diskfile

import (
	"bytes"
	"strings"
	"testing"

	"lunar/appliance/api"
)

// wholeDisk has the capacity that ovfText gives.
func wholeDisk() []byte {
	disk := sampleDisk(1)
	return append(disk, make([]byte, 2<<20-len(disk))...)
}

// packageWarnings returns the warnings about the first disk of vm.ovf, in a folder or in an OVA.
func packageWarnings(t *testing.T, files fileSet, inOVA bool) (string, error) {
	main := "vm.ovf"
	if inOVA {
		main, files = "vm.ova", fileSet{"vm.ova": files.archive(t)}
	}
	s, err := inspected(t, saved(t, main, files).Path, "")
	return strings.Join(s.warnings, "\n"), err
}

func TestManifestOfAnotherNameIsUsed(t *testing.T) {
	disk := make([]byte, sector)
	files := fileSet{"vm.ovf": ovfText("vm-1.img"), "vm-1.img": disk}
	diskOnly := fileSet{"vm-1.img": disk}.withManifest()["vm.mf"]
	for name, manifest := range map[string][]byte{
		"export.mf": files.withManifest()["vm.mf"], "vm.MF": diskOnly,
		"saved.mf": append([]byte("\ufeff"), bytes.ReplaceAll(diskOnly, []byte("\n"), []byte(" \r\n"))...),
	} {
		for _, inOVA := range []bool{false, true} {
			whole := files.with(name, manifest)
			if said, err := packageWarnings(t, whole, inOVA); said != "" || err != nil {
				t.Errorf("%s: %q, %v", name, said, err)
			}
			_, err := packageWarnings(t, whole.with("vm-1.img", bytes.Repeat([]byte{1}, sector)), inOVA)
			if err == nil || api.CodeOf(err) != api.Failed || !strings.Contains(err.Error(), name) {
				t.Errorf("%s, with a changed disk: %v", name, err)
			}
		}
	}
}

func TestUnusedManifestIsNamed(t *testing.T) {
	files := fileSet{"vm.ovf": ovfText("vm-1.img"), "vm-1.img": make([]byte, sector)}
	unrelated := files.with("other.mf", fileSet{"other.img": nil}.withManifest()["vm.mf"])
	if said, err := packageWarnings(t, unrelated, false); said != "" || err != nil {
		t.Errorf("another export in the folder: %q, %v", said, err)
	}
	extents := esxiVMDK(sampleDisk(1), "vm")
	for want, files := range map[string]fileSet{
		"other.mf was not used: it lists none": unrelated,
		"other.mf, line 1":                     files.with("other.mf", []byte("MD5(vm-1.img)= 00\n")),
		"vm-flat.vmdk, which has no checksum": extents.with("vm.ovf", ovfText("vm.vmdk")).with("vm-flat.vmdk", nil).
			withManifest().with("vm-flat.vmdk", extents["vm-flat.vmdk"]),
	} {
		if said, err := packageWarnings(t, files, true); !strings.Contains(said, want) || err != nil {
			t.Errorf("%q, %v; want %q", said, err, want)
		}
	}
}

// Another export's manifest does not show that the author of this OVF knows the file.
func TestManifestOfAnotherNameOpensNoFile(t *testing.T) {
	other := fileSet{"other.img": make([]byte, sector)}
	files := other.with("other.mf", other.withManifest()["vm.mf"]).with("vm.ovf", ovfText("other.img"))
	if _, err := packageWarnings(t, files, false); api.CodeOf(err) != api.Refused {
		t.Error(err)
	}
}

func TestDiskBelowItsCapacityIsNamed(t *testing.T) {
	for want, disk := range map[bool][]byte{false: wholeDisk(), true: sampleDisk(1)} {
		said := expectDisk(t, saved(t, "vm.ovf", fileSet{"vm.ovf": ovfText("vm-1.img"), "vm-1.img": disk}), disk)
		if strings.Contains(said, "a capacity of 2MiB") != want {
			t.Errorf("%d bytes: %q", len(disk), said)
		}
	}
	for text, want := range map[string]int64{
		"16777216 byte": 16 << 20, "20 byte * 2^30": 20 << 30, "3 byte*10^9": 3e9, "5 byte * 1024": 5 << 10,
		"8 MegaBytes": 8 << 20, "${size} byte": 0, " byte": 0, "9 byte * 2^99": 0, "-1 byte": 0,
	} {
		if got := parseCapacity(text); got != want {
			t.Errorf("%q: %d, want %d", text, got, want)
		}
	}
}

func FuzzParseCapacity(f *testing.F) {
	f.Add("20 byte * 2^30")
	f.Fuzz(func(t *testing.T, text string) {
		if got := parseCapacity(text); got < 0 {
			t.Error(got)
		}
	})
}
