package backup

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/internal/terminal"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/setup"
)

// clockDoubt is how far the clocks that have dated two points may differ before a restore says nothing of them.
const clockDoubt = time.Minute

// diskSearch finds the copies of disks in all folders of a destination.
type diskSearch struct {
	store    destination.Store
	index    *archive.DiskIndex
	live     *liveDisks
	warnings []string

	setups map[string]*setup.Description // by folder and point; a folder alone stands for its newest setup
}

func (s *diskSearch) warn(format string, args ...any) {
	s.warnings = append(s.warnings, fmt.Sprintf(format, args...))
}

// warnOfGaps says where a newer copy may have been missed.
func (s *diskSearch) warnOfGaps(unread []api.UnreadFolder) {
	for _, f := range unread {
		s.warn("folder %s was not searched for newer copies of moved images: %s", f.Folder, f.Reason)
	}
	s.warnings = append(s.warnings, s.index.Warnings...)
}

// cachedSetup returns an empty setup for one that cannot be read, so that it proves no move and claims no disk.
func (s *diskSearch) cachedSetup(
	ctx context.Context, key string, read func(context.Context) ([]byte, error),
) *setup.Description {
	if s.setups == nil {
		s.setups = map[string]*setup.Description{}
	}
	if s.setups[key] == nil {
		data, _ := read(ctx)
		s.setups[key] = decodeOrEmpty(data)
	}
	return s.setups[key]
}

func (s *diskSearch) folderSetup(ctx context.Context, c *archive.Copy) *setup.Description {
	return s.cachedSetup(ctx, c.Folder(), c.FolderSetup)
}

// cameFrom reports whether the image of the later copy remembered a backup on the volume of the earlier copy.
func (s *diskSearch) cameFrom(ctx context.Context, earlier, later *archive.Copy) bool {
	d := s.cachedSetup(ctx, later.Folder()+"/"+later.Point, later.Setup)
	return slices.ContainsFunc(d.Images, func(im setup.Image) bool {
		return im.Path == later.Path && slices.Contains(im.EarlierVolumes, earlier.VolumeID())
	})
}

// wentTo reports whether the folder of the earlier copy has recorded a move to the volume of the later copy.
func (s *diskSearch) wentTo(ctx context.Context, earlier, later *archive.Copy) bool {
	return slices.ContainsFunc(s.folderSetup(ctx, earlier).Departed, func(d setup.DepartedDisk) bool {
		return !d.Unproven && d.NAA == s.index.DiskOf(earlier).NAA && strings.HasPrefix(d.Now, later.Volume+"/")
	})
}

// mayReplace reports whether other is as trustworthy as own. Anybody can have written a plain folder.
func (s *diskSearch) mayReplace(own, other *archive.Copy) bool {
	return s.store.Encrypts(other.Folder()) || !s.store.Encrypts(own.Folder())
}

// successor returns the copy that supersedes own, or own. all has the disk's newest copy of each folder, the newest
// first. doubtful is a still later copy that may be of the moved disk or of a trial restore, or nil. successor warns
// of the later copies that it rules out.
func (s *diskSearch) successor(
	ctx context.Context, own *archive.Copy, all []*archive.Copy,
) (newest, doubtful *archive.Copy) {
	for _, other := range all {
		if other.Folder() == own.Folder() {
			continue
		}
		if gap := other.Taken.Sub(own.Taken).Abs(); gap < clockDoubt || other.Taken.After(time.Now().Add(clockDoubt)) {
			s.warn("only the nodes' clocks indicate whether %s or %s has the newer copy of %s; if the clocks were "+
				"wrong, choose a copy with --point", originOf(own), originOf(other), nameOf(own))
		}
		switch {
		case !other.Taken.After(own.Taken):
			return own, doubtful
		case !s.mayReplace(own, other):
			s.warn("%s has a later copy of %s, which is not used: its folder is not encrypted, so anyone could "+
				"have written it", originOf(other), nameOf(own))
		case s.index.Coexisted(own, other):
			s.warn("%s has a later copy with the identity of %s, which is not used: both images existed at once",
				originOf(other), nameOf(own))
		case other.Volume == own.Volume || s.cameFrom(ctx, own, other) || s.wentTo(ctx, own, other):
			return other, doubtful
		case doubtful == nil:
			doubtful = other
		}
	}
	return own, doubtful
}

func anyCopy(*archive.Copy) bool { return true }

// imageSearch finds the copy that the restore of one image means.
type imageSearch struct {
	diskSearch
	volume, path, point string

	name     string // VOLUME/PATH as it was asked for, with the volume in the place of a folder
	disk     archive.Disk
	inFolder bool // a folder was given
}

// chooser returns the disk's newest copy in any folder. With a folder in the place of the volume, the path means
// only the copies of that name there.
func (s *imageSearch) chooser(ctx context.Context) archive.Chooser {
	return func(survey *archive.Survey) (*archive.Copy, error) {
		s.warnings, s.setups, s.name = nil, nil, s.volume+"/"+s.path
		named, err := archive.ByName(s.path, s.point)(survey)
		s.index = survey.Disks(ctx, readIdentities)
		if s.inFolder = survey.IsOfFolder(); s.inFolder {
			if err == nil {
				s.name, s.disk = nameOf(named), s.index.DiskOf(named)
			}
			return named, err
		}
		first := s.chooseDisk(named)
		if first == nil && s.point != "" {
			first = s.underAnotherName(survey)
		}
		if first == nil {
			return nil, err
		}
		s.disk = s.index.DiskOf(first)
		c := s.ofLiveFile(ctx, first)
		if c == nil {
			s.warnOfGaps(survey.Unread)
			if c, err = s.newest(ctx, first, first == named); err != nil {
				return nil, err
			}
		}
		if nameOf(c) != s.name {
			s.warn("%s is restored from the copy of %s, which is the same disk, in %s", s.name, nameOf(c), originOf(c))
		}
		return c, nil
	}
}

// chooseDisk returns a copy of the disk that the name means: named, which is the newest copy under that name or
// nil, unless the image that has the name now has a later one.
func (s *imageSearch) chooseDisk(named *archive.Copy) *archive.Copy {
	present := s.live.byName[s.name]
	if present == nil {
		return named
	}
	disk, saved := s.index.DiskOfLive(present.VolumeID, present.ID, present.NAA)
	if !saved || named != nil && s.index.DiskOf(named) == disk {
		return named
	}
	copies := s.index.Newest(disk, s.point, anyCopy)
	switch {
	case len(copies) == 0:
		return named
	case named == nil:
		// The earliest is the starting point, so that each later folder has to pass the checks of successor.
		return copies[len(copies)-1]
	case s.point == "" && copies[0].Taken.After(named.Taken) && disk.NAA != "":
		s.warn("%s has an earlier disk named %s; select that disk with --point", originOf(named), s.name)
		return copies[len(copies)-1]
	case disk.NAA != "" && s.index.DiskOf(named).NAA != "":
		s.warn("the image that is now named %s is another disk, whose copy is %s of %s",
			s.name, nameOf(copies[0]), originOf(copies[0]))
	}
	return named
}

// underAnotherName returns the chosen point's copy of the disk that had the name in another point, or nil.
func (s *imageSearch) underAnotherName(survey *archive.Survey) *archive.Copy {
	named, _ := archive.ByName(s.path, "")(survey) // the caller has the error for the chosen point
	if named == nil {
		return nil
	}
	isTrusted := func(c *archive.Copy) bool { return s.mayReplace(named, c) }
	copies := s.index.Newest(s.index.DiskOf(named), s.point, isTrusted)
	if len(copies) == 0 {
		return nil
	}
	return copies[0]
}

// ofLiveFile returns the newest copy of the file that is first's disk now, or nil. No clock has a say in that.
func (s *imageSearch) ofLiveFile(ctx context.Context, first *archive.Copy) *archive.Copy {
	now := s.live.find(first, s.disk.NAA, s.name)
	if len(now) != 1 {
		return nil
	}
	copies := s.index.Newest(s.disk, s.point, func(c *archive.Copy) bool {
		return s.live.fileOf(c) == now[0] && s.mayReplace(first, c)
	})
	if len(copies) == 0 {
		return nil
	}
	c := copies[0]
	if now[0] != s.live.byName[s.name] && now[0] != s.live.fileOf(first) && !s.cameFrom(ctx, first, c) {
		return nil
	}
	if s.supersedes(first, c) { // the volume has gone back in time, as to an older replica of its LUN
		return nil
	}
	for _, other := range s.index.Newest(s.disk, s.point, anyCopy) {
		if other.Folder() != c.Folder() && other.Taken.After(c.Taken) {
			s.warn("%s has a later copy with the identity of %s, which is not used: it belongs to another file; "+
				"to select it, specify %s", originOf(other), s.name, inFolder(other))
		}
	}
	return c
}

// supersedes reports whether a is in a later point of b's folder, and is not the copy of a twin.
func (s *imageSearch) supersedes(a, b *archive.Copy) bool {
	if a.Folder() != b.Folder() || a.Point == b.Point || s.index.Coexisted(a, b) {
		return false
	}
	isEither := func(c *archive.Copy) bool { return c.Folder() == a.Folder() && (c.File == a.File || c.File == b.File) }
	return s.index.Newest(s.disk, "", isEither)[0].File == a.File
}

// newest returns the newest copy of first's disk, as far as the destination tells. Unless first has the name that
// was asked for, it is only one of the copies with the identity.
func (s *imageSearch) newest(ctx context.Context, first *archive.Copy, isNamed bool) (*archive.Copy, error) {
	isRival := func(c *archive.Copy) bool { return s.index.Coexisted(first, c) }
	if rivals := s.index.Newest(s.disk, s.point, isRival); !isNamed && len(rivals) > 0 {
		return nil, s.errTwoCopies(first, rivals[0])
	}
	present := s.live.byName[s.name]
	all := s.index.Newest(s.disk, s.point, func(c *archive.Copy) bool {
		if c.Folder() != first.Folder() || c.File == first.File {
			return true
		}
		file := s.live.fileOf(c)
		isOtherImage := present != nil && file != nil && file != present && c.LiveID != first.LiveID
		return !isOtherImage && !isRival(c)
	})
	own := first
	if i := slices.IndexFunc(all, func(c *archive.Copy) bool { return c.Folder() == first.Folder() }); i >= 0 {
		own = all[i]
	}
	c, doubtful := s.successor(ctx, own, all)
	if doubtful != nil {
		return nil, s.errTwoCopies(c, doubtful)
	}
	return c, nil
}

func (s *imageSearch) errTwoCopies(a, b *archive.Copy) error {
	return api.Errorf(api.Refused, "both %s of %s and %s of %s have the identity of %s, and the backups show no move",
		nameOf(a), originOf(a), nameOf(b), originOf(b), s.name).
		WithHint("choose a copy: specify %s or %s instead of the image", inFolder(a), inFolder(b))
}

// inFolder returns the argument by which a restore takes a copy from its folder, without a search.
func inFolder(c *archive.Copy) string { return terminal.ShellWord(c.Folder() + "/" + c.Path) }
