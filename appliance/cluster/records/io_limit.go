package records

import (
	"encoding/json"
	"fmt"
	"maps"
	"strings"
	"time"

	"lunar/appliance/cluster/store"
)

// Bounds of a volume's limits, which are all in its record.
const (
	MaxImageLimits  = 1024 // images with a limit of their own, or exempt from their folder's
	MaxFolderLimits = 256

	// maxLimitedRecord leaves room in the record for what a takeover or a backup has to write.
	maxLimitedRecord = 768 << 10
)

// IOLimit bounds the I/O of one image on all nodes together. A rate of 0 is no limit.
type IOLimit struct {
	IOPS      int64 `json:"iops,omitzero"`
	Bandwidth int64 `json:"bandwidth,omitzero"` // bytes per second
	// Burst is for how long an image that is below its limit saves up what it has not used.
	Burst time.Duration `json:"burst,omitzero"`
}

// IsFolderPath reports whether a path names a folder to the methods of this file: it ends in a slash, or is
// empty for the whole volume.
func IsFolderPath(path string) bool { return path == "" || path[len(path)-1] == '/' }

// IOLimit returns the limit that is in effect for the image at path. It does not allocate.
func (v *Volume) IOLimit(path string) IOLimit {
	limit, _, _ := v.FindIOLimit(path)
	return limit
}

// FindIOLimit returns the limit of an image or a folder, and where it is set: at path, or else at the nearest
// folder above.
func (v *Volume) FindIOLimit(path string) (limit IOLimit, setAt string, found bool) {
	for {
		if limit, found = v.OwnIOLimit(path); found {
			return limit, path, true
		}
		if path == "" || len(v.FolderLimits) == 0 {
			return IOLimit{}, "", false
		}
		path = folderAbove(path)
	}
}

// FindIOLimitIn is FindIOLimit for limits such as OwnIOLimits returns.
func FindIOLimitIn(limits map[string]IOLimit, path string) (limit IOLimit, setAt string, found bool) {
	for ; ; path = folderAbove(path) {
		if limit, found = limits[path]; found || path == "" {
			return limit, path, found
		}
	}
}

// folderAbove returns the folder of an image or a folder, whose path is not empty.
func folderAbove(path string) string { return path[:strings.LastIndexByte(path[:len(path)-1], '/')+1] }

// OwnIOLimit returns the limit that is set at an image or a folder itself. If that is the zero value, the
// path is exempt from the limits of the folders above it.
func (v *Volume) OwnIOLimit(path string) (limit IOLimit, set bool) {
	if IsFolderPath(path) {
		limit, set = v.FolderLimits[path]
		return limit, set
	}
	s := v.Images[path]
	return s.IOLimit, s.hasIOLimit()
}

// OwnIOLimits returns all that OwnIOLimit finds, by path.
func (v *Volume) OwnIOLimits() map[string]IOLimit {
	all := map[string]IOLimit{}
	maps.Copy(all, v.FolderLimits)
	for path, s := range v.Images {
		if s.hasIOLimit() {
			all[path] = s.IOLimit
		}
	}
	return all
}

// SetIOLimits gives images and folders their own limits; the zero value exempts one. It returns ErrFull if
// there would be too many, and may then have set some.
func (v *Volume) SetIOLimits(byPath map[string]IOLimit) error {
	added := false
	for path, limit := range byPath {
		_, had := v.OwnIOLimit(path)
		added = added || !had
		switch {
		case !IsFolderPath(path):
			set := func(s *ImageSettings) { s.IOLimit, s.LimitExempt = limit, limit == IOLimit{} }
			if err := v.changeImageSettings(path, set); err != nil {
				return err
			}
		case !had && len(v.FolderLimits) >= MaxFolderLimits:
			return fmt.Errorf("%w: at most %d folders of a volume can have a QoS limit", store.ErrFull, MaxFolderLimits)
		case v.FolderLimits == nil:
			v.FolderLimits = map[string]IOLimit{path: limit}
		default:
			v.FolderLimits[path] = limit
		}
	}
	if !added {
		return nil
	}
	return v.checkRoom()
}

func (v *Volume) checkRoom() error {
	if encodedSize(v) > maxLimitedRecord {
		return fmt.Errorf(
			"%w: the volume's QoS limits and hooks take too much space: more than %d KiB, including their paths",
			store.ErrFull, maxLimitedRecord>>10)
	}
	return nil
}

// encodedSize returns the bytes that a value takes in a record.
func encodedSize(value any) int {
	encoded, _ := json.Marshal(value) // storing the record reports the error
	return len(encoded)
}

// ClearIOLimit takes away what is set at an image or a folder itself.
func (v *Volume) ClearIOLimit(path string) {
	if IsFolderPath(path) {
		delete(v.FolderLimits, path)
		return
	}
	// It adds nothing, so it cannot fail.
	_ = v.ChangeImageSettings(path, func(s *ImageSettings) { s.IOLimit, s.LimitExempt = IOLimit{}, false })
}

// folderLimitsIn returns the limits of the folder at path, which has no final slash, and of those in it.
func (v *Volume) folderLimitsIn(path string) map[string]IOLimit {
	found := map[string]IOLimit{}
	for folder, limit := range v.FolderLimits {
		if strings.HasPrefix(folder, path+"/") {
			found[folder] = limit
		}
	}
	return found
}
