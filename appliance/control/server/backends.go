package server

import (
	"context"
	"io"

	"lunar/appliance/api"
)

// The rows call services directly. The interfaces in this package stand for code that imports it, or for which a test
// needs a fake.

// VolumeStarter brings volumes online. The daemon adds the wait for their systemd units.
type VolumeStarter interface {
	AddVolume(ctx context.Context, r api.AddVolume) (api.Volume, error)
	OnlineVolume(ctx context.Context, name string) (api.Volume, error)
}

// Endpoint describes the listener of the remote API.
type Endpoint interface {
	Endpoint(ctx context.Context) (api.Endpoint, error)
}

// Web manages the web console and its users, and provides what a browser needs in place of a shell on the node.
type Web interface {
	Web(ctx context.Context) (api.Web, error)
	// SetWeb turns this node's console on at an address, or off. The choice outlasts a restart.
	SetWeb(ctx context.Context, r api.SetWeb) (api.Web, error)
	WebUsers(ctx context.Context) ([]api.WebUser, error)
	AddWebUser(ctx context.Context, r api.AddWebUser) (api.WebUser, error)
	SetWebPassword(ctx context.Context, name, password string) error
	RemoveWebUser(ctx context.Context, name string) error
	ResetWebTOTP(ctx context.Context, name string) error

	Disks(ctx context.Context) ([]api.Disk, error)
	History() api.History
	Settings() []api.Setting
	// Upload creates an image from the file in body. It leaves nothing behind unless body has u.Size bytes.
	Upload(ctx context.Context, u api.Upload, body io.Reader) (api.Image, error)
}
