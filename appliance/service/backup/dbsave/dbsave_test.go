package dbsave

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/retention"
)

var firstDay = time.Date(2026, 1, 1, 2, 0, 0, 0, time.UTC)

// savedOn returns a file in the form of `cluster save`, which tells its day.
func savedOn(day int) []byte {
	body := fmt.Sprint("the database of day ", day)
	head, _ := json.Marshal(map[string]any{"size": len(body), "secret": make([]byte, 32)})
	data := binary.BigEndian.AppendUint32([]byte("LUNAR SAVE 1\n"), uint32(len(head)))
	data = append(append(data, head...), body...)
	sum := sha256.Sum256(data)
	return append(data, sum[:]...)
}

// testFolder is a destination that keeps two files of a series.
type testFolder struct {
	*testing.T
	options destination.Options
	series  Series
	wrap    func(destination.Store) destination.Store
}

func newTestFolder(t *testing.T) *testFolder {
	keep, _ := retention.Parse("2 last")
	o := destination.Options{Location: t.TempDir(), EnvFile: t.TempDir() + "/env", Timeout: time.Hour}
	f := &testFolder{T: t, options: o, series: Series{ID: "one", Keep: keep, Zone: time.UTC}}
	f.setPassword("the right password")
	return f
}

func (f *testFolder) check(err error) {
	if f.Helper(); err != nil {
		f.Fatal(err)
	}
}

func (f *testFolder) setPassword(password string) {
	f.check(os.WriteFile(f.options.EnvFile, []byte("LUNAR_BACKUP_PASSWORD="+password), 0o600))
}

func (f *testFolder) open() Destination {
	plain := f.options
	plain.Encrypt = false
	s, err := destination.Open(f.Context(), plain)
	if f.check(err); f.wrap != nil {
		s = f.wrap(s)
	}
	return Destination{s, f.options}
}

func (f *testFolder) try(day int) (Result, error) {
	sh := f.open()
	defer sh.Store.Close()
	return sh.Add(f.Context(), f.series, savedOn(day), firstDay.AddDate(0, 0, day))
}

// add returns the path of the new file.
func (f *testFolder) add(day, warnings int) string {
	f.Helper()
	r, err := f.try(day)
	if f.check(err); len(r.Warnings) != warnings {
		f.Fatalf("day %d: %q", day, r.Warnings)
	}
	return filepath.Join(f.options.Location, r.File)
}

func (f *testFolder) fetch(wanted string) ([]byte, error) {
	sh := f.open()
	defer sh.Store.Close()
	return sh.Fetch(f.Context(), wanted)
}

// wantDays checks that the destination has the files of those days, and no others.
func (f *testFolder) wantDays(days ...int) {
	f.Helper()
	for _, day := range days {
		data, err := f.fetch(firstDay.AddDate(0, 0, day).Format("20060102"))
		if f.check(err); !bytes.Equal(data, savedOn(day)) {
			f.Fatalf("day %d: %q", day, data)
		}
	}
	if all, _ := filepath.Glob(f.options.Location + "/*/2*"); len(all) != len(days) {
		f.Fatal(all)
	}
}

func (f *testFolder) wantPlain(file string, want bool) {
	f.Helper()
	data, err := os.ReadFile(file)
	if f.check(err); bytes.Contains(data, []byte("the database")) != want {
		f.Fatalf("%q", data)
	}
}

func (f *testFolder) wantRefused(wanted, text string) {
	f.Helper()
	if _, err := f.fetch(wanted); !strings.Contains(fmt.Sprint(err), text) {
		f.Fatalf("%v, want %q", err, text)
	}
}

func TestRetentionCountsGoodFilesInTheirOrder(t *testing.T) {
	f := newTestFolder(t)
	f.add(1, 0)
	good, damaged := f.add(2, 0), f.add(3, 0)
	f.wantDays(2, 3)
	f.wantPlain(good, true)
	f.check(os.Truncate(damaged, 100))
	f.wantRefused(Newest, filepath.Base(good))
	f.check(os.WriteFile(damaged+".part", nil, 0o600))
	f.add(0, 1)                                       // the clock has gone back
	f.check(os.WriteFile(damaged, savedOn(3), 0o600)) // as if only a read had been wrong
	f.check(os.Remove(damaged + markSuffix))
	f.wantDays(2, 3, 0)
	if data, err := f.fetch(Newest); !bytes.Equal(data, savedOn(0)) {
		t.Errorf("%q, %v", data, err)
	}
}

func TestDamagedFileExpiresOnlyByTheRetention(t *testing.T) {
	f := newTestFolder(t)
	f.series.Keep.Last = 3
	good, damaged := f.add(1, 0), f.add(2, 0)
	f.check(os.Truncate(damaged, 100))
	f.add(3, 1)
	f.add(4, 0)
	for _, file := range []string{good, damaged} {
		_, err := os.Stat(file)
		f.check(err)
	}
	f.add(5, 0)
	f.wantDays(3, 4, 5)
}

// TestEnvelopes tells another password from damage. Each envelope that it seals or opens costs a derivation.
func TestEnvelopes(t *testing.T) {
	f := newTestFolder(t)
	f.options.Encrypt = true
	f.wantPlain(f.add(1, 0), false)
	f.setPassword("")
	if _, err := f.try(2); api.CodeOf(err) != api.Refused {
		t.Fatal(err)
	}
	f.setPassword("quite another password")
	f.options.Encrypt = false
	r, err := f.try(2)
	if f.check(err); !strings.Contains(fmt.Sprint(r.Warnings), "the password does not decrypt") {
		t.Fatalf("%+v", r)
	}
	f.setPassword("the right password")
	f.wantDays(1, 2)

	f.options.Encrypt = true
	f.check(os.Truncate(f.add(3, 0), 100))
	f.options.Encrypt = false
	f.add(4, 1)
	if data, err := f.fetch("20260103"); !bytes.Equal(data, savedOn(2)) {
		t.Errorf("a damaged envelope has displaced a good file: %v", err)
	}
	f.add(5, 0)
	f.wantDays(4, 5)
}

// encryptingStore says that it encrypts, as restic does.
type encryptingStore struct{ destination.Store }

func (encryptingStore) Encrypts(string) bool { return true }

func TestStoreThatEncryptsNeedsNoPassword(t *testing.T) {
	f := newTestFolder(t)
	f.options.Encrypt = true
	f.setPassword("")
	f.wrap = func(s destination.Store) destination.Store { return encryptingStore{s} }
	f.add(1, 0)
	f.wantDays(1)
}

func TestSeriesKeepApart(t *testing.T) {
	f := newTestFolder(t)
	f.wantRefused(Newest, "has no saved database")
	f.add(1, 0)
	f.series.ID, f.series.Continues = "other", true
	if _, err := f.try(2); api.CodeOf(err) != api.NotFound {
		t.Fatal(err)
	}
	f.series.Continues = false
	f.add(2, 0)
	f.add(3, 0)
	f.wantDays(1, 2, 3)
	f.wantRefused(Newest, "several schedules or clusters")
	f.wantRefused("2025", "the newest: ")
}

// forgetfulStore reports success for a file that it does not write.
type forgetfulStore struct{ destination.Store }

func (forgetfulStore) Put(context.Context, string, destination.Content, func(io.Reader) error) (string, error) {
	return "", nil
}

func TestNothingExpiresOnTheStoresWord(t *testing.T) {
	f := newTestFolder(t)
	f.add(1, 0)
	f.add(2, 0)
	f.wrap = func(s destination.Store) destination.Store { return forgetfulStore{s} }
	if _, err := f.try(3); err == nil {
		t.Error("it has succeeded")
	}
	f.wantDays(1, 2)
}

func FuzzParseEntry(f *testing.F) {
	f.Add(folderPrefix + "0123456789abcdef/20260101-020000-1.db.enc")
	f.Fuzz(func(t *testing.T, name string) {
		file, ok := parseEntry(destination.Entry{Name: name})
		if ok && (file.number < 0 || !filepath.IsLocal(name) || !strings.Contains(name, file.taken.Format(timeLayout))) {
			t.Fatalf("%q: %+v", name, file)
		}
	})
}
