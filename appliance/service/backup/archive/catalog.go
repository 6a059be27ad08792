package archive

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
)

// Limits of a catalog.
const (
	plainFormat   = 1
	catalogFormat = 2         // it has compressed files, which a release that knows only plainFormat would call damaged
	maxCatalog    = 256 << 20 // bytes
	maxChain      = 256       // files; qemu-img opens all of a chain at once
)

// Catalog lists what a volume's folder holds.
type Catalog struct {
	Volume  string                 `json:"volume"` // its name at the last run
	Points  []*Point               `json:"points"` // oldest first
	Files   map[string]*storedFile `json:"files"`
	Merging string                 `json:"merging,omitempty"`

	MergingToo []string `json:"merging_too,omitempty"` // the further merges of a batch
	// Shielded names intact files that a catalog of release 0.8 or earlier calls damaged, to keep them from a merge.
	Shielded []string `json:"shielded,omitempty"`

	// Removed has the points that have left the catalog, and whose files may be deleted; see uncataloged.go. It is nil
	// in a catalog of release 0.8.
	Removed []string `json:"removed"`

	Owner *folderOwner `json:"owner,omitempty"`

	folder string
	suffix string                         // that the stored name of an image's file has in addition
	byName map[string][]destination.Entry // what the folder has, except partial files
	pins   map[string][]Pin               // in force, by point

	generation int64           // as which it was read
	flagged    map[string]bool // the files that this generation calls damaged, and that have no clearance
}

func (c *Catalog) pathOf(file string) string { return path.Join(c.folder, file) }

func (c *Catalog) volumeID() string { return c.folder[strings.LastIndex(c.folder, "-")+1:] }

// Point is a restore point.
type Point struct {
	Name     string    `json:"name"`
	Series   string    `json:"series"`
	Snapshot string    `json:"snapshot"` // on the volume
	Taken    time.Time `json:"taken"`
	Full     bool      `json:"full,omitempty"`    // it was requested to depend on no earlier run
	Pending  bool      `json:"pending,omitempty"` // it is not written yet
	Images   []Image   `json:"images"`

	// Extra means that it displaces no other point in a run's retention. Release 0.8 drops the mark.
	Extra bool `json:"extra,omitempty"`

	MayBeComplete bool `json:"may_be_complete,omitempty"` // it is pending, but a damaged catalog may have committed it

	HasSetup bool `json:"setup,omitempty"` // tells a lost setup from none; older releases drop it

	// Identified says that the images have the NAAs of the setup. Older releases drop both; the setup still has them.
	Identified bool `json:"identified,omitempty"`
}

// Image is one image of a Point.
type Image struct {
	Path       string `json:"path"`
	Size       int64  `json:"size"`
	File       string `json:"file"`
	LiveID     uint64 `json:"live_id,string"`     // of the image, which a rename keeps; 0: unknown
	SnapshotID uint64 `json:"snapshot_id,string"` // of its file in the snapshot

	NAA string `json:"naa,omitempty"` // see Point.Identified

	// FirstSaved is the time of the file's first copy in the folder, which may have expired, in Unix nanoseconds.
	FirstSaved int64 `json:"first_saved,omitempty,string"`
	Departed   bool  `json:"departed,omitempty"`  // the disk has moved to another volume
	Unlocated  bool  `json:"unlocated,omitempty"` // it is deleted, or on a volume that could not be read

	Displaced bool `json:"displaced,omitempty"` // another image of its series was later renamed to its path
}

// storedFile is a qcow2 file that a point needs, directly or as a backing file.
type storedFile struct {
	Version string `json:"version,omitempty"`
	Backing string `json:"backing,omitempty"`
	Size    int64  `json:"size"`   // of the guest's disk
	Length  int64  `json:"length"` // of the file
	Zeroed  int64  `json:"zeroed,omitempty"`
	Damaged bool   `json:"damaged,omitempty"`

	Compressed bool `json:"compressed,omitempty"`
}

// catalogFile is the stored form of a Catalog.
type catalogFile struct {
	Format  int             `json:"format"`
	CRC     uint32          `json:"crc32"`
	Catalog json.RawMessage `json:"catalog"`
}

// The names of our files. No others are ever deleted.
var (
	catalogName = regexp.MustCompile(`^catalog-(\d{10})\.json$`)
	imageName   = regexp.MustCompile(`^\w[\w.-]*@(\d{8}-\d{6}-[0-9a-f]{4})\.[0-9a-f]{8}\.qcow2$`)
	unsafeChars = regexp.MustCompile(`^\W|[^\w.-]`)
	deviceName  = regexp.MustCompile(`(?i)^(con|prn|aux|nul|com\d|lpt\d)\.`) // which Windows refuses
)

// safeName returns name in characters that every store and qemu-img take literally.
func safeName(name string) string {
	name = deviceName.ReplaceAllString(unsafeChars.ReplaceAllString(name, "_"), "_$0")
	return name[:min(len(name), 80)]
}

// StoredPath returns the path that an image has in a catalog. JSON would lose the bytes that are not
// UTF-8, so each is written as %XX.
func StoredPath(p string) string {
	var out strings.Builder
	for len(p) > 0 {
		r, n := utf8.DecodeRuneInString(p)
		if r == utf8.RuneError && n == 1 {
			fmt.Fprintf(&out, "%%%02X", p[0])
		} else {
			out.WriteString(p[:n])
		}
		p = p[n:]
	}
	return out.String()
}

var errBadCatalog = errors.New("the catalog is damaged")

// merging returns the files that may have taken in their backing files.
func (c *Catalog) merging() []string {
	if c.Merging == "" {
		return nil
	}
	return append([]string{c.Merging}, c.MergingToo...)
}

func (c *Catalog) setMerging(names []string) {
	if c.Merging, c.MergingToo = "", nil; len(names) > 0 {
		c.Merging, c.MergingToo = names[0], names[1:]
	}
}

func (c *Catalog) unshield() {
	for _, name := range c.Shielded {
		if f := c.Files[name]; f != nil {
			f.Damaged = false
		}
	}
	c.Shielded = nil
}

// format returns the lowest that the catalog can have, so that older releases go on with plain folders.
func (c *Catalog) format() int {
	for _, f := range c.Files {
		if f.Compressed {
			return catalogFormat
		}
	}
	return plainFormat
}

func (c *Catalog) encode() ([]byte, error) {
	if !c.consistent() { // no reader would take it, and the last good one would be deleted
		return nil, fmt.Errorf("the new catalog of %s refers to files that it does not list", c.folder)
	}
	body, err := json.Marshal(c)
	if err != nil {
		return nil, err
	}
	data, err := json.Marshal(catalogFile{c.format(), crc32.ChecksumIEEE(body), body})
	if len(data) > maxCatalog {
		return nil, api.Errorf(api.Full, "the catalog of %s has too many points", c.folder).WithHint("use a new destination, with --keep")
	}
	return data, err
}

func decodeCatalog(data []byte) (*Catalog, error) {
	var f catalogFile
	c := &Catalog{}
	err := json.Unmarshal(data, &f)
	if f.Format > catalogFormat {
		return nil, api.Errorf(api.Invalid, "the destination was written by a later release of Lunar").WithHint("upgrade this node")
	}
	if err != nil || f.CRC != crc32.ChecksumIEEE(f.Catalog) || json.Unmarshal(f.Catalog, c) != nil || !c.consistent() {
		return nil, errBadCatalog
	}
	c.unshield()
	return c, nil
}

// consistent reports whether all references lead to files, and all chains end.
func (c *Catalog) consistent() bool {
	for name, f := range c.Files {
		for depth := 1; f != nil && f.Backing != "" && depth < maxChain; depth++ {
			f = c.Files[f.Backing]
		}
		if f == nil || f.Backing != "" || !imageName.MatchString(name) {
			return false
		}
	}
	for _, p := range c.Points {
		if p == nil || slices.ContainsFunc(p.Images, func(im Image) bool { return c.Files[im.File] == nil || im.Size < 0 }) {
			return false
		}
	}
	lacksBacking := func(name string) bool { return c.Files[name] == nil || c.Files[name].Backing == "" }
	return c.Files != nil && !slices.ContainsFunc(c.merging(), lacksBacking)
}

// generation returns the number of a catalog, and 0 for any other entry.
func generation(e destination.Entry) (n int64) {
	if m := catalogName.FindStringSubmatch(path.Base(e.Name)); m != nil && !e.Partial() {
		n, _ = strconv.ParseInt(m[1], 10, 64)
	}
	return n
}

// catalogsIn returns the catalogs of a folder, the newest first.
func catalogsIn(entries []destination.Entry, folder string) (all []destination.Entry) {
	for _, e := range entries {
		if path.Dir(e.Name) == folder && generation(e) > 0 {
			all = append(all, e)
		}
	}
	slices.SortFunc(all, func(a, b destination.Entry) int {
		return cmp.Or(cmp.Compare(b.Name, a.Name), cmp.Compare(b.Version, a.Version))
	})
	return all
}

// loadCatalog returns the newest catalog of a folder that is whole, and its name. A folder without
// images needs none.
func loadCatalog(ctx context.Context, s destination.Store, entries []destination.Entry, folder string) (*Catalog, string, error) {
	for _, e := range catalogsIn(entries, folder) {
		c, err := readCatalog(ctx, s, e)
		if err == nil {
			c.applyClearances(entries, generation(e))
		}
		if !errors.Is(err, errBadCatalog) {
			return c, e.Name, err
		}
	}
	if slices.ContainsFunc(entries, func(e destination.Entry) bool { return path.Dir(e.Name) == folder && pointOf(e) != "" }) {
		lost := api.Errorf(api.Failed, "the catalog of folder %s at the destination is missing or damaged", folder).
			WithHint("qemu-img can still restore its files; move the folder away, and start over with --full")
		return nil, "", lostCatalogError{lost}
	}
	return newCatalog(folder), "", nil
}

// imageSuffix returns what a store appends to the names of images' files in a folder.
func imageSuffix(s destination.Store, folder string) string {
	name := path.Join(folder, "image.qcow2")
	return strings.TrimPrefix(s.StoredName(name), name)
}

func newCatalog(folder string) *Catalog {
	return &Catalog{Files: map[string]*storedFile{}, folder: folder}
}

// lostCatalogError is that of a folder with images, but without a whole catalog.
type lostCatalogError struct{ error }

// Unwrap returns the cause.
func (e lostCatalogError) Unwrap() error { return e.error }

func readCatalog(ctx context.Context, s destination.Store, e destination.Entry) (*Catalog, error) {
	r, err := s.Open(ctx, e.Name, e.Version)
	if err != nil {
		return nil, err
	}
	defer func() { _ = r.Close() }()
	data, err := io.ReadAll(io.LimitReader(r, maxCatalog))
	if errors.Is(err, qcow2.ErrDamaged) {
		return nil, errBadCatalog
	}
	if err != nil {
		return nil, err
	}
	if e.Size >= 0 && int64(len(data)) != e.Size { // a failed read must not count as a torn write
		return nil, fmt.Errorf("%s has %d bytes, of which %d could be read", e.Name, e.Size, len(data))
	}
	c, err := decodeCatalog(data)
	if err == nil {
		c.folder, c.suffix = path.Dir(e.Name), imageSuffix(s, path.Dir(e.Name))
	}
	return c, err
}

// pointOf returns the name of the point for which an entry was written, or "".
func pointOf(e destination.Entry) string {
	if m := imageName.FindStringSubmatch(path.Base(e.Name)); m != nil {
		return m[1]
	}
	return ""
}

// Describe returns a point in the API's form.
func (c *Catalog) Describe(p *Point) api.BackupPoint { return c.describe(p, c.deadFiles()) }

func (c *Catalog) describe(p *Point, dead map[string]bool) api.BackupPoint {
	out := api.BackupPoint{Name: p.Name, Volume: c.Volume, Series: p.Series, Taken: p.Taken, Images: []api.BackupFile{}}
	out.Pinned = len(c.pins[p.Name]) > 0
	out.SetupDamaged = c.knownSetupDamage(p) != nil
	for _, im := range p.Images {
		f := c.Files[im.File]
		out.Images = append(out.Images, api.BackupFile{Image: c.Volume + "/" + im.Path,
			File: c.pathOf(im.File) + c.suffix, Size: im.Size,
			Stored: f.Length, Full: f.Backing == "", Damaged: dead[im.File]})
	}
	return out
}
