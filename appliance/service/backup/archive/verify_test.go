package archive

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/retention"
)

var readAll = VerifyOptions{ReadPercent: 100}

// newVerifyModel returns a chain of points, and their files.
func newVerifyModel(t *testing.T, points int) (m *modelImage, files []string) {
	m = newModel(t, 1, 16*block)
	for i := range points {
		m.content[i*block]++
		must(t, m.run(retention.Policy{}, noCrash))
	}
	for _, p := range m.verify() {
		files = append(files, filepath.Join(m.dir, p.Images[0].File))
	}
	return m, files
}

func (m *modelImage) tryVerify(o VerifyOptions, wrap func(destination.Store) destination.Store) (Verification, error) {
	s := m.open()
	defer s.Close()
	if wrap != nil {
		s = wrap(s)
	}
	return Verify(m.t.Context(), s, o)
}

// wantFault checks that a verification has one fault, which affects so many points.
func (m *modelImage) wantFault(v Verification, err error, damaged bool, points int, reason string) {
	m.t.Helper()
	if err != nil || v.OK || len(v.Faults) != 1 || v.Faults[0].Damaged != damaged ||
		len(v.Faults[0].Points) != points || !strings.Contains(v.Faults[0].Reason, reason) {
		m.t.Fatalf("%+v, %v; want %q", v.BackupVerification, err, reason)
	}
}

// tappedStore calls back before each file of an image is opened, and may refuse writes.
type tappedStore struct {
	destination.Store
	opening  func(name string) error
	readOnly bool
}

func tap(opening func(name string) error) func(destination.Store) destination.Store {
	return func(s destination.Store) destination.Store { return tappedStore{Store: s, opening: opening} }
}

func (s tappedStore) Open(ctx context.Context, name, version string) (io.ReadCloser, error) {
	if s.opening != nil && strings.HasSuffix(name, ".qcow2") {
		if err := s.opening(name); err != nil {
			return nil, err
		}
	}
	return s.Store.Open(ctx, name, version)
}

func (s tappedStore) Put(
	ctx context.Context, name string, c destination.Content, verify func(io.Reader) error,
) (string, error) {
	if s.readOnly {
		return "", api.Errorf(api.Refused, "read-only")
	}
	return s.Store.Put(ctx, name, c, verify)
}

func TestVerifyFindsDamage(t *testing.T) {
	for reason, harm := range map[string]func(*modelImage, string){
		"checksum is wrong": (*modelImage).damage,
		"is missing":        func(_ *modelImage, file string) { must(t, os.Remove(file)) },
		"has 100 bytes":     func(_ *modelImage, file string) { must(t, os.Truncate(file, 100)) },
	} {
		m, files := newVerifyModel(t, 3)
		var done, total int64
		v, err := m.tryVerify(VerifyOptions{ReadPercent: 100, Progress: func(d, t int64) { done, total = d, t }}, nil)
		if err != nil || !v.OK || v.Volumes[0].FilesRead != 3 || done != v.Volumes[0].Stored || done != total {
			t.Fatalf("%+v, %v; progress: %d of %d", v, err, done, total)
		}
		harm(m, files[1])
		if v, err = m.tryVerify(VerifyOptions{}, nil); reason == "checksum is wrong" {
			v, err = m.tryVerify(readAll, nil)
		}
		m.wantFault(v, err, true, 2, reason)
		v, err = m.tryVerify(VerifyOptions{}, nil)
		m.wantFault(v, err, true, 2, filepath.Base(files[1]))
		must(t, m.run(retention.Policy{}, noCrash))
		if all := m.verify(); all[0].Images[0].Damaged || !all[2].Images[0].Damaged || !all[3].Images[0].Full {
			t.Errorf("%s: %+v", reason, all)
		}
	}
}

func TestVerifyTakesNoRefusalForDamage(t *testing.T) {
	m, files := newVerifyModel(t, 2)
	v, err := m.tryVerify(readAll, tap(func(name string) error {
		if strings.HasSuffix(files[1], name) {
			return api.Errorf(api.Refused, "not for you")
		}
		return nil
	}))
	m.wantFault(v, err, false, 1, "not for you")
	once := errCrash
	v, err = m.tryVerify(readAll, tap(func(string) (err error) { err, once = once, nil; return err }))
	if err != nil || !v.OK || v.Volumes[0].FilesRead != 2 || len(m.files("*"+markSuffix)) > 0 {
		t.Errorf("%+v, %v", v, err)
	}
}

func TestVerifyTakesNoOutageForDamage(t *testing.T) {
	m, _ := newVerifyModel(t, 1)
	v, err := m.tryVerify(readAll, tap(func(string) error { return os.Rename(m.dir, m.dir+".away") }))
	must(t, os.Rename(m.dir+".away", m.dir))
	m.wantFault(v, err, false, 0, "no such file")
}

func TestVerifyNamesWhatItCannotMark(t *testing.T) {
	m, files := newVerifyModel(t, 1)
	m.damage(files[0])
	v, err := m.tryVerify(readAll, func(s destination.Store) destination.Store {
		return tappedStore{Store: s, readOnly: true}
	})
	m.wantFault(v, err, true, 1, "checksum")
	if f := v.Folders[0]; !slices.Equal(f.Unmarked, []string{filepath.Base(files[0])}) || len(f.Unprotected()) != 1 {
		t.Errorf("%+v", f)
	}
}

func TestVerifyNeedsPointsAndTheirCatalog(t *testing.T) {
	if _, err := newModel(t, 1, block).tryVerify(readAll, nil); api.CodeOf(err) != api.NotFound {
		t.Errorf("an empty destination: %v", err)
	}
	m, _ := newVerifyModel(t, 1)
	for _, o := range []VerifyOptions{{Volume: "W"}, {VolumeID: "fedcba9876543210"}} {
		if _, err := m.tryVerify(o, nil); api.CodeOf(err) != api.NotFound {
			t.Errorf("%+v: %v", o, err)
		}
	}
	other := filepath.Join(m.dir, "W-fedcba9876543210")
	must(t, os.Mkdir(other, 0o700))
	must(t, os.WriteFile(other+"/a@20260101-000000-abcd.01234567.qcow2", nil, 0o600))
	v, err := m.tryVerify(readAll, nil)
	m.wantFault(v, err, false, 0, "missing or damaged")
	must(t, os.WriteFile(filepath.Join(m.dir, "V-"+volumeID, "catalog-0000000099.json"), []byte("{"), 0o600))
	v, err = m.tryVerify(VerifyOptions{Volume: "V"}, nil)
	m.wantFault(v, err, false, 0, "the newest catalog")
}

func TestVerifySharesCoverEverything(t *testing.T) {
	m, files := newVerifyModel(t, 12)
	o, read := VerifyOptions{ReadPercent: 34}, map[string]bool{}
	for range 3 {
		v, err := m.tryVerify(o, tap(func(name string) error { read[name] = true; return nil }))
		if err != nil || !v.OK || v.Volumes[0].FilesRead == 0 {
			t.Fatalf("%+v, %v", v, err)
		}
		o.FirstSlot = v.NextSlot
	}
	if len(read) != len(files) {
		t.Errorf("%d of %d files were read", len(read), len(files))
	}
}

// A run that merges and deletes takes place, or gets some way, just before each of the reads.
func TestVerifyBesideARun(t *testing.T) {
	for at := range 3 {
		for _, steps := range []int{10, 13, 14, 15, 18, 21, noCrash} {
			m, _ := newVerifyModel(t, 3)
			opened := 0
			v, err := m.tryVerify(readAll, tap(func(string) error {
				if opened++; opened == at+1 {
					_ = m.run(retention.Policy{Last: 1}, steps)
				}
				return nil
			}))
			if err != nil || !v.OK || len(m.files("*"+markSuffix)) > 0 {
				t.Fatalf("read %d, %d steps: %+v, %v", at, steps, v, err)
			}
		}
	}
}

func TestVerifyEncryptedAndCompressed(t *testing.T) {
	m := newEncryptedModel(t, 1, 64*block)
	m.compress = true
	for range 2 {
		m.fillText(m.content)
		must(t, m.run(retention.Policy{}, noCrash))
	}
	if v, err := m.tryVerify(readAll, nil); err != nil || !v.OK || v.Volumes[0].FilesRead != 2 {
		t.Fatalf("%+v, %v", v, err)
	}
	m.setPassword("another one, as long")
	if v, err := m.tryVerify(readAll, nil); err == nil || len(m.files("*"+markSuffix+"*")) > 0 {
		t.Fatalf("with a wrong key: %+v, %v", v, err)
	}
	m.setPassword(testPassword)
	newest := filepath.Join(m.dir, m.verify()[1].Images[0].File)
	data, err := os.ReadFile(newest)
	must(t, err)
	data[len(data)-2*block]++
	must(t, os.WriteFile(newest, data, 0o600))
	v, err := m.tryVerify(readAll, nil)
	if m.wantFault(v, err, true, 1, "damaged"); !m.verify()[1].Images[0].Damaged {
		t.Error("the damage is not remembered")
	}
}
