package diskfile

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"io"
	"maps"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"lunar/appliance/api"
)

// tarArchive holds the members of an OVA, or of another tar file. They are read where they lie, never extracted.
type tarArchive struct {
	name    string
	members map[string]*fileContent // by their paths
	closed  bool                    // it has the blocks of zeroes that end an archive
}

// isTar also recognizes the original format, whose headers have a checksum but no signature.
func (h fileHead) isTar() bool {
	_, err := tar.NewReader(bytes.NewReader(h[:min(len(h), sector)])).Next()
	return err == nil || h.has(257, "ustar")
}

// readTar lists an archive. It refuses one that is cut off within a member, or has anything but files and folders.
func (j *importJob) readTar(ctx context.Context, c *fileContent) (*tarArchive, error) {
	a := &tarArchive{name: c.name, members: map[string]*fileContent{}}
	in := c.reader()
	entries := tar.NewReader(in)
	explain := func(err error) error { return damagedError(c.name, "archive", describeCut(err)) }
	position := func() int64 { at, _ := in.Seek(0, io.SeekCurrent); return at } // cannot fail
	var end int64                                                               // of the last member
	for range maxParts + 1 {                                                    // the last round finds the end
		h, err := entries.Next()
		at := position()
		if errors.Is(err, io.EOF) {
			// The reader also ends so after an extended header whose member is cut off.
			last, err := c.read(max(0, at-2*sector), 2*sector)
			a.closed = at-end >= 2*sector && isZero(last)
			return a, err
		} else if err != nil {
			return nil, explain(err)
		}
		end = at + h.Size
		name, err := a.memberPath(h)
		if err != nil {
			return nil, err
		} else if name == "" {
			continue
		}
		member := &fileContent{name: c.name + ": " + name, base: path.Base(name)}
		switch {
		case isSparse(h):
			if err := j.beginLongStep(ctx, "unpacking %s", member.name); err != nil {
				return nil, err
			}
			if _, err := j.store(ctx, member, entries, explain); err != nil {
				return nil, err
			}
			end = position()
		case h.Size > c.size-at:
			return nil, damagedError(c.name, "archive", "it is truncated within "+name)
		default:
			member.place(0, c, at, h.Size)
		}
		a.members[name] = member
	}
	return nil, api.Errorf(api.Invalid, "%s has more than %d members", c.name, maxParts).WithHint(untarHint)
}

const untarHint = "unpack it, and import the disk's file: tar xf FILE"

// isSparse reports whether a member is stored without its holes.
func isSparse(h *tar.Header) bool {
	return h.Typeflag == tar.TypeGNUSparse || h.PAXRecords["GNU.sparse.major"] != "" ||
		h.PAXRecords["GNU.sparse.map"] != ""
}

// memberPath returns the path of a member, or "" for one without meaning.
func (a *tarArchive) memberPath(h *tar.Header) (string, error) {
	refuse := func(why string) error {
		return api.Errorf(api.Refused, "%s has a member %q, which %s", a.name, h.Name, why).
			WithHint("an export has only regular files; if the archive holds a disk, unpack and import that file")
	}
	if h.Typeflag == tar.TypeXGlobalHeader {
		return "", nil
	}
	if !isPlainPath(strings.TrimSuffix(h.Name, "/")) {
		return "", refuse("is not a path within the archive")
	}
	name := path.Clean(h.Name)
	if mistaken := recognizeArchive(name); mistaken != nil {
		return "", mistaken.refuse(a.name)
	}
	switch {
	case h.Typeflag == tar.TypeDir, strings.HasPrefix(path.Base(name), "._"): // macOS keeps attributes in these
		return "", nil
	case h.Typeflag != tar.TypeReg && h.Typeflag != tar.TypeGNUSparse:
		return "", refuse("is a link, or not a regular file")
	case a.members[name] != nil:
		return "", refuse("occurs twice")
	}
	return name, nil
}

// mainMember returns the member that describes the others, and the opener of those.
func (a *tarArchive) mainMember() (*fileContent, siblingOpener, error) {
	names := slices.Collect(maps.Keys(a.members))
	if len(names) > 1 {
		names = slices.DeleteFunc(names, isCompanion)
	}
	name, err := MainFile(names)
	switch {
	case !a.closed && !hasEnding(name, ".ovf"): // only an OVF tells which members there must be
		return nil, nil, damagedError(a.name, "archive", "it is truncated")
	case err != nil:
		return nil, nil, api.Errorf(api.Invalid, "%s is an archive of %d files, not an OVA", a.name, len(a.members)).
			WithHint(untarHint)
	}
	return a.members[name], func(sibling string) (*fileContent, error) {
		member := a.members[path.Join(path.Dir(name), sibling)]
		if member != nil {
			member.base = sibling // with its folder, as the OVF and the manifest name it
		}
		return member, nil
	}, nil
}

// companionName matches the settings, notes and checksums that come with a disk, as in a Vagrant box or a VM's folder.
var companionName = regexp.MustCompile(`(?i)^(Vagrantfile|README|LICENSE|COPYING|\w+SUMS|\.DS_Store)$|` +
	`\.(txt|md|pdf|json|xml|ya?ml|log|md5|sha\d+(sum)?|asc|sig|vmxf?|vmsd|nvram|vbox(-prev)?|vmcx|vmgs|vmrs)$`)

func isCompanion(name string) bool { return companionName.MatchString(path.Base(name)) }

func (a *tarArchive) companions() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(a.members)), func(name string) bool { return !isCompanion(name) })
}

// namesFrom returns the paths of all members, relative to the folder of one of them.
func (a *tarArchive) namesFrom(main *fileContent) (names []string) {
	var dir string
	for name, member := range a.members {
		if member == main {
			dir = path.Dir(name)
		}
	}
	for name := range a.members {
		if relative, err := filepath.Rel(dir, name); err == nil {
			names = append(names, relative)
		}
	}
	return names
}

// MainFile returns the one among the files of a disk that leads to the others: the OVF, the descriptor of a VMDK,
// or the first chunk.
func MainFile(names []string) (string, error) {
	isOVF := func(name string) bool { return hasEnding(name, ".ovf") }
	hasOVF := slices.ContainsFunc(names, isOVF)
	stems := map[string]bool{} // of the files that can have parts
	for _, name := range names {
		if !isLaterChunk(name) {
			stems[stem(name)] = true
		}
	}
	main := slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		extent := extentPattern.FindStringSubmatch(name)
		isPart := len(extent) > 1 && stems[extent[1]] || isLaterChunk(name) && stems[stem(name)]
		return isPart || hasOVF && !isOVF(name)
	})
	if len(main) != 1 {
		return "", api.Errorf(api.Invalid, "these %d files do not belong to a single disk or OVF", len(names)).
			WithHint("select one image, a descriptor with its extents, an OVF with its files, or all chunks of a file")
	}
	return main[0], nil
}
