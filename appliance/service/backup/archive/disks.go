package archive

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
)

// maxIdentitySetups bounds the setups of one folder that are read for identities which its catalog lacks.
const maxIdentitySetups = 64

// IdentityReader returns the Path, LiveID and NAA of the images in a point's setup.
type IdentityReader func(setup []byte) ([]Image, error)

// Identify notes the identities of a point's images, which its setup describes.
func (p *Point) Identify(described []Image) {
	byPath := map[string]Image{}
	for _, im := range described {
		byPath[im.Path] = im
	}
	for i := range p.Images {
		im := &p.Images[i]
		if d := byPath[im.Path]; d.LiveID == im.LiveID || d.LiveID == 0 || im.LiveID == 0 {
			im.NAA = d.NAA
		}
	}
	p.Identified = true
}

// carryFirstSaved sets Image.FirstSaved in a pending point, for the files with an identity and an earlier copy.
func (c *Catalog) carryFirstSaved(pending *Point) {
	first := map[uint64]int64{}
	for _, p := range slices.Backward(c.Points) {
		for i := 0; !p.Pending && i < len(p.Images); i++ {
			first[p.Images[i].LiveID] = pointCopy{p, &p.Images[i]}.firstSaved()
		}
	}
	for i := range pending.Images {
		if im := &pending.Images[i]; im.LiveID != 0 && im.NAA != "" {
			im.FirstSaved = first[im.LiveID]
		}
	}
}

func (c pointCopy) firstSaved() int64 { return cmp.Or(c.image.FirstSaved, c.point.Taken.UnixNano()) }

// fileKey stands for an image's file on the volume of a folder. Only a file without an ID is known by its path.
type fileKey struct {
	catalog *Catalog
	liveID  uint64
	path    string
}

func (c *Catalog) fileKeyOf(im *Image) fileKey {
	if im.LiveID == 0 {
		return fileKey{catalog: c, path: im.Path}
	}
	return fileKey{catalog: c, liveID: im.LiveID}
}

// Disk stands for what hosts take for one disk, through renames, reverts and moves. An image without an
// identity is a Disk only for as long as it is one file.
type Disk struct {
	NAA  string
	file fileKey
}

// diskHistory has the copies of a disk in one folder, the newest first.
type diskHistory struct {
	catalog *Catalog
	copies  []pointCopy
}

// DiskIndex finds the copies of a disk in some folders. Within a folder the order of the points says which
// copy is newer. Between folders only their times can.
type DiskIndex struct {
	Warnings []string // of folders in which some identities are unknown

	store      destination.Store
	catalogs   []*Catalog
	naaOf      map[fileKey]string // the newest that is known
	firstSaved map[fileKey]int64  // as Image.FirstSaved
	histories  map[Disk][]*diskHistory
	dead       map[*Catalog]map[string]bool
}

// Disks indexes the copies in the Writer's folder. The next change stores the identities that it has looked up.
func (w *Writer) Disks(ctx context.Context, read IdentityReader) *DiskIndex {
	return indexDisks(ctx, w.store, []*Catalog{w.Catalog}, read)
}

// NoteAbsent marks the copies of the disks with these NAAs, and no others, so that a new image with the path of
// such a disk does not make them expire. Those in unlocated may be deleted. The next change stores the marks.
func (w *Writer) NoteAbsent(naas map[string]bool, unlocated []string) {
	for _, p := range w.Points {
		for i := range p.Images {
			im := &p.Images[i]
			im.Unlocated = slices.Contains(unlocated, im.NAA)
			im.Departed = naas[im.NAA] && !im.Unlocated
		}
	}
}

func indexDisks(ctx context.Context, s destination.Store, all []*Catalog, read IdentityReader) *DiskIndex {
	x := &DiskIndex{store: s, catalogs: all, naaOf: map[fileKey]string{}, histories: map[Disk][]*diskHistory{},
		firstSaved: map[fileKey]int64{}, dead: map[*Catalog]map[string]bool{}}
	for _, c := range all {
		x.identifyFiles(ctx, c, read)
		for _, p := range slices.Backward(c.Points) {
			for i := 0; !p.Pending && i < len(p.Images); i++ {
				x.add(c, pointCopy{p, &p.Images[i]})
			}
		}
	}
	return x
}

// identifyFiles finds the identity of each file. Of the points whose identities are not in the catalog, it
// reads only the setups of those with the last copy of a file.
func (x *DiskIndex) identifyFiles(ctx context.Context, c *Catalog, read IdentityReader) {
	settled, reads, unknown := map[fileKey]bool{}, 0, 0
	for _, p := range slices.Backward(c.Points) {
		if p.Pending {
			continue
		}
		isOpen := func(im Image) bool { return !settled[c.fileKeyOf(&im)] }
		if !p.Identified && slices.ContainsFunc(p.Images, isOpen) && c.hasSetup(p) {
			if reads++; reads > maxIdentitySetups || c.identifyBySetup(ctx, x.store, p, read) != nil {
				unknown++
			}
		}
		for i := 0; p.Identified && i < len(p.Images); i++ {
			key := c.fileKeyOf(&p.Images[i])
			settled[key] = true
			if x.naaOf[key] == "" {
				x.naaOf[key] = p.Images[i].NAA
			}
		}
	}
	if unknown > 0 {
		x.Warnings = append(x.Warnings, fmt.Sprintf("the setups of %d of the points in folder %s were not read: "+
			"their images may be known only by their paths", unknown, c.folder))
	}
}

func (c *Catalog) hasSetup(p *Point) bool {
	return p.HasSetup || len(c.byName[setupFileOf(p.Name)]) > 0
}

func (c *Catalog) identifyBySetup(ctx context.Context, s destination.Store, p *Point, read IdentityReader) error {
	setup, err := c.readSetup(ctx, s, p)
	if err != nil {
		return err
	}
	described, err := read(setup)
	if err == nil {
		p.Identify(described)
	}
	return err
}

func (x *DiskIndex) add(c *Catalog, one pointCopy) {
	disk := x.diskOf(c, one.image)
	x.firstSaved[c.fileKeyOf(one.image)] = one.firstSaved() // the oldest copy comes last
	all := x.histories[disk]
	if len(all) == 0 || all[len(all)-1].catalog != c {
		all = append(all, &diskHistory{catalog: c})
		x.histories[disk] = all
	}
	all[len(all)-1].copies = append(all[len(all)-1].copies, one)
}

func (x *DiskIndex) diskOf(c *Catalog, im *Image) Disk {
	key := c.fileKeyOf(im)
	if naa := x.naaOf[key]; naa != "" {
		return Disk{NAA: naa}
	}
	return Disk{file: key}
}

// DiskOf returns the disk that a copy was made of.
func (x *DiskIndex) DiskOf(c *Copy) Disk { return x.diskOf(c.catalog, &c.Image) }

// DiskOfLive returns the disk of an image in the cluster, and whether it has a copy.
func (x *DiskIndex) DiskOfLive(volumeID string, liveID uint64, naa string) (Disk, bool) {
	if disk := (Disk{NAA: naa}); x.histories[disk] != nil {
		return disk, true
	}
	for _, c := range x.catalogs {
		if disk := x.diskOf(c, &Image{LiveID: liveID}); c.volumeID() == volumeID && x.histories[disk] != nil {
			return disk, true
		}
	}
	return Disk{}, false
}

// Identities returns the NAA of each disk that has one.
func (x *DiskIndex) Identities() (all []string) {
	for disk := range x.histories {
		if disk.NAA != "" {
			all = append(all, disk.NAA)
		}
	}
	slices.Sort(all)
	return all
}

// Newest returns a disk's newest copy in each folder, the newest first. It counts only the points whose name or
// date starts with point, and the copies that accept takes.
func (x *DiskIndex) Newest(disk Disk, point string, accept func(*Copy) bool) (all []*Copy) {
	matches := PointMatcher(point)
	for _, h := range x.histories[disk] {
		for _, one := range h.copies {
			if !matches(one.point.Name) {
				continue
			}
			if c := x.copyOf(h.catalog, one); accept(c) {
				all = append(all, c)
				break
			}
		}
	}
	slices.SortStableFunc(all, func(a, b *Copy) int { return b.Taken.Compare(a.Taken) })
	return all
}

func (x *DiskIndex) copyOf(c *Catalog, one pointCopy) *Copy {
	// The paths in a point are unique unless they had bytes that an old release has replaced.
	if strings.ContainsRune(one.image.Path, '\ufffd') {
		return c.copyOf(x.store, one.point, slices.IndexFunc(one.point.Images, func(im Image) bool {
			return im.Path == one.image.Path
		}))
	}
	return &Copy{Image: *one.image, Volume: c.Volume, Point: one.point.Name, Taken: one.point.Taken,
		catalog: c, store: x.store}
}

// Coexisted reports whether two copies are of different files that were backed up side by side. If such files
// share an identity, as after a trial restore, neither has succeeded the other.
func (x *DiskIndex) Coexisted(a, b *Copy) bool {
	fileA, fileB := a.catalog.fileKeyOf(&a.Image), b.catalog.fileKeyOf(&b.Image)
	return fileA != fileB && x.firstSaved[fileA] <= b.Taken.UnixNano() && x.firstSaved[fileB] <= a.Taken.UnixNano()
}

// Damaged reports whether a copy is known to be damaged, or to lack a file.
func (x *DiskIndex) Damaged(c *Copy) bool { return x.deadIn(c.catalog)[c.File] }

func (x *DiskIndex) deadIn(c *Catalog) map[string]bool {
	if x.dead[c] == nil {
		x.dead[c] = c.deadFiles()
	}
	return x.dead[c]
}

// Annotator completes the description of a copy, and reports whether it is to be listed.
type Annotator func(c *Copy, disk Disk, out *api.BackupFile) bool

// Describe lists the points folder by folder, with the copies that annotate selects. It leaves out a point of
// which that takes all copies away.
func (x *DiskIndex) Describe(annotate Annotator) []api.BackupPoint {
	all := []api.BackupPoint{}
	for _, c := range x.catalogs {
		for _, p := range c.Points {
			if p.Pending {
				continue
			}
			out := c.describe(p, x.deadIn(c))
			files := out.Images
			out.Images = files[:0]
			for i := range p.Images {
				disk := x.diskOf(c, &p.Images[i])
				files[i].NAA = disk.NAA
				if annotate(x.copyOf(c, pointCopy{p, &p.Images[i]}), disk, &files[i]) {
					out.Images = append(out.Images, files[i])
				}
			}
			if len(out.Images) > 0 || len(p.Images) == 0 {
				all = append(all, out)
			}
		}
	}
	return all
}

// FolderSetup returns the newest setup in the copy's folder, or nil.
func (c *Copy) FolderSetup(ctx context.Context) ([]byte, error) {
	return c.catalog.newestSetup(ctx, c.store)
}

// SetupOf returns the setup of a point, which may be pending, or nil.
func (w *Writer) SetupOf(ctx context.Context, p *Point) ([]byte, error) {
	return w.readSetup(ctx, w.store, p)
}

// NewestSetup returns the newest setup of a written point, or nil.
func (w *Writer) NewestSetup(ctx context.Context) ([]byte, error) { return w.newestSetup(ctx, w.store) }

func (c *Catalog) newestSetup(ctx context.Context, s destination.Store) ([]byte, error) {
	for _, p := range slices.Backward(c.Points) {
		if !p.Pending && c.hasSetup(p) {
			return c.readSetup(ctx, s, p)
		}
	}
	return nil, nil
}
