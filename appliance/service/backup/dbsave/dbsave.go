// Package dbsave keeps saved cluster databases at a destination. Each schedule has a folder of whole
// files, as `lunarctl cluster save` writes them, or each in an envelope of its own. The folder has no
// catalog, so every release takes it for one without restore points.
package dbsave

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/store"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/encryption"
)

// MaxSize bounds a saved database, which is held in memory. A database can slightly exceed its quota.
const MaxSize = store.Quota + store.Quota/10

// Newest is what Fetch takes for the newest file.
const Newest = "newest"

// A file is named FOLDER/TIME-NUMBER.db. The number gives the order, also after a wrong clock.
const (
	folderPrefix = "cluster_database-"
	timeLayout   = "20060102-150405"
	plainSuffix  = ".db"
	sealedSuffix = ".db.enc"
	markSuffix   = ".damaged"
	extraSuffix  = ".extra"
	extraText    = "This saved database is an extra copy, and displaces no other in the retention.\n"
	markText     = "This saved database was read with a wrong checksum, and does not count in the retention.\n"
)

var fileName = regexp.MustCompile(`^` + folderPrefix + `[0-9a-f]{16}/(\d{8}-\d{6})-(\d{1,15})\.db(\.enc)?$`)

// savedFile is a version of a file whose name fits.
type savedFile struct {
	destination.Entry
	taken  time.Time
	number int64
	marks  []destination.Entry // of damage
	extra  []destination.Entry // the marks of an extra copy
}

func parseEntry(e destination.Entry) (f savedFile, ok bool) {
	m := fileName.FindStringSubmatch(e.Name)
	if m == nil {
		return f, false
	}
	taken, err := time.Parse(timeLayout, m[1])
	number, _ := strconv.ParseInt(m[2], 10, 64) // it has few digits
	return savedFile{Entry: e, taken: taken, number: number}, err == nil
}

// Destination is an open store, with the options that opened it.
type Destination struct {
	Store   destination.Store
	Options destination.Options // Encrypt puts new files into envelopes, unless the Store encrypts
}

// list returns the files whose names start with prefix, by folder and number, and what is left of unfinished ones.
func (dest Destination) list(ctx context.Context, prefix string) (files []savedFile, partial []destination.Entry, err error) {
	entries, err := dest.Store.List(ctx)
	byName := map[string][]destination.Entry{}
	for _, e := range entries {
		byName[e.Name] = append(byName[e.Name], e)
	}
	for _, e := range entries {
		switch f, ok := parseEntry(e); {
		case !ok || !strings.HasPrefix(e.Name, prefix):
		case e.Partial():
			partial = append(partial, e)
		default:
			f.marks = byName[f.Name+markSuffix]
			f.extra = byName[f.Name+extraSuffix]
			files = append(files, f)
		}
	}
	slices.SortStableFunc(files, func(a, b savedFile) int {
		return cmp.Or(cmp.Compare(path.Dir(a.Name), path.Dir(b.Name)), cmp.Compare(a.number, b.number))
	})
	return files, partial, err
}

// read returns a file as `cluster save` wrote it, after verifying it.
func (dest Destination) read(ctx context.Context, f savedFile) ([]byte, error) {
	r, err := dest.Store.Open(ctx, f.Name, f.Version)
	if err != nil {
		return nil, err
	}
	defer func() { _ = r.Close() }()
	data, err := io.ReadAll(io.LimitReader(r, MaxSize+encryption.EnvelopeOverhead))
	if err == nil && int64(len(data)) < f.Size { // a failed read must not count as damage
		err = fmt.Errorf("it has %d bytes, of which %d could be read", f.Size, len(data))
	}
	if err == nil && strings.HasSuffix(f.Name, sealedSuffix) {
		data, err = destination.UnsealFile(dest.Options, f.Name, data)
	}
	if err == nil {
		err = members.CheckSave(bytes.NewReader(data))
	}
	return data, err
}

func isDamage(err error) bool {
	return errors.Is(err, store.ErrDamaged) || errors.Is(err, encryption.ErrCorrupt)
}

// Fetch returns the newest file whose name, with or without its folder, starts with wanted.
func (dest Destination) Fetch(ctx context.Context, wanted string) ([]byte, error) {
	all, _, err := dest.list(ctx, "")
	if err != nil {
		return nil, err
	}
	found := slices.DeleteFunc(slices.Clone(all), func(f savedFile) bool {
		return wanted != Newest && !strings.HasPrefix(f.Name, wanted) && !strings.HasPrefix(path.Base(f.Name), wanted)
	})
	switch newest := newestOfEach(found); {
	case len(all) == 0:
		return nil, api.Errorf(api.NotFound, "destination %s has no saved database", dest.Options.Location).
			WithHint("specify the folder that contains %sID", folderPrefix)
	case len(found) == 0:
		return nil, api.Errorf(api.NotFound, "no saved database at %s has a name that starts with %q",
			dest.Options.Location, wanted).WithHint("the newest: %s", strings.Join(newestOfEach(all), ", "))
	case len(newest) > 1:
		return nil, api.Errorf(api.Invalid, "destination %s has the databases of several schedules or clusters",
			dest.Options.Location).WithHint("name one: %s", strings.Join(newest, ", "))
	}
	f := found[len(found)-1]
	data, err := dest.read(ctx, f)
	if !isDamage(err) {
		return data, err
	}
	failure := api.Errorf(api.Failed, "%s at destination %s: %v", f.Name, dest.Options.Location, err)
	i := slices.IndexFunc(all, func(other savedFile) bool { return other.Entry == f.Entry })
	if i > 0 && path.Dir(all[i-1].Name) == path.Dir(f.Name) {
		return nil, failure.WithHint("the previous saved database is %s", all[i-1].Name)
	}
	return nil, failure
}

// newestOfEach returns the name of each folder's last file.
func newestOfEach(files []savedFile) (names []string) {
	for i, f := range files {
		if i == len(files)-1 || path.Dir(files[i+1].Name) != path.Dir(f.Name) {
			names = append(names, f.Name)
		}
	}
	return names
}
