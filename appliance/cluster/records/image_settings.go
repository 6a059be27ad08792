package records

import (
	"cmp"
	"fmt"
	"reflect"
	"strings"
	"time"

	"lunar/appliance/cluster/store"
)

// MaxImageSettings bounds the images of a volume that have a hook or need no backup. All are in one record.
const MaxImageSettings = 256

// ImageSettings is what an administrator has set for one image. The zero value means nothing.
//
// A further setting is one more field with omitzero, and a feature that its command requires: a node
// without it drops the field, and one of a release that names no features takes every entry for a hook.
type ImageSettings struct {
	Hook // embedded, because the released format has its fields at this level

	BackupExempt bool `json:"backupExempt,omitzero"` // it needs no backup schedule

	// These two are the image's own. Volume.IOLimit also knows what it inherits from a folder.
	IOLimit     IOLimit `json:"ioLimit,omitzero"`
	LimitExempt bool    `json:"limitExempt,omitzero"` // no folder's limit applies to it
}

// Hook makes an image's application consistent around a snapshot. Package hook runs it.
type Hook struct {
	Node   string        `json:"node"` // where it runs
	Before string        `json:"before,omitempty"`
	After  string        `json:"after,omitempty"`
	Agent  string        `json:"agent,omitempty"` // unix socket of a QEMU guest agent
	Limit  time.Duration `json:"limit"`
}

// HasHook reports whether a hook is set.
func (s ImageSettings) HasHook() bool { return s.Hook != Hook{} }

func (s ImageSettings) hasIOLimit() bool { return s.IOLimit != IOLimit{} || s.LimitExempt }

func (s ImageSettings) hasBackupSetting() bool { return s.HasHook() || s.BackupExempt }

// ImageSettings returns the settings of the image at path.
func (v *Volume) ImageSettings(path string) ImageSettings { return v.Images[path] }

// ChangeImageSettings changes the settings of the image at path. It returns ErrFull if too many
// images would have some, or if the record grows too large. The caller must then discard v.
func (v *Volume) ChangeImageSettings(path string, change func(*ImageSettings)) error {
	before := encodedSize(v.Images[path])
	if err := v.changeImageSettings(path, change); err != nil || encodedSize(v.Images[path]) <= before {
		return err
	}
	return v.checkRoom()
}

// RestoreExemption exempts an image from backups even in a record that an older release has let grow too large. A
// refusal would keep a restore from reaching the volume's targets.
func (v *Volume) RestoreExemption(path string) error {
	return v.changeImageSettings(path, func(s *ImageSettings) { s.BackupExempt = true })
}

func (v *Volume) changeImageSettings(path string, change func(*ImageSettings)) error {
	s := v.Images[path]
	before := s
	change(&s)
	exceeds := func(most int, has func(ImageSettings) bool) bool {
		return has(s) && !has(before) && len(v.Images) >= most && v.countImages(has) >= most
	}
	switch {
	case reflect.ValueOf(s).IsZero():
		delete(v.Images, path)
	case exceeds(MaxImageSettings, ImageSettings.hasBackupSetting):
		return fmt.Errorf("%w: a volume can have at most %d hooks, including exempt images",
			store.ErrFull, MaxImageSettings)
	case exceeds(MaxImageLimits, ImageSettings.hasIOLimit):
		return fmt.Errorf("%w: at most %d images of a volume can have their own QoS limit; a folder's limit "+
			"covers any number of images",
			store.ErrFull, MaxImageLimits)
	case v.Images == nil:
		v.Images = map[string]ImageSettings{path: s}
	default:
		v.Images[path] = s
	}
	return nil
}

func (v *Volume) countImages(has func(ImageSettings) bool) (n int) {
	for _, s := range v.Images {
		if has(s) {
			n++
		}
	}
	return n
}

// HasSettingsIn reports whether a rename or a deletion of the image or folder at path changes the record.
func (v *Volume) HasSettingsIn(path string) bool {
	return len(v.ImageSettingsIn(path))+len(v.folderLimitsIn(path)) > 0
}

// ImageSettingsIn returns, by path, the settings of the image at path or of the images in that folder.
func (v *Volume) ImageSettingsIn(path string) map[string]ImageSettings {
	found := map[string]ImageSettings{}
	for image, s := range v.Images {
		if image == path || strings.HasPrefix(image, path+"/") {
			found[image] = s
		}
	}
	return found
}

// RenameImageSettings follows the rename of an image or a folder. An image without settings takes
// over those of the one that it replaces, and one without a hook or a limit its hook or limit.
func (v *Volume) RenameImageSettings(from, to string) {
	moved := map[string]ImageSettings{}
	for image, s := range v.ImageSettingsIn(from) {
		delete(v.Images, image)
		moved[to+strings.TrimPrefix(image, from)] = s
	}
	for image, s := range moved {
		replaced := v.Images[image]
		s.Hook = cmp.Or(s.Hook, replaced.Hook)
		if !s.hasIOLimit() {
			s.IOLimit, s.LimitExempt = replaced.IOLimit, replaced.LimitExempt
		}
		v.Images[image] = s
	}
	folders := v.folderLimitsIn(from)
	for folder := range folders {
		delete(v.FolderLimits, folder)
	}
	for folder, limit := range folders {
		v.FolderLimits[to+strings.TrimPrefix(folder, from)] = limit
	}
}

// DeleteImageSettings follows the deletion of an image or a folder.
func (v *Volume) DeleteImageSettings(path string) {
	for image := range v.ImageSettingsIn(path) {
		delete(v.Images, image)
	}
	for folder := range v.folderLimitsIn(path) {
		delete(v.FolderLimits, folder)
	}
}
