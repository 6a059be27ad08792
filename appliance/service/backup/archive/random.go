package archive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
	"lunar/datapath/layout"
	"lunar/internal/clock"
	"lunar/internal/memory"
)

const (
	mappedCacheSize    = 64 << 20 // of one OpenChain
	mappedCacheDivisor = 32       // on a small node, it is this part of the budget for jobs instead

	checksumsAttempts = 3 // to read a file's stored checksums in OpenRandom
	checksumsPause    = 500 * time.Millisecond
)

// OpenChain is a copy's files, open for verified reads at any offset. One goroutine uses it.
type OpenChain struct {
	source   Copy // with the current store and catalog
	progress scanProgress
	sums     map[string]*qcow2.Checksums
	rejected map[string]error // the files without checksums that have failed their verification
	serving  bool             // OpenRandom has returned, so a host waits for every call

	cache *qcow2.BlockCache
	files []chainFile // from the top
	rest  error       // why the next backing file is not among them
}

type chainFile struct {
	*qcow2.RandomReader
	name string
}

// scanProgress counts the bytes of the files that are verified as a whole.
type scanProgress struct {
	done, total int64
	report      func(done, total int64)
}

// Write implements io.Writer.
func (p *scanProgress) Write(read []byte) (int, error) {
	if p.done += int64(len(read)); p.report != nil {
		p.report(p.done, p.total)
	}
	return len(read), nil
}

// OpenRandom opens the copy in a store of its destination. It first reads the whole of each file that lacks checksums,
// and reports that to progress, which may be nil.
func (c *Copy) OpenRandom(
	ctx context.Context, s destination.Store, progress func(done, total int64),
) (*OpenChain, error) {
	chain := &OpenChain{source: *c, sums: map[string]*qcow2.Checksums{}, rejected: map[string]error{}}
	chain.progress.report = progress
	err := chain.Reopen(ctx, s)
	chain.serving = true
	return chain, err
}

// Reopen opens the files again, and empties the cache. It reads the catalog again, since a merge may have run.
// Unlike OpenRandom, it never reads a whole file.
func (chain *OpenChain) Reopen(ctx context.Context, s destination.Store) error {
	if err := chain.source.reload(ctx, s); err != nil {
		return err
	}
	cacheSize := min(mappedCacheSize, memory.Jobs().Size()/mappedCacheDivisor)
	chain.cache = qcow2.NewBlockCache(cacheSize, destination.ReadAhead(s))
	chain.files, chain.rest = nil, nil
	for name := chain.source.File; name != ""; {
		f, err := chain.openFile(ctx, name)
		if err != nil {
			chain.rest = &readError{name, err}
			lost := errors.Is(err, qcow2.ErrDamaged) || errors.Is(err, errUnlisted) || errors.Is(err, errChanged)
			if !lost || len(chain.files) == 0 {
				return chain.rest
			}
			break
		}
		chain.files = append(chain.files, chainFile{f, name})
		name = f.Backing
	}
	return nil
}

// Incomplete returns why a backing file cannot be used, or nil. Only the reads that reach that file fail.
func (chain *OpenChain) Incomplete() error { return chain.rest }

// reload makes the copy use a store, and the catalog that the store has now.
func (c *Copy) reload(ctx context.Context, s destination.Store) error {
	entries, err := s.List(ctx)
	if err != nil {
		return err
	}
	now, _, err := loadCatalog(ctx, s, entries, c.Folder())
	if err != nil {
		return err
	}
	// The file of an expired copy may stay as a backing file, but no pin keeps it from being merged.
	isCopy := func(im Image) bool { return im.File == c.File }
	hasCopy := func(p *Point) bool { return p.Name == c.Point && slices.ContainsFunc(p.Images, isCopy) }
	if !slices.ContainsFunc(now.Points, hasCopy) || now.suffix != c.catalog.suffix {
		return api.Errorf(api.NotFound, "image %s of point %s no longer exists", c.Path, c.Point)
	}
	now.setListing(entries)
	c.catalog, c.store = now, s
	return nil
}

var (
	errUnlisted = errors.New("is missing at the destination")
	errChanged  = errors.New("has changed and lacks matching checksums; if reads keep failing, map the point again")
)

func (chain *OpenChain) openFile(ctx context.Context, name string) (*qcow2.RandomReader, error) {
	c := chain.source.catalog
	if len(c.byName[name]) == 0 {
		return nil, fmt.Errorf("%s %w", name, errUnlisted)
	}
	in, err := destination.OpenRandom(ctx, chain.source.store, c.pathOf(name))
	if err != nil {
		return nil, err
	}
	f, err := chain.openVerified(ctx, name, in)
	if err != nil {
		return nil, err
	}
	record := c.Files[name]
	merged := slices.Contains(c.merging(), name) && f.Backing == c.Files[record.Backing].Backing
	if f.Size != record.Size || f.Backing != record.Backing && !merged {
		// The header is verified, so this is no damage: a merge may have run since the catalog was read.
		return nil, fmt.Errorf("the header of %s differs from the catalog", name)
	}
	return f, nil
}

// openVerified uses the first checksums that fit the file's header: those in memory, the stored ones, or new ones.
func (chain *OpenChain) openVerified(ctx context.Context, name string, in io.ReaderAt) (*qcow2.RandomReader, error) {
	known := func() (*qcow2.Checksums, error) { return chain.sums[name], nil }
	stored := func() (*qcow2.Checksums, error) { return chain.loadChecksums(ctx, name) }
	for _, load := range []func() (*qcow2.Checksums, error){known, stored} {
		sums, err := load()
		if err != nil {
			return nil, err
		}
		if sums == nil {
			continue
		}
		if f, err := qcow2.NewRandomReader(name, in, sums, chain.cache); !errors.Is(err, qcow2.ErrDamaged) {
			chain.sums[name] = sums
			return f, err
		}
	}
	sums, err := chain.scan(ctx, name)
	if err != nil {
		return nil, err
	}
	chain.sums[name] = sums
	f, err := qcow2.NewRandomReader(name, in, sums, chain.cache)
	if errors.Is(err, qcow2.ErrDamaged) { // the scan has found the file intact, so a merge has replaced it
		return nil, fmt.Errorf("%s has changed while it was verified", name)
	}
	return f, err
}

// loadChecksums is storedChecksums with retries, unless a host is waiting.
func (chain *OpenChain) loadChecksums(ctx context.Context, name string) (*qcow2.Checksums, error) {
	c := chain.source.catalog
	for attempt := 1; ; attempt++ {
		sums, err := c.storedChecksums(ctx, chain.source.store, name)
		if err == nil {
			return sums, nil
		}
		if chain.serving || attempt == checksumsAttempts || clock.Sleep(ctx, checksumsPause) != nil {
			return nil, adviseMoving(chain.source.store.StoredName(c.pathOf(checksumsOf(name))), err, hintOf(err),
				"move it away, and the next mapping computes the checksums again")
		}
	}
}

// scan verifies a whole file, and stores its checksums for later mappings.
func (chain *OpenChain) scan(ctx context.Context, name string) (*qcow2.Checksums, error) {
	if err := chain.rejected[name]; err != nil {
		return nil, err
	}
	if chain.serving {
		return nil, fmt.Errorf("%s %w", name, errChanged)
	}
	c, s := chain.source.catalog, chain.source.store
	length := c.byName[name][0].Size // the catalog lags behind a merge
	if length < 0 {
		length = c.Files[name].Length
	}
	chain.progress.total += length
	sums, err := c.computeChecksums(ctx, s, name, length, &chain.progress)
	if errors.Is(err, qcow2.ErrDamaged) {
		chain.rejected[name] = err
	}
	if err != nil {
		return nil, err
	}
	_ = c.putChecksums(ctx, s, name, "", sums) // the destination may be read-only or full
	return sums, nil
}

// Damaged reports whether the copy is known to be damaged, or to lack a file.
func (c *Copy) Damaged() bool { return c.catalog.deadFiles()[c.File] }

// Read fills p with the image's bytes at off. Unreadable returns the file of a failure.
func (chain *OpenChain) Read(p []byte, off int64) (err error) {
	clear(p)
	wanted := layout.Span(off, off+int64(len(p)))
	for _, f := range chain.files {
		if wanted, err = f.Read(qcow2.Piece{Off: off, Buf: p}, wanted); err != nil {
			return &readError{f.name, err}
		}
		if len(wanted) == 0 {
			return nil
		}
	}
	return chain.rest
}

// Diagnose turns the failure of a Read into qcow2.ErrDamaged if that Read fails again while the destination answers:
// rclone and a disk notice damage before our checksum can. It returns nil if it has filled p after all.
func (chain *OpenChain) Diagnose(ctx context.Context, p []byte, off int64, err error) error {
	file := Unreadable(err)
	suspect := func(err error) bool {
		return Unreadable(err) == file && !errors.Is(err, qcow2.ErrDamaged) && !destination.Inconclusive(err) &&
			ctx.Err() == nil && chain.source.catalog.answers(ctx, chain.source.store)
	}
	if file == "" || file == Unreadable(chain.rest) || !suspect(err) {
		return err
	}
	if err = chain.Read(p, off); !suspect(err) {
		return err
	}
	return unreadableDamage(file, err)
}

// MarkDamage notes at the destination the damage that Diagnose or Incomplete has returned, so that the next backup does
// not build on that file. It returns the damage, with advice if the destination has refused the note.
func (chain *OpenChain) MarkDamage(ctx context.Context, damage error) error {
	return chain.source.remember(ctx, damage)
}
