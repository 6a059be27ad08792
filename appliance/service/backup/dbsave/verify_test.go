package dbsave

import (
	"context"
	"io"
	"os"
	"testing"

	"lunar/appliance/service/backup/destination"
)

// wantVerified checks how many of the two files a verification finds whole, damaged, and neither.
func (f *testFolder) wantVerified(all bool, whole, damaged, unchecked int) {
	f.Helper()
	sh := f.open()
	defer sh.Store.Close()
	folders, faults, err := sh.Verify(f.Context(), all)
	count := map[bool]int{}
	for _, fault := range faults {
		count[fault.Damaged]++
	}
	if f.check(err); len(folders) != 1 || folders[0].Files != 2 || folders[0].FilesRead != whole ||
		count[true] != damaged || count[false] != unchecked {
		f.Fatalf("%+v, %+v", folders, faults)
	}
}

func TestVerifyFindsDamage(t *testing.T) {
	for _, encrypt := range []bool{false, true} {
		f := newTestFolder(t)
		f.options.Encrypt = encrypt
		older, newest := f.add(1, 0), f.add(2, 0)
		f.wantVerified(true, 2, 0, 0)
		f.check(os.Truncate(older, 100))
		f.wantVerified(false, 1, 0, 0)
		f.wantVerified(true, 1, 1, 0)
		if encrypt {
			f.setPassword("quite another password")
			f.wantVerified(false, 0, 0, 1)
		}
		f.check(os.Truncate(newest, 0))
		f.wantVerified(false, 0, 1, 0)
	}
}

// tappedStore calls back before a file is opened.
type tappedStore struct {
	destination.Store
	opening func()
}

func (s tappedStore) Open(ctx context.Context, name, version string) (io.ReadCloser, error) {
	s.opening()
	return s.Store.Open(ctx, name, version)
}

func TestVerifyBesideARun(t *testing.T) {
	f := newTestFolder(t)
	f.add(1, 0)
	f.add(2, 0)
	runOnce := func() {
		if f.wrap != nil {
			f.wrap = nil
			f.add(3, 0)
		}
	}
	f.wrap = func(s destination.Store) destination.Store { return tappedStore{s, runOnce} }
	f.wantVerified(true, 1, 0, 0)
}
