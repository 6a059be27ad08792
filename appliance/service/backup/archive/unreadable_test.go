package archive

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
)

// errInconclusive stands for an I/O error of a share.
var errInconclusive = api.Errorf(api.Busy, "input/output error").WithHint("check that it is mounted")

// makeUnreadable lets each read of a file fail without a verdict.
func (m *modelImage) makeUnreadable(file string) {
	m.wrap = func(s destination.Store) destination.Store {
		return &refusingStore{s, filepath.Base(file), errInconclusive}
	}
}

func (m *modelImage) withVolumePoint(use func(*VolumePoint, *Copy)) {
	s := m.open()
	defer s.Close()
	must(m.t, WithVolumePoint(m.t.Context(), s, "V", "", "", func(p *VolumePoint) error {
		copies, err := p.Copies(nil, "")
		must(m.t, err)
		use(p, copies[imagePath])
		return nil
	}))
}

func TestWriterNamesUnreadableFileOfAMerge(t *testing.T) {
	m, files := newVerifyModel(t, 2)
	m.makeUnreadable(files[1])
	if m.run(keepOne, noCrash) == nil {
		t.Fatal("the merge has succeeded")
	}
	err := m.run(keepAll, noCrash)
	apitest.WantRefusal(t, err, api.Busy, filepath.Base(files[1]), "move it away")
	if strings.Contains(err.Error(), "mounted") {
		t.Error(err)
	}
	must(t, os.Remove(files[1]))
	must(t, m.run(keepAll, noCrash))
	m.wantPoints("xF")
}

func TestVolumeRestoreNamesUnreadableFile(t *testing.T) {
	m, files := newVerifyModel(t, 2)
	m.makeUnreadable(files[1])
	m.withVolumePoint(func(p *VolumePoint, c *Copy) {
		err := p.Read(t.Context(), c, func() error { _, err := c.DataBytes(t.Context(), nil, 0); return err })
		apitest.WantRefusal(t, err, api.Busy, filepath.Base(files[1]), "move it away", "--skip-damaged")
	})
	must(t, os.Remove(files[1]))
	m.withVolumePoint(func(p *VolumePoint, c *Copy) {
		if p.Recheck(t.Context(), c) == nil || p.EarlierGood(t.Context(), c, nil) == nil {
			t.Error("the earlier copy does not stand in")
		}
	})
}

func TestVolumeRestoreNamesUnreadableSetup(t *testing.T) {
	m := newModel(t, 1, block)
	m.runWithSetup()
	file := m.files("setup-*")[0]
	m.makeUnreadable(file)
	m.withVolumePoint(func(p *VolumePoint, _ *Copy) {
		_, err := p.Setup(t.Context(), p.Name)
		apitest.WantRefusal(t, err, api.Busy, filepath.Base(file), "move it away")
	})
	must(t, os.Remove(file))
	m.withVolumePoint(func(p *VolumePoint, _ *Copy) {
		if _, err := p.Setup(t.Context(), p.Name); !errors.Is(err, qcow2.ErrDamaged) {
			t.Error(err)
		}
	})
}

func TestUnreadableFileDoesNotHoldTheTurn(t *testing.T) {
	for _, percent := range []int{1, 99} { // alone in its share, and with others
		m, files := newVerifyModel(t, 4)
		o, opened := VerifyOptions{ReadPercent: percent}, map[string]bool{}
		for range files {
			v, err := m.tryVerify(o, tap(func(name string) error {
				if opened[name] = true; strings.HasSuffix(files[1], name) {
					return errInconclusive
				}
				return nil
			}))
			if err != nil || v.RepeatShare {
				t.Fatalf("%d%%: %+v, %v", percent, v, err)
			}
			o.FirstSlot = v.NextSlot
		}
		if len(opened) != len(files) {
			t.Errorf("%d%%: %v", percent, opened)
		}
	}
}

func TestOutageHoldsTheTurn(t *testing.T) {
	m, _ := newVerifyModel(t, maxFailedReads+6)
	for percent, delivered := range map[int]int{1: 0, 99: 1} {
		v, err := m.tryVerify(VerifyOptions{ReadPercent: percent}, tap(func(string) error {
			if delivered--; delivered < 0 {
				return errInconclusive
			}
			return nil
		}))
		if err != nil || !v.RepeatShare {
			t.Errorf("%d%%: %+v, %v", percent, v, err)
		}
	}
}
