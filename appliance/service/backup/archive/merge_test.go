package archive

import (
	"errors"
	"fmt"
	"os"
	"testing"

	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/retention"
)

func (m *modelImage) newestCatalog() (file string, number int64) {
	all := m.files("catalog-*.json")
	return all[len(all)-1], generation(destination.Entry{Name: all[len(all)-1]})
}

func TestMergesShareOneCatalog(t *testing.T) {
	m := newModel(t, 1, 0)
	var images []string
	for i := range 16 {
		images = append(images, fmt.Sprint(i, "-0"))
	}
	m.addPoint(keepOne, nil, images...)
	_, before := m.newestCatalog()
	m.addPoint(keepOne, nil, images...)
	if _, after := m.newestCatalog(); after-before > 4 || len(m.files("*.qcow2")) != len(images) {
		t.Errorf("%d catalogs were written; files: %q", after-before, m.files("*.qcow2"))
	}
}

func TestCrashInBatchOfMerges(t *testing.T) {
	images := []string{"a1", "b2"}
	for steps, err := 18, errCrash; err != nil; steps++ { // the earlier steps write the point
		m := newModel(t, 1, 0)
		m.addPoint(keepAll, nil, images...)
		if err = m.tryPoint(keepOne, steps, nil, images...); !errors.Is(err, errCrash) {
			must(t, err)
		}
		m.listCopies()
		m.addPoint(keepOne, nil, images...)
		if got := m.listCopies(); got != "3:a,b" || len(m.files("[^.]*")) != 5 {
			t.Fatalf("after a crash at step %d: %s, %q", steps, got, m.files("*"))
		}
	}
}

// Release 0.8 stores the lower files of a batch of merges as damaged.
func TestShieldedFileIsReadAsIntact(t *testing.T) {
	const shielded, damaged = "a@20260101-000000-0000.00000001.qcow2", "b@20260101-000000-0000.00000001.qcow2"
	stored := &Catalog{
		Files:    map[string]*storedFile{shielded: {Damaged: true}, damaged: {Damaged: true}},
		Shielded: []string{shielded},
	}
	data, err := stored.encode()
	must(t, err)
	c, err := decodeCatalog(data)
	must(t, err)
	if c.Files[shielded].Damaged || !c.Files[damaged].Damaged || len(c.Shielded) > 0 {
		t.Errorf("%s is read as %+v and %+v", data, c.Files[shielded], c.Files[damaged])
	}
}

// Reading a file that is known to be cut off would only fail a run whose own point is good.
func TestDeadChainIsNotMerged(t *testing.T) {
	m := newModel(t, 1, 64*block)
	must(t, os.Truncate(m.addPoints(2)[0], 9*block))
	must(t, m.run(retention.Policy{Last: 2}, noCrash))
	m.wantPoints("xF")
}

func TestCatalogNamesNoMergeOfADroppedFile(t *testing.T) {
	name := func(n string) string { return "a@20260101-000000-0000.0000000" + n + ".qcow2" }
	c := &Catalog{Points: []*Point{{Images: []Image{{File: name("2")}}}}, Files: map[string]*storedFile{
		name("1"): {}, name("2"): {Backing: name("1")}, name("3"): {}, name("4"): {Backing: name("3")},
	}}
	c.setMerging([]string{name("4"), name("2")})
	c.dropUnneeded()
	if _, err := c.encode(); err != nil || c.Merging != name("2") || len(c.MergingToo) > 0 {
		t.Errorf("%v, merging %v", err, c.merging())
	}
	c.Merging = name("4")
	if _, err := c.encode(); err == nil {
		t.Error("a catalog that no reader takes would be written")
	}
}
