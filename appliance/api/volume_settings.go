package api

import (
	"context"
	"net/http"
)

// VolumeSetting describes a setting of a volume, as the field of a form.
type VolumeSetting struct {
	Name    string          `json:"name"` // of its field in a change of the volume
	Title   string          `json:"title"`
	Hint    string          `json:"hint,omitempty"`
	Input   SettingInput    `json:"input"`
	Value   any             `json:"value"` // as a change would give it
	Choices []SettingChoice `json:"choices,omitempty"`
}

// SettingInput says how the value of a setting is entered.
type SettingInput string

// The ways to enter a value.
const (
	InputCheck  SettingInput = "check"  // true or false
	InputSelect SettingInput = "select" // one of the choices
	InputSize   SettingInput = "size"   // bytes
	InputRate   SettingInput = "rate"   // an object with `on` and `bandwidth`
)

// SettingChoice is a value that a setting can have.
type SettingChoice struct {
	Value any    `json:"value"`
	Text  string `json:"text"`
}

// VolumeSettings lists the settings that the console offers for a volume, with their values.
func (c *volumeClient) VolumeSettings(ctx context.Context, name string) ([]VolumeSetting, error) {
	return call[[]VolumeSetting](ctx, &c.requestSender, http.MethodGet, volumePath(name)+"/settings", nil)
}

// ChangeVolume changes settings of a volume, while it is in use. If one value is refused, nothing changes. The node
// needs the feature volume-settings.
func (c *volumeClient) ChangeVolume(ctx context.Context, name string, r ChangeVolume) (Volume, error) {
	return call[Volume](ctx, &c.requestSender, http.MethodPatch, volumePath(name), r)
}
