package dbsave

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/service/backup/destination"
)

func TestAnotherPasswordIsRefused(t *testing.T) {
	f := newTestFolder(t)
	f.options.Encrypt = true
	folder := filepath.Dir(f.add(1, 0))
	f.check(os.WriteFile(folder+"/20260103-020000-2"+sealedSuffix, []byte("torn"), 0o600))
	f.setPassword("quite another password")
	_, err := f.try(3)
	apitest.WantRefusal(t, err, api.Refused, "the password does not decrypt")
	if all, _ := filepath.Glob(folder + "/2*"); len(all) != 2 {
		t.Error(all)
	}
}

func TestDoubtfulPasswordOnlyContinuesASeries(t *testing.T) {
	const value = "northgate-7712-river # in the safe"
	f := newTestFolder(t)
	f.options.Encrypt = true
	f.setPassword(value)
	_, err := f.try(1)
	apitest.WantRefusal(t, err, api.Refused, "line 1 has a comment")
	f.setPassword("'" + value + "'")
	f.add(1, 0)
	f.setPassword(value)
	if r, err := f.try(2); err != nil || len(r.Warnings) != 1 {
		t.Errorf("%+v, %v", r, err)
	}
}

// unreadableStore never delivers one file, and does not tell whether it is damaged.
type unreadableStore struct {
	destination.Store
	file string
}

func (s unreadableStore) Open(ctx context.Context, name, version string) (io.ReadCloser, error) {
	if filepath.Base(name) == filepath.Base(s.file) {
		return nil, api.Errorf(api.Busy, "input/output error")
	}
	return s.Store.Open(ctx, name, version)
}

func TestOlderEnvelopeStandsInForUnreadableOne(t *testing.T) {
	f := newTestFolder(t)
	f.options.Encrypt = true
	hide := func(file string) {
		f.wrap = func(s destination.Store) destination.Store { return unreadableStore{s, file} }
	}
	first := f.add(1, 0)
	hide(first)
	_, err := f.try(2)
	apitest.WantRefusal(t, err, api.Busy, filepath.Base(first), "move it away")

	f.wrap = nil
	hide(f.add(2, 0))
	f.setPassword("quite another password")
	_, err = f.try(3)
	apitest.WantRefusal(t, err, api.Refused, "the password does not decrypt")
	f.setPassword("the right password")
	f.add(3, 1)
	f.add(4, 0)
}
