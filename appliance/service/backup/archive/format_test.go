package archive

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/service/backup/qcow2"
	"lunar/appliance/service/backup/retention"
)

const testPassword = "correct horse, ä"

func (m *modelImage) setPassword(password string) {
	m.envFile = filepath.Join(m.t.TempDir(), "env")
	must(m.t, os.WriteFile(m.envFile, []byte("LUNAR_BACKUP_PASSWORD='"+password+"'\n"), 0o600))
}

func newEncryptedModel(t *testing.T, seed byte, size int) *modelImage {
	m := newModel(t, seed, size)
	m.setPassword(testPassword)
	m.encrypt = true
	return m
}

// fillText fills p with data that compresses to about a quarter.
func (m *modelImage) fillText(p []byte) {
	m.random.Read(p)
	for i := range p {
		p[i] = 'a' + p[i]&3
	}
}

// checkWithQEMU lets qemu-img check a point's file, and restore it by the manual's command.
func (m *modelImage) checkWithQEMU(p api.BackupPoint) {
	m.t.Helper()
	if _, err := exec.LookPath("qemu-img"); err != nil {
		m.t.Skipf("%v: run appliance/test/packages.sh client", err)
	}
	folder, file := filepath.Split(filepath.Join(m.dir, p.Images[0].File))
	image, raw := []string{file}, filepath.Join(m.t.TempDir(), "raw")
	if m.encrypt {
		image = []string{"--object", "secret,id=key,data=" + strings.ReplaceAll(testPassword, ",", ",,"),
			"--image-opts", "driver=qcow2,file.driver=luks,file.key-secret=key,file.file.filename=" + file}
	}
	for _, args := range [][]string{{"check"}, {"convert", raw}} {
		cmd := exec.Command("qemu-img", slices.Concat(args[:1], image, args[1:])...)
		cmd.Dir = folder
		if out, err := cmd.CombinedOutput(); err != nil {
			m.t.Fatalf("%v: %v: %s", cmd, err, out)
		}
	}
	got, err := os.ReadFile(raw)
	want := slices.Concat(m.points[p.Name], make([]byte, -len(m.points[p.Name])&511))
	if err != nil || !bytes.Equal(got, want) {
		m.t.Fatalf("for qemu-img, point %s differs at %v: %v", p.Name, differences(got, want), err)
	}
}

// stored returns the content of the volume's folder.
func (m *modelImage) stored() map[string]string {
	all := map[string]string{}
	for _, file := range m.files("*") {
		data, err := os.ReadFile(file)
		must(m.t, err)
		all[filepath.Base(file)] = string(data)
	}
	return all
}

// TestMixedChains changes, trims and resizes an image between runs that crash, and that compress or not. So
// chains and merges have files of all kinds and cluster sizes.
func TestMixedChains(t *testing.T) {
	seeds, rounds := byte(1), 10
	if long {
		seeds, rounds = 12, 25
	}
	for seed := range seeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			const size = 5 << 20
			m := newModel(t, seed, size)
			if seed%6 == 5 {
				m = newEncryptedModel(t, seed, size)
			}
			m.fillText(m.content)
			r := rand.New(m.random)
			for round := range rounds {
				if n := size/2 + r.IntN(2*size); n < size {
					m.content = append(m.content, make([]byte, size)...)[:n]
				}
				part := func(limit int) []byte {
					p := m.content[r.IntN(len(m.content)/2):]
					return p[:min(len(p), r.IntN(limit))]
				}
				m.fillText(part([]int{block, 2 * size}[r.IntN(2)]))
				m.random.Read(part(20 * block))
				clear(part(size / 8))
				m.compress = round == 0 || r.IntN(4) > 0
				if err := m.run(retention.Policy{Last: 2}, 5+r.IntN(60)); !errors.Is(err, errCrash) {
					must(t, err)
				}
				if all := m.verify(); len(all) > 0 {
					m.checkWithQEMU(all[len(all)-1])
				}
			}
		})
	}
}

// Large clusters would hide the blocks between the changes, and would have to store them.
func TestScatteredIncrementKeepsSmallClusters(t *testing.T) {
	m := newModel(t, 1, 5<<20)
	m.fillText(m.content)
	m.compress = true
	must(t, m.run(keepAll, noCrash))
	for off := 0; off < len(m.content); off += 2 * block {
		m.content[off]++
	}
	must(t, m.run(keepAll, noCrash))
	all := m.verify()
	if full, step := all[0].Images[0], all[1].Images[0]; step.Stored > full.Stored*2/3 {
		t.Errorf("%+v on %+v", step, full)
	}
	m.checkWithQEMU(all[1])
}

// A release that cannot read compressed files must refuse the folder, and only such a one.
func TestCompressionRaisesTheCatalogFormat(t *testing.T) {
	m := newModel(t, 1, 4<<20)
	m.fillText(m.content)
	expect := func(format int) {
		t.Helper()
		must(t, m.run(keepOne, noCrash))
		data, err := os.ReadFile(m.files("catalog-*")[0])
		if err != nil || !bytes.HasPrefix(data, fmt.Appendf(nil, `{"format":%d,`, format)) {
			t.Fatalf("%.20s, %v", data, err)
		}
	}
	expect(1)
	m.fillText(m.content[:3<<20])
	m.compress = true
	expect(2)
	m.fillText(m.content[1<<20:])
	m.compress = false
	expect(2)
	p := m.verify()[0]
	if f := p.Images[0]; !f.Full || f.Stored > 2<<20 {
		t.Errorf("the merged file is not compressed: %+v", f)
	}
	m.checkWithQEMU(p)
}

func TestNewerCatalogChangesNothing(t *testing.T) {
	m := newModel(t, 1, 8*block)
	must(t, m.run(keepAll, noCrash))
	text := fmt.Appendf(nil, `{"format":%d,"catalog":"of another shape"}`, catalogFormat+1)
	must(t, os.WriteFile(m.files("")[0]+"/catalog-0000000099.json", text, 0o600))
	m.expectRefusal(api.Invalid, "later release")
}

// expectRefusal checks that a run, a restore and a verification are refused, and change nothing.
func (m *modelImage) expectRefusal(code api.Code, text string) {
	m.t.Helper()
	before, s := m.stored(), m.open()
	defer s.Close()
	apitest.WantRefusal(m.t, m.run(keepOne, noCrash), code, text)
	_, err := m.restore(s, "")
	apitest.WantRefusal(m.t, err, code, text)
	_, err = Verify(m.t.Context(), s, VerifyOptions{ReadPercent: 100})
	apitest.WantRefusal(m.t, err, code, text)
	if !maps.Equal(before, m.stored()) {
		m.t.Errorf("the folder has changed: %q", m.files("*"))
	}
}

func TestEncryptedChain(t *testing.T) {
	m := newEncryptedModel(t, 1, 3<<20)
	m.fillText(m.content)
	for _, m.compress = range []bool{false, true, false} {
		m.fillText(m.content[:block])
		must(t, m.run(retention.Policy{Last: 1}, noCrash))
		m.encrypt = false // the folder stays as it is
	}
	m.encrypt = true
	all := m.verify()
	if len(all) != 1 || len(m.files("*.qcow2.luks")) != 2 || len(m.files("[^.]*")) != 6 {
		t.Fatalf("%+v in %q", all, m.files("*"))
	}
	m.checkWithQEMU(all[0])
	for name, data := range m.stored() {
		for _, plain := range []string{"QFI\xfb", "LUNARCRC", "disk.img", string(m.content[1<<20:][:32])} {
			if strings.Contains(data, plain) {
				t.Errorf("%s has %q", name, plain)
			}
		}
	}
}

func TestWrongPasswordChangesNothing(t *testing.T) {
	m := newEncryptedModel(t, 1, 8*block)
	must(t, m.run(keepAll, noCrash))
	for password, want := range map[string]string{"": "need a password", "another password": "does not decrypt"} {
		m.setPassword(password)
		m.encrypt = password != ""
		m.expectRefusal(api.Refused, want)
	}
}

func TestEncryptedFolderHidesNoOtherVolume(t *testing.T) {
	m := newModel(t, 1, 8*block)
	must(t, m.run(keepAll, noCrash))
	plain, other := filepath.Base(m.files("")[0]), m.dir+"/V-2-00000000000000ff"
	must(t, os.Mkdir(other, 0o700))
	must(t, os.WriteFile(other+"/catalog-0000000001.json.enc", nil, 0o600))
	s := m.open()
	defer s.Close()
	_, err := m.restore(s, "")
	must(t, err)
	_, err = Points(t.Context(), s, "")
	apitest.WantRefusal(t, err, api.Refused, "need a password", plain)
}

func TestEncryptionIsRefused(t *testing.T) {
	m := newEncryptedModel(t, 1, 8*block)
	m.setPassword("short")
	apitest.WantRefusal(t, m.run(keepAll, noCrash), api.Refused, "at least 12")
	if files := m.files(""); len(files) > 0 {
		t.Errorf("%q was made", files)
	}
	m.setPassword(testPassword)
	m.encrypt = false
	must(t, m.run(keepAll, noCrash))
	before := m.stored()
	m.encrypt = true
	apitest.WantRefusal(t, m.run(keepAll, noCrash), api.Refused, "not encrypted")
	if !maps.Equal(before, m.stored()) {
		t.Errorf("the folder has changed: %q", m.files("*"))
	}
	must(t, os.WriteFile(m.files("")[0]+"/catalog-0000000001.json.enc", nil, 0o600))
	apitest.WantRefusal(t, m.run(keepAll, noCrash), api.Refused, "both encrypted and unencrypted")
}

func TestDamageInAnEncryptedFolder(t *testing.T) {
	m := newEncryptedModel(t, 1, 8*block)
	must(t, m.run(keepAll, noCrash))
	guard := m.files("catalog-*.json")[0]
	must(t, os.Remove(guard))
	must(t, os.WriteFile(filepath.Dir(guard)+"/catalog-0000000009.json.enc", []byte("LUNARENC torn"), 0o600))
	file := m.files("*.luks")[0]
	data, err := os.ReadFile(file)
	must(t, err)
	data[5000] ^= 1 // in its key slot
	must(t, os.WriteFile(file, data, 0o600))
	s := m.open()
	defer s.Close()
	if _, err := m.restore(s, ""); !errors.Is(err, qcow2.ErrDamaged) {
		t.Fatal(err)
	}
	m.encrypt = false
	must(t, m.run(keepAll, noCrash))
	if all := m.verify(); len(all) != 2 || !all[0].Images[0].Damaged || !all[1].Images[0].Full {
		t.Errorf("%+v", all)
	}
	text, err := os.ReadFile(guard)
	if err != nil || !bytes.HasPrefix(text, []byte(`{"format":2,`)) {
		t.Errorf("nothing keeps older releases out: %q, %v", text, err)
	}
}

// The second pass over the data is interrupted.
func TestContinueCompressedAndEncrypted(t *testing.T) {
	const size = 9 << 20
	m := newEncryptedModel(t, 1, size)
	m.compress = true
	failOnce := func(s Source) Source {
		read := s.Read
		s.Read = func(p []byte, off int64) error {
			if off >= 8<<20 && m.read.Load() >= size {
				return errCrash
			}
			return read(p, off)
		}
		return s
	}
	s := m.open()
	w, err := OpenWriter(t.Context(), s, volumeID, "V", false)
	must(t, err)
	p := &Point{Taken: m.clock}
	must(t, w.Begin(t.Context(), p))
	m.points[p.Name] = m.content
	if err := w.Add(t.Context(), p, failOnce(m.source(w, m.content))); !errors.Is(err, errCrash) {
		t.Fatal(err)
	}
	s.Close()
	checkpoint, err := os.ReadFile(m.files("*.resume")[0])
	if err != nil || len(checkpoint) != 512 || bytes.Contains(checkpoint, []byte("Identity")) {
		t.Errorf("the checkpoint is %q: %v", checkpoint, err)
	}
	m.read.Store(0)
	must(t, m.run(keepAll, noCrash))
	if again := m.read.Load() - size; len(m.verify()) != 1 || again > size/2 {
		t.Errorf("%d bytes were written again", again)
	}
}
