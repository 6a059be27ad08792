package records

import (
	"cmp"
	"fmt"
	"reflect"
	"strings"
	"time"

	"lunar/appliance/cluster/store"
)

// MaxImageSettings bounds the images of a volume that have settings, which are in one record.
const MaxImageSettings = 256

// ImageSettings is what an administrator has set for one image. The zero value means nothing.
//
// A further setting is one more field with omitzero, and a feature that its command requires: a node
// without it drops the field, and one of a release that names no features takes every entry for a hook.
type ImageSettings struct {
	Hook // embedded, because the released format has its fields at this level

	BackupExempt bool `json:"backupExempt,omitzero"` // it needs no backup schedule

	Limit IOLimit `json:"limit,omitzero"`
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

// ImageSettings returns the settings of the image at path.
func (v *Volume) ImageSettings(path string) ImageSettings { return v.Images[path] }

// ChangeImageSettings changes the settings of the image at path. It returns ErrFull if too many
// images would have some.
func (v *Volume) ChangeImageSettings(path string, change func(*ImageSettings)) error {
	s, had := v.Images[path]
	change(&s)
	switch {
	case reflect.ValueOf(s).IsZero():
		delete(v.Images, path)
	case !had && len(v.Images) >= MaxImageSettings:
		return fmt.Errorf("%w: a volume has %d hooks at most, exempt images included", store.ErrFull, MaxImageSettings)
	case v.Images == nil:
		v.Images = map[string]ImageSettings{path: s}
	default:
		v.Images[path] = s
	}
	return nil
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
// over those of the one that it replaces, and one without a hook its hook.
func (v *Volume) RenameImageSettings(from, to string) {
	moved := map[string]ImageSettings{}
	for image, s := range v.ImageSettingsIn(from) {
		delete(v.Images, image)
		moved[to+strings.TrimPrefix(image, from)] = s
	}
	for image, s := range moved {
		s.Hook = cmp.Or(s.Hook, v.Images[image].Hook)
		v.Images[image] = s
	}
}

// DeleteImageSettings follows the deletion of an image or a folder.
func (v *Volume) DeleteImageSettings(path string) {
	for image := range v.ImageSettingsIn(path) {
		delete(v.Images, image)
	}
}
