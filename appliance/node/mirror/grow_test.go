package mirror

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/datapath/md"
)

func TestMain(m *testing.M) { os.Exit(etcdtest.Run(m)) }

const oldDiskSize, newDiskSize = 16 << 20, 32 << 20

// enlargedCopy is a disk whose metadata is to be moved. Its writes fail once writesLeft has run out.
type enlargedCopy struct {
	*os.File
	t          *testing.T
	db         *records.Catalog
	volumeID   string
	writesLeft int
	onWrite    func()
}

var errInterrupted = errors.New("interrupted")

func (c *enlargedCopy) WriteAt(p []byte, at int64) (int, error) {
	if c.writesLeft--; c.writesLeft < 0 {
		return 0, errInterrupted
	}
	c.onWrite()
	return c.File.WriteAt(p, at)
}

func newEnlargedCopy(t *testing.T, db *records.Catalog, id string) *enlargedCopy {
	file, err := os.Create(filepath.Join(t.TempDir(), "disk"))
	must(t, err)
	t.Cleanup(func() { file.Close() })
	must(t, file.Truncate(newDiskSize))
	must(t, md.Format(file, md.Copy{VolumeID: id, DiskID: 1, DiskSize: oldDiskSize, Size: md.DataSize(oldDiskSize)}))
	_, err = db.AddMirroredVolume(t.Context(), records.Volume{ID: id, Name: id}, records.Mirror{
		Copies: []records.MirrorCopy{{Node: "a", DiskID: 1, DiskSize: oldDiskSize, NewDiskSize: newDiskSize}},
	})
	must(t, err)
	return &enlargedCopy{File: file, t: t, db: db, volumeID: id, writesLeft: 100, onWrite: func() {}}
}

func (c *enlargedCopy) record() records.Mirror {
	m, err := c.db.Mirror(c.t.Context(), c.volumeID)
	must(c.t, err)
	return m
}

func (c *enlargedCopy) move(revision int64) error {
	_, err := moveOnDisk(c.t.Context(), c.db, c, "a", metadataMove{VolumeID: c.volumeID, Revision: revision})
	return err
}

func (c *enlargedCopy) hasSuperblock(diskSize int64) bool {
	sb, err := md.ReadSuperblock(c, diskSize)
	return err == nil && sb.InSync
}

func TestMetadataMoveSurvivesAnInterruptionAtEachWrite(t *testing.T) {
	db := records.NewCatalog(etcdtest.Start(t))
	for writes, err := 0, errInterrupted; errors.Is(err, errInterrupted); writes++ {
		c := newEnlargedCopy(t, db, fmt.Sprint("v", writes))
		c.writesLeft = writes
		err = c.move(c.record().Revision)
		m := c.record()
		if !c.hasSuperblock(m.Copies[0].DiskSize) {
			t.Fatalf("after %d writes, no superblock is at the recorded place: %+v", writes, m.Copies)
		}
		if c.hasSuperblock(oldDiskSize) && nodeInTheWay(&m, md.DataSize(newDiskSize)) == "" {
			t.Fatalf("after %d writes, the array could grow over the old superblock: %+v", writes, m.Copies)
		}
		c.writesLeft = 100
		must(t, c.move(m.Revision))
		if c.record().Copies[0].DiskSize != newDiskSize || !c.hasSuperblock(newDiskSize) || c.hasSuperblock(oldDiskSize) {
			t.Fatalf("after %d writes, a second attempt has not finished the move: %+v", writes, c.record().Copies)
		}
	}
}

// Once the coordinator has written the record again, its gates may be writing to the old place.
func TestLateMetadataMoveFails(t *testing.T) {
	db := records.NewCatalog(etcdtest.Start(t))
	for _, when := range []string{"before", "during"} {
		c := newEnlargedCopy(t, db, when)
		revision := c.record().Revision
		rewrite := func() { must(t, db.ReplaceMirror(t.Context(), when, c.record(), 0)) }
		if when == "before" {
			rewrite()
		} else {
			c.onWrite = rewrite
		}
		err := c.move(revision)
		unmoved := c.record().Copies[0].DiskSize == oldDiskSize && c.hasSuperblock(oldDiskSize)
		if !errors.Is(err, store.ErrConflict) || !unmoved {
			t.Errorf("with a write of the record %s the move: %v, %+v", when, err, c.record().Copies)
		}
	}
}

// A restored record can ask for an erasure where the array has grown since.
func TestMetadataMoveErasesNoData(t *testing.T) {
	c := newEnlargedCopy(t, records.NewCatalog(etcdtest.Start(t)), "v")
	must(t, c.move(c.record().Revision))
	data := bytes.Repeat([]byte{7}, oldDiskSize)
	_, err := c.WriteAt(data, 0)
	must(t, err)
	must(t, c.move(c.record().Revision))
	if found, err := os.ReadFile(c.Name()); err != nil || !bytes.HasPrefix(found, data) {
		t.Errorf("data was overwritten: %v", err)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
