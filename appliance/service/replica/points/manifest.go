package points

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"math"
	"path"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/service/setup"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Bounds of a point.
const (
	MaxImages        = 4096
	maxTargets       = 1024
	maxPathBytes     = 3072 // leaves room for the folder of the other site, and that of a snapshot
	maxManifestBytes = 16 << 20
)

// The version of a manifest rises when a reader must not ignore something new.
const (
	manifestVersion = 1
	joiningVersion  = 2 // an image has Pending
	latestVersion   = joiningVersion
)

var keyForm = regexp.MustCompile(`^[0-9a-f]{16}$`)

// pointManifest is what both sites know of a point.
type pointManifest struct {
	Version int    `json:"version"`
	Instant string `json:"instant"` // random: equal manifests then mean equal content

	Sources []string     `json:"sources,omitempty"`
	Images  []pointImage `json:"images,omitempty"`  // by path
	Folders []pointEntry `json:"folders,omitempty"` // of the images

	// Setup names images by their keys in identities, targets and forwards, and by their paths below Group.Folder in
	// limits, hooks and schedules.
	Setup *setup.Description `json:"setup"`

	// Remarks has the warnings of the release that made the point, if that was at the other site.
	Remarks []string `json:"remarks,omitempty"`
}

// pointEntry is an image or a folder below Group.Folder.
type pointEntry struct {
	Path []byte `json:"path"` // need not be UTF-8, which JSON's strings are
	Mode uint32 `json:"mode"` // permissions
	UID  uint32 `json:"uid,omitempty"`
	GID  uint32 `json:"gid,omitempty"`
}

const permissions = 0o777

func entryOf(relative string, f *protocol.File) pointEntry {
	return pointEntry{Path: []byte(relative), Mode: f.Mode & permissions, UID: f.UID, GID: f.GID}
}

func (e *pointEntry) path() string { return string(e.Path) }

// pointImage is one image of a point.
type pointImage struct {
	pointEntry
	Key   string `json:"key"` // stays with the image from point to point
	Size  int64  `json:"size"`
	Used  int64  `json:"used,omitempty"` // bytes that it took where the point was taken
	Thick bool   `json:"thick,omitempty"`

	Pending int64  `json:"pending,omitempty"` // bytes at its end that later points will bring; see joining.go
	Origin  string `json:"origin,omitempty"`  // the key of an image with which it shares data; see origins.go
}

// Info is what the users of a point need from its manifest.
type Info struct {
	Sources  []string // below Group.Folder; all images lie within them
	Warnings []string // from when it was taken, if that was at this site
}

// Inspect checks a manifest that the other site offers.
func (*Replica) Inspect(manifest json.RawMessage) (Info, error) {
	m, err := decodeManifest(manifest)
	if err != nil {
		return Info{}, err
	}
	return Info{Sources: m.Sources}, nil
}

var errLaterRelease = api.Errorf(api.Refused, "the point was created by a later release of Lunar").
	WithHint("upgrade the nodes of this site")

// decodeManifest reads and checks a manifest, which may come from anywhere.
func decodeManifest(data []byte) (*pointManifest, error) {
	if len(data) > maxManifestBytes {
		return nil, api.Errorf(api.Invalid, "a point's manifest must not exceed %d bytes", maxManifestBytes)
	}
	m := &pointManifest{}
	err := json.Unmarshal(data, m)
	if m.Version > latestVersion {
		return nil, errLaterRelease
	}
	if err == nil {
		err = m.check()
	}
	if err != nil {
		return nil, api.Errorf(api.Invalid, "the point's manifest is invalid: %v", err)
	}
	return m, nil
}

func (m *pointManifest) check() error {
	switch {
	case m.Version < manifestVersion || !keyForm.MatchString(m.Instant) || m.Setup == nil:
		return errors.New("it is incomplete")
	case len(m.Images) > MaxImages || len(m.Sources) > MaxImages || len(m.Setup.Targets) > maxTargets:
		return fmt.Errorf("a point can have at most %d images and %d targets", MaxImages, maxTargets)
	case len(m.Remarks) > maxRemarks || slices.ContainsFunc(m.Remarks, isLongRemark):
		return errors.New("its remarks are too long")
	}
	for _, source := range m.Sources {
		if source != "" && !isPointPath(source) {
			return fmt.Errorf("%.200q cannot be a source", source)
		}
	}
	if err := m.checkImages(); err != nil {
		return err
	}
	return cmp.Or(m.checkOrigins(), m.checkFolders(), m.checkSetup())
}

func isPointPath(at string) bool {
	tooLong := func(name string) bool { return len(name) > unix.NAME_MAX }
	return len(at) <= maxPathBytes && isReplicable(at) && !slices.ContainsFunc(strings.Split(at, "/"), tooLong)
}

func (m *pointManifest) checkImages() error {
	keys, total := map[string]bool{}, int64(0)
	for i := range m.Images {
		switch im := &m.Images[i]; {
		case !isPointPath(im.path()) || !inSources(im.path(), m.Sources):
			return fmt.Errorf("the path %.200q is too long, or outside the replica's folders", im.Path)
		case i > 0 && m.Images[i-1].path() >= im.path():
			return fmt.Errorf("image %.200q is out of order", im.Path)
		case !keyForm.MatchString(im.Key) || keys[im.Key] || im.Mode > permissions:
			return fmt.Errorf("image %.200q has a bad key or mode", im.Path)
		case min(im.Size, im.Used) < 0 || im.Size > layout.MaxSize || im.Size > math.MaxInt64/2-total:
			return fmt.Errorf("image %.200q has a bad size", im.Path)
		case im.Pending < 0 || im.Pending > im.Size || im.Pending > 0 && m.Version < joiningVersion:
			return fmt.Errorf("image %.200q has a bad pending size", im.Path)
		default:
			keys[im.Key], total = true, total+im.Size
		}
	}
	return nil
}

func (m *pointManifest) checkFolders() error {
	folders := m.folderPaths()
	for i := range m.Images {
		if at := m.Images[i].path(); folders[at] {
			return fmt.Errorf("%.200q is an image and a folder", at)
		}
	}
	for _, f := range m.Folders {
		if !folders[f.path()] || f.Mode > permissions {
			return fmt.Errorf("folder %.200q is listed twice, or has no image or a bad mode", f.Path)
		}
		delete(folders, f.path())
	}
	return nil
}

// checkSetup refuses what would fail at every site.
func (m *pointManifest) checkSetup() error {
	if _, err := m.Setup.Encode(); err != nil {
		return err
	}
	if m.Setup.SectorSize < layout.Sector {
		return errors.New("it has no sector size")
	}
	byKey, identified, named := m.indexByKey(), map[string]bool{}, map[string]bool{}
	for _, im := range m.Setup.Images {
		if _, ok := byKey[im.Path]; !ok || identified[im.Path] || im.NAA == "" {
			return errors.New("an identity belongs to no image")
		}
		identified[im.Path] = true
	}
	for _, t := range m.Setup.Targets {
		for i, l := range t.LUNs {
			if !identified[l.Path] || !utf8.Valid(m.Images[byKey[l.Path]].Path) ||
				i > 0 && t.LUNs[i-1].Number >= l.Number {
				return fmt.Errorf("LUN %d of %s is out of order, or has no image", l.Number, t.Name)
			}
		}
		if named[t.Name] || isTestTarget(t.Name) {
			return fmt.Errorf("target %s is listed twice, or is reserved for tests", t.Name)
		}
		named[t.Name] = true
	}
	return nil
}

// foldersAbove yields the folders of a path, the outermost first.
func foldersAbove(at string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for i := range len(at) {
			if at[i] == '/' && !yield(at[:i]) {
				return
			}
		}
	}
}

func (m *pointManifest) folderPaths() map[string]bool {
	folders := map[string]bool{}
	for i := range m.Images {
		for folder := range foldersAbove(m.Images[i].path()) {
			folders[folder] = true
		}
	}
	return folders
}

func (m *pointManifest) indexByKey() map[string]int {
	index := make(map[string]int, len(m.Images))
	for i := range m.Images {
		index[m.Images[i].Key] = i
	}
	return index
}

// digest is equal for two manifests only if their images have the same keys and content.
func (m *pointManifest) digest() string {
	hash := sha256.New()
	fmt.Fprint(hash, m.Instant)
	for i := range m.Images {
		fmt.Fprintf(hash, " %s %d", m.Images[i].Key, m.Images[i].Size)
	}
	return fmt.Sprintf("%.16x", hash.Sum(nil))
}

// filesIn returns the paths of the images in a folder that has them by their keys.
func (m *pointManifest) filesIn(folder string) (paths []string) {
	for i := range m.Images {
		paths = append(paths, path.Join(folder, m.Images[i].Key))
	}
	return paths
}

// trim removes what belongs to none of the images.
func (m *pointManifest) trim() {
	byKey, folders := m.indexByKey(), m.folderPaths()
	lacks := func(key string) bool { _, ok := byKey[key]; return !ok }
	for i := range m.Images {
		if lacks(m.Images[i].Origin) {
			m.Images[i].Origin = ""
		}
	}
	m.Folders = slices.DeleteFunc(m.Folders, func(f pointEntry) bool { return !folders[f.path()] })
	m.Setup.Images = slices.DeleteFunc(m.Setup.Images, func(im setup.Image) bool { return lacks(im.Path) })
	for i := range m.Setup.Targets {
		t := &m.Setup.Targets[i]
		t.LUNs = slices.DeleteFunc(t.LUNs, func(l setup.LUN) bool { return lacks(l.Path) })
	}
	m.Setup.Targets = slices.DeleteFunc(m.Setup.Targets, func(t setup.Target) bool { return len(t.LUNs) == 0 })
}
