package archive

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
)

// markWrongly leaves a mark beside the intact first file of a chain, as a failing disk controller would.
func (m *modelImage) markWrongly(file string) {
	m.t.Helper()
	m.rot(rottenStore{file: strings.TrimSuffix(filepath.Base(file), qcow2.LUKSSuffix), times: noCrash})
	v, err := m.tryVerify(readAll, nil)
	m.wrap = nil
	m.wantFault(v, err, true, 2, "cannot be read")
}

func (m *modelImage) wantCleared(warning string) {
	m.t.Helper()
	v, err := m.tryVerify(VerifyOptions{ReadPercent: 1}, nil)
	if err != nil || !v.OK || len(v.Warnings) != 1 || !strings.Contains(v.Warnings[0], warning) {
		m.t.Fatalf("%+v, %v", v.BackupVerification, err)
	}
}

func TestVerifyClearsMarkOfIntactFile(t *testing.T) {
	m, files := newVerifyModel(t, 2)
	m.markWrongly(files[0])
	v, err := m.tryVerify(VerifyOptions{}, nil)
	m.wantFault(v, err, true, 2, "--read")
	m.wantCleared("their marks are removed")
	must(t, m.run(keepAll, noCrash))
	m.wantPoints("Fii")
}

func TestVerifyClearsFlagInCatalog(t *testing.T) {
	for _, m := range []*modelImage{newModel(t, 1, 16*block), newEncryptedModel(t, 1, 16*block)} {
		m.addPoints(2)
		m.markWrongly(m.verify()[0].Images[0].File)
		must(t, m.run(keepAll, noCrash))
		m.wantPoints("xxF")
		m.wantCleared("their marks are removed")
		m.wantPoints("FiF")
		must(t, m.run(keepAll, noCrash))
		m.wantPoints("FiFi")
		if left := m.files("*.qcow2.[di]*"); len(left) > 0 {
			t.Errorf("left over: %q", left)
		}
	}
}

func TestDamagedFileKeepsItsMark(t *testing.T) {
	m, files := newVerifyModel(t, 2)
	m.damage(files[0])
	for range 2 {
		v, err := m.tryVerify(readAll, nil)
		m.wantFault(v, err, true, 2, "damaged")
		m.wantPoints("xx")
	}
}

// undeletingStore reports success for a deletion, and keeps the files.
type undeletingStore struct{ destination.Store }

func (undeletingStore) Delete(context.Context, []destination.Entry) error { return nil }

func TestVerifyNamesMarksThatStay(t *testing.T) {
	m, files := newVerifyModel(t, 2)
	m.markWrongly(files[0])
	m.wrap = func(s destination.Store) destination.Store { return undeletingStore{s} }
	m.wantCleared("cannot be removed")
}

func TestClearanceDoesNotHideLaterDamage(t *testing.T) {
	m, files := newVerifyModel(t, 2)
	m.markWrongly(files[0])
	must(t, m.run(keepAll, noCrash))
	m.wantCleared("removed")
	m.changeCatalog(func(w *Writer) { w.Files[filepath.Base(files[0])].Damaged = true })
	if len(m.files("*.intact-*")) != 1 {
		t.Fatal("the clearance is gone")
	}
	m.wantPoints("xxF")
}

func (m *modelImage) changeCatalog(change func(*Writer)) {
	s := m.open()
	defer s.Close()
	w, err := OpenWriter(m.t.Context(), s, volumeID, "V", true)
	must(m.t, err)
	change(w)
	must(m.t, w.save(m.t.Context()))
}

// The catalog places a flagged file between two files, of which the upper one names the lower one in its header.
func TestShieldedFileStaysFlagged(t *testing.T) {
	m, files := newVerifyModel(t, 2)
	m.changeCatalog(func(w *Writer) { w.Points = w.Points[:1] })
	data, err := os.ReadFile(files[1])
	must(t, err)
	upper := filepath.Base(m.addPoints(1)[1])
	must(t, os.WriteFile(files[1], data, 0o600))
	m.changeCatalog(func(w *Writer) {
		shielded := *w.Files[upper]
		shielded.Damaged, shielded.Length = true, int64(len(data))
		w.Files[filepath.Base(files[1])] = &shielded
		w.Files[upper].Backing = filepath.Base(files[1])
	})
	read := false
	_, err = m.tryVerify(readAll, tap(func(name string) error {
		read = read || strings.HasSuffix(files[1], name)
		return nil
	}))
	if err != nil || !read {
		t.Fatalf("read %t: %v", read, err)
	}
	m.withVolumePoint(func(p *VolumePoint, c *Copy) {
		if err := p.Recheck(t.Context(), c); !errors.Is(err, errStillFlagged) {
			t.Errorf("the file is not both intact and flagged: %v", err)
		}
	})
	if cleared := m.files("*.intact-*"); len(cleared) > 0 {
		t.Errorf("%q", cleared)
	}
}

func TestRestoreClearsMarkOfIntactFile(t *testing.T) {
	m, files := newVerifyModel(t, 2)
	m.markWrongly(files[0])
	s := m.open()
	defer s.Close()
	_, err := m.restore(s, "")
	must(t, err)
	m.wantPoints("Fi")
}

func TestRecheckTellsIntactFromDamaged(t *testing.T) {
	for _, damaged := range []bool{false, true} {
		m, files := newVerifyModel(t, 2)
		m.markWrongly(files[0])
		if damaged {
			m.damage(files[0])
		}
		s := m.open()
		defer s.Close()
		must(t, WithVolumePoint(t.Context(), s, "V", "", "", func(p *VolumePoint) error {
			copies, err := p.Copies(nil, "")
			must(t, err)
			err = p.Recheck(t.Context(), copies[imagePath])
			if errors.Is(err, qcow2.ErrDamaged) != damaged || p.Damaged(copies[imagePath]) != damaged {
				t.Errorf("damaged %t: %v", damaged, err)
			}
			return nil
		}))
	}
}

func TestVerifyClearsMarkOfIntactSetup(t *testing.T) {
	m := newModel(t, 1, block)
	m.runWithSetup()
	must(t, os.WriteFile(m.files("setup-*")[0]+markSuffix, nil, 0o600))
	m.wantCleared("their marks are removed")
	if m.verify()[0].SetupDamaged {
		t.Error("the setup still counts as damaged")
	}
}

func TestRestoreFindsWronglyMarkedEarlierCopy(t *testing.T) {
	for _, newChain := range []bool{false, true} {
		m, files := newVerifyModel(t, 2)
		m.markWrongly(files[0])
		if newChain {
			must(t, m.run(keepAll, noCrash))
		}
		points := m.verify()
		newest := filepath.Join(m.dir, points[len(points)-1].Images[0].File)
		m.damage(newest)
		must(t, os.WriteFile(newest+markSuffix, nil, 0o600))
		m.withVolumePoint(func(p *VolumePoint, c *Copy) {
			if err := p.Recheck(t.Context(), c); !errors.Is(err, qcow2.ErrDamaged) {
				t.Fatal(err)
			}
			if !newChain {
				m.wantPoints("Fx")
			}
			if got := p.EarlierGood(t.Context(), c, nil); got == nil || got.Point != points[len(points)-2].Name {
				t.Errorf("new chain %t: %+v", newChain, got)
			}
		})
	}
}

func TestRecheckCanKeepMarks(t *testing.T) {
	m, files := newVerifyModel(t, 2)
	m.markWrongly(files[0])
	m.withVolumePoint(func(p *VolumePoint, c *Copy) {
		p.KeepMarks = true
		must(t, p.Recheck(t.Context(), c))
	})
	m.wantPoints("xx")
}
