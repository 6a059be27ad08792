package diskfile

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

func TestRawDiskIsNotTakenForItsContent(t *testing.T) {
	open := func(path string, as Format) (Format, error) {
		j := &importJob{ImportRequest: ImportRequest{Path: path, Format: as}, tried: true}
		defer j.close()
		disks, err := j.open(t.Context())
		if err != nil {
			return "", err
		}
		return disks[0].format, nil
	}
	read := func(options ...string) []byte {
		path := filepath.Join(t.TempDir(), "inner")
		qemu(t, append(append([]string{"create", "-q"}, options...), path, "1M")...)
		data, err := os.ReadFile(path)
		must(t, err)
		return data
	}
	qcow2, disk := read("-f", "qcow2"), sampleDisk(1)
	for kind, data := range map[string][]byte{
		"qcow2": qcow2, "vhd": read("-f", "vpc", "-o", "subformat=fixed"), "gzip": piped(t, "gzip", disk),
		"tar": fileSet{"d.img": disk}.archive(t),
	} {
		path := file(t, "disk.raw", data)
		_, err := open(path, "")
		apitest.WantRefusal(t, err, api.Invalid, kind, "--format raw")
		if got, err := open(path, Raw); got != Raw {
			t.Errorf("%s with --format raw: %q, %v", kind, got, err)
		}
	}
	_, err := open(file(t, "disk.raw.gz", piped(t, "gzip", qcow2)), "")
	apitest.WantRefusal(t, err, api.Invalid, "--format raw")
	_, err = Sniff("disk.raw", int64(len(qcow2)), qcow2)
	apitest.WantRefusal(t, err, api.Invalid, "--format raw")
	padded := slices.Concat(qcow2, make([]byte, 8<<20-len(qcow2)))
	_, err = open(file(t, "disk.img", padded), "")
	apitest.WantRefusal(t, err, api.Invalid, "may be a raw disk", "--format raw")
	for name, as := range map[string]Format{"disk.img": QCOW2, "disk.qcow2": ""} {
		if got, err := open(file(t, name, padded), as); got != QCOW2 {
			t.Errorf("padded %s: %q, %v", name, got, err)
		}
	}
	for _, options := range []string{"qcow2", "qcow2 -c", "vdi", "vmdk"} {
		large := encoded(t, slices.Repeat([]byte("data"), maxUnaccounted/2), "d.img", options)["d.img"]
		if got, err := open(file(t, "large.img", large), ""); err != nil || got == Raw {
			t.Errorf("large %s: %q, %v", options, got, err)
		}
	}
	for name, as := range map[string]Format{"disk.raw": QCOW2, "cloud.img": ""} {
		if got, err := open(file(t, name, qcow2), as); got != QCOW2 {
			t.Errorf("%s: %q, %v", name, got, err)
		}
	}
}
