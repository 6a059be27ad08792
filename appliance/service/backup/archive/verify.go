package archive

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"path"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
)

// Limits of a verification.
const (
	// Slots is the number of shares into which the files fall by their names. One is a percent.
	Slots = 100

	maxVerifyPasses = 2 * maxReadAttempts
	maxFailedReads  = 8 // in a row, without a verdict; each may have waited for the timeout
)

// VerifyOptions says what Verify checks. The zero value checks all volumes by their catalogs.
type VerifyOptions struct {
	Volume   string // a name or a folder
	VolumeID string

	ReadPercent int // so many slots are read, and more until they have a file
	FirstSlot   int // Verification.NextSlot of the last call

	Progress func(done, total int64) // in bytes; may be nil
}

// Verification is the result of Verify.
type Verification struct {
	api.BackupVerification
	Folders  []VerifiedFolder
	Begun    []string // folders whose only points are not complete yet
	NextSlot int
	// RepeatShare is set if the destination, and not just single files, has kept the share from being read.
	RepeatShare bool
}

// NoPointsError says that a destination can be read, and has none of the wanted points.
type NoPointsError struct{ error }

// Unwrap returns the cause.
func (e NoPointsError) Unwrap() error { return e.error }

// VerifiedFolder is a folder's catalog as it was at the end, with the damage that was found.
type VerifiedFolder struct {
	*Catalog
	VolumeID string
	Unmarked []string // damaged files of which the destination has taken no note, the newest first
}

// fileVerdict is what the passes have found out about a file.
type fileVerdict struct {
	wanted   bool // it is to be read
	read     bool // and was found whole
	marked   bool // it counted as damaged before it was read
	state    string
	failures int // in that state
	err      error
}

// pointVerifier is one call of Verify. It takes no lock, so a writer may merge or delete what it looks at. It
// therefore goes over the destination until a pass finds nothing to do, and believes a failure only if it
// repeats, and the file's record and listing are still the same afterwards.
type pointVerifier struct {
	VerifyOptions
	store destination.Store

	catalogs    []*Catalog
	broken      []api.BackupFault       // of whole folders, in the last pass
	begun       []string                // likewise
	files       map[string]*fileVerdict // by path
	failedReads int
	done, total int64
}

// Verify checks that the points of a destination can be restored, and leaves a mark beside each file that
// it finds damaged. What it cannot check is a fault too, but no damage. If it reads any data, it also reads the
// marked files, and clears the marks of the intact ones. An error means that there is no result, as at a
// destination without points.
func Verify(ctx context.Context, s destination.Store, o VerifyOptions) (out Verification, err error) {
	v := &pointVerifier{VerifyOptions: o, store: s, files: map[string]*fileVerdict{}}
	if err := v.load(ctx); err != nil {
		return Verification{Begun: v.begun}, err
	}
	out.NextSlot = v.chooseShare()
	v.chooseMarked()
	v.pass(ctx)
	unsettled := errors.New("the destination keeps changing")
	for range maxVerifyPasses {
		if err := v.load(ctx); err != nil {
			unsettled = err
			break
		}
		if !v.pass(ctx) {
			unsettled = nil
			break
		}
	}
	if ctx.Err() != nil {
		return out, context.Cause(ctx)
	}
	v.conclude(ctx, unsettled, &out)
	return out, nil
}

// conclude fills in the result. unsettled says why the last pass was not final, or is nil.
func (v *pointVerifier) conclude(ctx context.Context, unsettled error, out *Verification) {
	out.Faults, out.Begun = v.broken, v.begun
	if unsettled != nil {
		out.Faults = append(out.Faults, api.BackupFault{File: ".", Reason: messageOf(unsettled)})
	}
	for _, c := range v.catalogs {
		if unsettled == nil {
			out.Warnings = append(out.Warnings, v.clearIntact(ctx, c)...)
		}
		v.report(ctx, c, unsettled == nil, out)
		out.Faults = append(out.Faults, v.setupFaults(ctx, c, out.NextSlot)...)
	}
	out.OK = len(out.Faults) == 0
	out.RepeatShare = unsettled != nil || v.ReadPercent%Slots != 0 && v.missedShare(ctx)
}

// messageOf returns an error's text without its hint.
func messageOf(err error) string {
	if e, ok := errors.AsType[*api.Error](err); ok {
		return e.Message
	}
	return err.Error()
}

// load reads the catalogs, again if a writer may have taken one away. After an error the earlier ones stay.
func (v *pointVerifier) load(ctx context.Context) error {
	var before []destination.Entry
	for attempt := 1; ; attempt++ {
		entries, err := v.store.List(ctx)
		if err != nil {
			return err
		}
		catalogs, broken, cause := v.loadFolders(ctx, entries)
		switch {
		case len(broken) > 0 && attempt < maxReadAttempts && !slices.Equal(before, entries):
			before = entries
		case len(catalogs) > 0:
			v.catalogs, v.broken = catalogs, broken
			return nil
		case cause != nil:
			return cause
		default:
			return NoPointsError{api.Errorf(api.NotFound, "the destination has no %s", strings.TrimSuffix(
				"restore point of volume "+v.Volume, " of volume ")).
				WithHint("check that it is mounted; Lunar looks directly below it, in folders named VOLUME-ID")}
		}
	}
}

// loadFolders returns the wanted catalogs that have points, the folders whose newest catalog cannot be
// read, and the last error. No folder keeps another from being checked.
func (v *pointVerifier) loadFolders(
	ctx context.Context, entries []destination.Entry,
) (catalogs []*Catalog, broken []api.BackupFault, cause error) {
	v.begun = nil
	byFolder := map[string][]destination.Entry{}
	for _, e := range entries {
		folder := path.Dir(e.Name)
		if (folder != "." || generation(e) > 0 || pointOf(e) != "") &&
			(v.VolumeID == "" || strings.HasSuffix(folder, "-"+v.VolumeID)) {
			byFolder[folder] = append(byFolder[folder], e)
		}
	}
	for _, folder := range slices.Sorted(maps.Keys(byFolder)) {
		own := byFolder[folder]
		named := v.Volume == "" || v.Volume == folder
		c, loaded, err := loadCatalog(ctx, v.store, own, folder)
		if err != nil {
			if cause = err; named || isFolderOf(folder, v.Volume) {
				broken = append(broken, api.BackupFault{File: folder, Reason: messageOf(err)})
			}
			continue
		}
		if !named && v.Volume != c.Volume {
			continue
		}
		if all := catalogsIn(own, folder); len(all) > 0 && all[0].Name != loaded {
			broken = append(broken, api.BackupFault{File: all[0].Name,
				Reason: "the newest catalog is damaged or half written, so a point may be lost"})
		}
		c.setListing(entries)
		_ = c.resolveVersions(ctx, v.store) // one file must not hide the others
		withPending := len(c.Points)
		if c.Points = slices.DeleteFunc(c.Points, func(p *Point) bool { return p.Pending }); len(c.Points) > 0 {
			catalogs = append(catalogs, c)
		} else if withPending > 0 {
			v.begun = append(v.begun, folder)
		}
	}
	return catalogs, broken, cause
}

// chooseShare decides which files are read, and returns the slot that follows them. A file keeps its name,
// and so its slot, for life. Those that are written later were just read back by their writer.
func (v *pointVerifier) chooseShare() (next int) {
	var bySlot [Slots][]string
	lengths := map[string]int64{}
	for _, c := range v.catalogs {
		_, order := c.references()
		for _, name := range order {
			slot := crc32.ChecksumIEEE([]byte(name)) % Slots
			bySlot[slot], lengths[c.pathOf(name)] = append(bySlot[slot], c.pathOf(name)), c.Files[name].Length
		}
	}
	next = max(v.FirstSlot, 0) % Slots
	for n := 0; v.ReadPercent > 0 && n < Slots && (n < v.ReadPercent || len(v.files) == 0); n++ {
		for _, file := range bySlot[next] {
			v.files[file] = &fileVerdict{wanted: true}
			v.total += lengths[file]
		}
		next = (next + 1) % Slots
	}
	return next
}

// chooseMarked adds the files that count as damaged to those that are read, unless no data is read.
func (v *pointVerifier) chooseMarked() {
	if v.ReadPercent == 0 {
		return
	}
	for _, c := range v.catalogs {
		_, order := c.references()
		for _, name := range order {
			if !c.Files[name].Damaged {
				continue
			}
			if v.files[c.pathOf(name)] == nil {
				v.total += c.Files[name].Length
			}
			v.files[c.pathOf(name)] = &fileVerdict{wanted: true, marked: true}
		}
	}
}

// pass checks the files that have no verdict yet, and reports whether another pass is needed.
func (v *pointVerifier) pass(ctx context.Context) (again bool) {
	for _, c := range v.catalogs {
		_, order := c.references()
		for _, name := range order {
			f := v.files[c.pathOf(name)]
			if (!c.Files[name].Damaged || f != nil && f.marked) && ctx.Err() == nil && v.check(ctx, c, name) {
				again = true
			}
		}
	}
	return again
}

// check looks at one file, and reports whether that was worth another pass.
func (v *pointVerifier) check(ctx context.Context, c *Catalog, name string) bool {
	f := v.files[c.pathOf(name)]
	if f == nil {
		f = &fileVerdict{}
		v.files[c.pathOf(name)] = f
	}
	record, merging := c.Files[name], slices.Contains(c.merging(), name)
	if state := fmt.Sprint(record.Version, record.Backing, record.Length, c.byName[name], merging); state != f.state {
		f.state, f.failures, f.err = state, 0, nil
	}
	// Only its content tells whether a file of another length is merged or cut short.
	resized := func(e destination.Entry) bool { return e.Size >= 0 && e.Size != record.Length }
	toRead := f.wanted || merging && slices.ContainsFunc(c.byName[name], resized)
	switch {
	case f.failures > 1, f.failures == 1 && (f.marked || destination.Inconclusive(f.err)):
		return false
	case !c.present(name):
		f.err = c.absence(name)
	case f.read || !toRead:
		return false
	case v.failedReads >= maxFailedReads:
		f.failures, f.err = 1, errNotTried
		return false
	default:
		f.err = v.readAfter(ctx, c, name, f.err)
		if f.read = f.err == nil; !destination.Inconclusive(f.err) {
			v.failedReads = 0
		} else if api.CodeOf(f.err) != api.Refused {
			v.failedReads++
		}
	}
	if f.err != nil {
		f.failures++
	}
	return true
}

// absence says why a file is not present.
func (c *Catalog) absence(name string) error {
	for _, e := range c.byName[name] {
		if f := c.Files[name]; e.Version == f.Version {
			return fmt.Errorf("%s %w: it has %d bytes instead of %d", name, qcow2.ErrDamaged, e.Size, f.Length)
		}
	}
	return &missingError{name}
}

// missingError is the damage of a file that the destination does not list.
type missingError struct{ file string }

// Error implements error.
func (e *missingError) Error() string { return e.file + " is missing" }

// Unwrap returns qcow2.ErrDamaged.
func (e *missingError) Unwrap() error { return qcow2.ErrDamaged }

// readAfter reads a file whose last read has ended with that error, if any. A failure that does not speak
// for itself is left to diagnose, which repeats the read: restic takes a minute to give up on lost data.
func (v *pointVerifier) readAfter(ctx context.Context, c *Catalog, name string, last error) error {
	if last != nil && !errors.Is(last, qcow2.ErrDamaged) {
		if err := c.diagnose(ctx, v.store, last); errors.Is(err, qcow2.ErrDamaged) {
			return err
		}
	}
	return c.checkFile(ctx, countingStore{v.store, v.advance}, name)
}

// checkFile verifies a file's checksum and its place in the chain.
func (c *Catalog) checkFile(ctx context.Context, s destination.Store, name string) error {
	f, err := c.openFile(ctx, s, name)
	if err != nil {
		return err
	}
	defer f.close()
	merged := slices.Contains(c.merging(), name) && f.Backing == c.Files[f.record.Backing].Backing
	if f.Backing != f.record.Backing && !merged {
		return f.note(fmt.Errorf("%s %w: it refers to the wrong backing file", name, qcow2.ErrDamaged))
	}
	return f.finish()
}

func (v *pointVerifier) advance(n int) {
	if v.done += int64(n); v.Progress != nil {
		v.Progress(v.done, max(v.done, v.total))
	}
}

// countingStore reports how much is read from its files.
type countingStore struct {
	destination.Store
	count func(bytes int)
}

// Open implements destination.Store.
func (s countingStore) Open(ctx context.Context, name, version string) (io.ReadCloser, error) {
	r, err := s.Store.Open(ctx, name, version)
	if err != nil {
		return nil, err
	}
	return countingReader{r, s.count}, nil
}

type countingReader struct {
	io.ReadCloser
	count func(bytes int)
}

// Read implements io.Reader.
func (r countingReader) Read(p []byte) (int, error) {
	n, err := r.ReadCloser.Read(p)
	r.count(n)
	return n, err
}
