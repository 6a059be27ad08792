package points

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/service/images"
	"lunar/appliance/service/setup"
)

const keyA, keyB = "000000000000000a", "000000000000000b"

func sampleManifest() *pointManifest {
	return &pointManifest{
		Version: manifestVersion, Instant: keyA, Sources: []string{"vms"},
		Images: []pointImage{
			{pointEntry: pointEntry{Path: []byte("vms/a"), Mode: 0o600}, Key: keyA, Size: 512},
			{pointEntry: pointEntry{Path: []byte("vms/\xff")}, Key: keyB, Size: 1},
		},
		Folders: []pointEntry{{Path: []byte("vms"), Mode: 0o755}},
		Setup: &setup.Description{
			Version: 1, SectorSize: 512,
			Images: []setup.Image{
				{Path: keyA, NAA: "3cfc831f7c274e84", Serial: "a"}, {Path: keyB, NAA: "3cfc831f7c274e85", Serial: "b"},
			},
			Targets: []setup.Target{{Name: "iqn.2026-01.io.lunar:t", LUNs: []setup.LUN{{Path: keyA}}}},
		},
	}
}

func encode(t testing.TB, m *pointManifest) []byte {
	data, err := json.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

func TestManifestIsRefused(t *testing.T) {
	if _, err := decodeManifest(encode(t, sampleManifest())); err != nil {
		t.Fatal(err)
	}
	damage := map[string]func(*pointManifest){
		"later release":      func(m *pointManifest) { m.Version = latestVersion + 1 },
		"later setup":        func(m *pointManifest) { m.Setup.Version++ },
		"no setup":           func(m *pointManifest) { m.Setup = nil },
		"no sector size":     func(m *pointManifest) { m.Setup.SectorSize = 0 },
		"source":             func(m *pointManifest) { m.Sources = append(m.Sources, "../x") },
		"outside its source": func(m *pointManifest) { m.Sources = []string{"vm"} },
		"key as a path":      func(m *pointManifest) { m.Images[1].Key = "../../../a" },
		"key twice":          func(m *pointManifest) { m.Images[1].Key, m.Setup.Images = keyA, m.Setup.Images[:1] },
		"path twice":         func(m *pointManifest) { m.Images[1].Path = m.Images[0].Path },
		"image as a folder":  func(m *pointManifest) { m.Images[1].Path = []byte("vms/a/b") },
		"negative size":      func(m *pointManifest) { m.Images[0].Size = -1 },
		"huge size":          func(m *pointManifest) { m.Images[0].Size = 1 << 62 },
		"set-user-ID":        func(m *pointManifest) { m.Images[0].Mode = 0o4755 },
		"foreign folder":     func(m *pointManifest) { m.Folders[0].Path = []byte("../x") },
		"foreign identity":   func(m *pointManifest) { m.Setup.Images[1].Path = "other/disk" },
		"foreign LUN":        func(m *pointManifest) { m.Setup.Targets[0].LUNs[0].Path = "other/disk" },
		"LUN without a name": func(m *pointManifest) { m.Setup.Targets[0].LUNs[0].Path = keyB },
		"test target":        func(m *pointManifest) { m.Setup.Targets[0].Name = testTargetPrefix + "r" },
		"folder twice":       func(m *pointManifest) { m.Folders = slices.Repeat(m.Folders, 2) },
		"target twice":       func(m *pointManifest) { m.Setup.Targets = slices.Repeat(m.Setup.Targets, 2) },
	}
	for _, at := range []string{"", "/a", "../a", "a/../../b", "a//b", ".lunar/a", ".lunar-replicas/a", ".transfer/a",
		"replica-test/a", "a\x00", strings.Repeat("a", 256), strings.Repeat("a/", maxPathBytes) + "a"} {
		damage[fmt.Sprintf("path %.20q", at)] = func(m *pointManifest) { m.Sources, m.Images[0].Path = nil, []byte(at) }
	}
	for name, change := range damage {
		m := sampleManifest()
		change(m)
		if _, err := decodeManifest(encode(t, m)); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

// FuzzManifest checks that whatever is accepted stays within the replica's folders.
func FuzzManifest(f *testing.F) {
	f.Add(encode(f, sampleManifest()))
	f.Fuzz(func(t *testing.T, data []byte) {
		m, err := decodeManifest(data)
		if err != nil {
			return
		}
		for i, file := range m.filesIn("work") {
			at := path.Join("dr", m.Images[i].path())
			if path.Dir(file) != "work" || !images.IsWithin(at, "dr") || !fs.ValidPath(strings.ToValidUTF8(at, "x")) {
				t.Fatalf("image %q has the file %q", at, file)
			}
		}
		if again, err := decodeManifest(encode(t, m)); err != nil || again.digest() != m.digest() {
			t.Fatalf("it is not read again: %v", err)
		}
	})
}

// FuzzStoredFile checks that a file with a changed byte is never taken for another.
func FuzzStoredFile(f *testing.F) {
	file, err := encodeFile(&storedPoint{pointManifest: *sampleManifest()})
	if err != nil {
		f.Fatal(err)
	}
	f.Add(uint(0), byte(0), file)
	f.Add(uint(200), byte(1), []byte("\n"))
	f.Fuzz(func(t *testing.T, at uint, flip byte, other []byte) {
		var s storedPoint
		if decodeFile(other, &s) == nil {
			s.isSound(pointsFolder, "")
		}
		changed := append(bytes.Clone(file), 0, 0)
		changed[at%uint(len(changed))] ^= flip
		if err := decodeFile(changed, &s); (err == nil) != (flip == 0) {
			t.Fatalf("byte %d changed by %d: %v", at, flip, err)
		}
	})
}
