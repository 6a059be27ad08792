package archive

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
	"lunar/appliance/service/backup/retention"
)

var (
	keepAll = retention.Policy{}
	keepOne = retention.Policy{Last: 1}
)

// TestSimulation writes, trims and resizes an image between runs that crash at random steps.
func TestSimulation(t *testing.T) {
	seeds := byte(3)
	if long {
		seeds = 30
	}
	for seed := range seeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			const size = 64 * block
			m, keep := newModel(t, seed, size), retention.Policy{Last: 1, Hourly: 3, Daily: 2}
			r := rand.New(m.random)
			for range 25 {
				if n := r.IntN(2 * size); n < size {
					m.content = append(m.content, make([]byte, size)...)[:n]
				}
				part := func() []byte { p := m.content[r.IntN(len(m.content)+1):]; return p[:min(len(p), r.IntN(size/4))] }
				m.random.Read(part())
				clear(part())
				if err := m.run(keep, r.IntN(36)); !errors.Is(err, errCrash) {
					must(t, err)
				}
				m.verify()
			}
			m.verifyWithQEMU()
		})
	}
}

// TestCrashAtEveryStep interrupts a run that merges twice. The next one must leave nothing over.
func TestCrashAtEveryStep(t *testing.T) {
	for steps, err := 0, errCrash; err != nil; steps++ {
		m := newModel(t, 1, 8*block)
		for i := range 2 {
			must(t, m.run(keepAll, noCrash))
			m.content[i*block]++
		}
		if err = m.run(keepOne, steps); !errors.Is(err, errCrash) {
			must(t, err)
		}
		if len(m.verify()) == 0 {
			t.Fatalf("no point is left after %d steps", steps)
		}
		must(t, m.run(keepOne, noCrash))
		if files := m.files("[^.]*"); len(m.verify()) != 1 || len(files) != 3 { // catalog, image, checksums
			t.Fatalf("after a crash at step %d: %q", steps, files)
		}
	}
}

// What a shrink has cut off must not come back when the short file is merged away.
func TestShrinkAndGrow(t *testing.T) {
	m := newModel(t, 1, 2<<20)
	for _, size := range []int{2 << 20, 5000, 100000, 100001} {
		m.content = append(m.content, make([]byte, size)...)[:size]
		must(t, m.run(keepOne, noCrash))
		m.verifyWithQEMU()
	}
}

func TestFullCopyIsMergedOnlyWhenWorthIt(t *testing.T) {
	m := newModel(t, 1, 4<<20)
	must(t, m.run(keepOne, noCrash))
	full := m.files("*.qcow2")[0]
	must(t, os.WriteFile(full+".notes", nil, 0o600))
	for i := range 3 {
		m.content[i*block]++
		must(t, m.run(keepOne, noCrash))
	}
	if files := m.files("*.qcow2"); len(files) != 2 || files[0] != full {
		t.Errorf("after small changes: %q", files)
	}
	m.random.Read(m.content[2<<20:])
	must(t, m.run(keepOne, noCrash))
	if !m.verify()[0].Images[0].Full || len(m.files("*.qcow2")) != 1 || len(m.files("*.notes")) != 1 {
		t.Errorf("after a large change: %q", m.files("*"))
	}
}

// A continued file is not read again, and yet verified as a whole.
func TestContinue(t *testing.T) {
	for _, damaged := range []bool{false, true} {
		m := newModel(t, 1, 5<<20)
		if m.badFrom = 4 << 20; !errors.Is(m.run(keepAll, noCrash), errCrash) {
			t.Fatal("a failed read went unnoticed")
		}
		if m.badFrom = 0; damaged {
			m.damage(m.files("*.part")[0])
			if err := m.run(keepAll, noCrash); !errors.Is(err, qcow2.ErrDamaged) || len(m.verify()) > 0 {
				t.Fatal("a damaged file was accepted:", err)
			}
		}
		must(t, m.run(keepAll, noCrash))
		if len(m.verify()) != 1 || !damaged && m.read.Load() != 5<<20 {
			t.Errorf("%d bytes were read", m.read.Load())
		}
	}
}

func TestDamagedDestination(t *testing.T) {
	m := newModel(t, 1, 64*block)
	must(t, m.run(keepOne, noCrash))
	m.damage(m.files("*.qcow2")[0])
	if err := m.run(keepOne, noCrash); !errors.Is(err, qcow2.ErrDamaged) {
		t.Error("merge:", err)
	}
	must(t, m.run(keepOne, noCrash))
	m.verify()

	must(t, os.Remove(m.files("*.qcow2")[0]))
	must(t, m.run(keepOne, noCrash))
	m.verify()

	m.damage(m.files("*.json")[0])
	apitest.WantRefusal(t, m.run(keepOne, noCrash), api.Failed, "catalog", "qemu-img")
	if len(m.files("*.qcow2")) != 1 {
		t.Error("files were deleted without a catalog")
	}
}

func TestSecondWriter(t *testing.T) {
	m := newModel(t, 1, block)
	s := m.open()
	defer s.Close()
	w, err := OpenWriter(t.Context(), s, volumeID, "V", false)
	must(t, err)
	apitest.WantRefusal(t, m.run(keepAll, noCrash), api.Busy, "another backup")
	must(t, os.Remove(m.files(".lock")[0])) // like a store without locks
	must(t, m.run(keepAll, noCrash))
	apitest.WantRefusal(t, w.Begin(t.Context(), &Point{}), api.Busy, "changed")
}

// delayedClaimStore lets another writer run just before Claim.
type delayedClaimStore struct {
	destination.Store
	beforeClaim func()
}

func (s delayedClaimStore) Claim(ctx context.Context, folder string) error {
	s.beforeClaim()
	return s.Store.Claim(ctx, folder)
}

func TestPointCompletedBeforeClaim(t *testing.T) {
	m := newModel(t, 1, 8*block)
	must(t, m.run(keepOne, noCrash))
	m.random.Read(m.content[block:])
	const stepsOfBegin = 3
	if err := m.run(keepOne, stepsOfBegin); !errors.Is(err, errCrash) {
		t.Fatal("the run was not interrupted:", err)
	}
	m.wrap = func(s destination.Store) destination.Store {
		m.wrap = nil
		return delayedClaimStore{s, func() { must(t, m.run(keepOne, noCrash)) }}
	}
	apitest.WantRefusal(t, m.run(keepOne, noCrash), api.Busy, "changed")
	if all := m.verify(); len(all) != 1 || all[0].Images[0].Damaged || !all[0].Images[0].Full {
		t.Fatalf("want the other writer's merged point: %+v", all)
	}
	must(t, m.run(keepOne, noCrash))
}

func TestPruneDuringRestore(t *testing.T) {
	m := newModel(t, 1, block)
	must(t, m.run(keepOne, noCrash))
	s, calls := m.open(), 0
	defer s.Close()
	must(t, WithCopy(t.Context(), s, "V", ByName(imagePath, ""), func(c *Copy) error {
		if calls++; calls == 1 {
			must(t, m.run(keepOne, noCrash))
		}
		return c.Restore(t.Context(), func([]byte, int64) error { return nil })
	}))
}

// rclone deletes a file before it moves its replacement there, and writes new files in place.
func TestRcloneKilled(t *testing.T) {
	if !long {
		t.Skip("needs rclone: make suite NAME=backup")
	}
	m := newModel(t, 1, 8*block)
	m.kind = "rclone:"
	must(t, m.run(keepAll, noCrash))
	file := m.files("*.qcow2")[0]
	must(t, os.Rename(file, file+".part"))
	must(t, os.WriteFile(m.dir+"/V-"+volumeID+"/catalog-0000000003.json", []byte(`{"format":1,"cr`), 0o600))
	m.verify()
	must(t, m.run(keepAll, noCrash))
	m.kind = ""
	m.verifyWithQEMU()
	if all := m.verify(); len(all) != 2 || all[1].Images[0].Full {
		t.Errorf("%+v", all)
	}
}

func FuzzCatalog(f *testing.F) {
	const file = `"a@20260101-000000-abcd.01234567.qcow2"`
	f.Add(`{"points":[{"images":[{"file":` + file + `}]}],"files":{` + file + `:{}}}`)
	f.Add(`{"points":[null],"files":{` + file + `:{"backing":` + file + `}}}`)
	f.Fuzz(func(t *testing.T, body string) {
		c, err := decodeCatalog(fmt.Appendf(nil, `{"format":1,"crc32":%d,"catalog":%s}`, crc32.ChecksumIEEE([]byte(body)), body))
		if err != nil {
			return
		}
		c.Merging = ""
		if c.dropUnneeded(); !c.consistent() {
			t.Error("a needed file was dropped")
		}
		for _, p := range c.Points {
			c.Describe(p)
		}
	})
}
