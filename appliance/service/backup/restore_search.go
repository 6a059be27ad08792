package backup

import (
	"context"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
)

// clockDoubt is how far the clocks that have dated two points may differ before a restore says nothing of them.
const clockDoubt = time.Minute

// diskSearch finds the copies of disks in all folders of a destination.
type diskSearch struct {
	store    destination.Store
	index    *archive.DiskIndex
	live     *liveDisks
	warnings []string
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

// successor returns the copy that supersedes own, or own. all has the disk's newest copy of each folder, the newest
// first. It warns of each later copy that it does not take.
func (s *diskSearch) successor(own *archive.Copy, all []*archive.Copy) *archive.Copy {
	for _, other := range all {
		if other.Folder() == own.Folder() {
			continue
		}
		if gap := other.Taken.Sub(own.Taken).Abs(); gap < clockDoubt || other.Taken.After(time.Now().Add(clockDoubt)) {
			s.warn("only the nodes' clocks tell whether %s or %s has the newer copy of %s; if they were wrong, "+
				"choose with --point", originOf(own), originOf(other), nameOf(own))
		}
		switch {
		case !other.Taken.After(own.Taken):
			return own
		case s.store.Encrypts(own.Folder()) && !s.store.Encrypts(other.Folder()):
			s.warn("%s has a later copy of %s, which is not used: anybody can have written a folder that is "+
				"not encrypted", originOf(other), nameOf(own))
		case s.index.Coexisted(own, other):
			s.warn("%s has a later copy with the identity of %s, which is not used: both images existed at once",
				originOf(other), nameOf(own))
		default:
			return other
		}
	}
	return own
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
		s.warnings, s.name = nil, s.volume+"/"+s.path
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
		c, certain := s.newest(first)
		if !certain {
			s.warnOfGaps(survey.Unread)
		}
		if nameOf(c) != s.name {
			s.warn("the copy of %s is that of %s, the same disk, from %s", s.name, nameOf(c), originOf(c))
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
		s.warn("%s has an earlier disk named %s; choose that with --point", originOf(named), s.name)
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
	copies := s.index.Newest(s.index.DiskOf(named), s.point, func(c *archive.Copy) bool {
		return s.store.Encrypts(c.Folder()) || !s.store.Encrypts(named.Folder())
	})
	if len(copies) == 0 {
		return nil
	}
	return copies[0]
}

// newest returns the newest copy of first's disk. That is certain, whatever the clocks and other folders say, if the
// file that was copied is still in use.
func (s *imageSearch) newest(first *archive.Copy) (c *archive.Copy, certain bool) {
	// Of two images of one point that share an identity, only the one that was asked for counts.
	all := s.index.Newest(s.disk, s.point, func(c *archive.Copy) bool {
		return c.Point != first.Point || c.File == first.File
	})
	if now := s.live.find(first, s.disk.NAA, s.name); len(now) == 1 && now[0].ID != 0 {
		isOfFile := func(c *archive.Copy) bool { return c.VolumeID() == now[0].VolumeID && c.LiveID == now[0].ID }
		if i := slices.IndexFunc(all, isOfFile); i >= 0 {
			if isOfFile(first) && all[i].Point == first.Point {
				return first, true
			}
			return all[i], true
		}
	}
	if i := slices.IndexFunc(all, func(c *archive.Copy) bool { return c.Folder() == first.Folder() }); i >= 0 {
		first = all[i]
	}
	return s.successor(first, all), false
}
