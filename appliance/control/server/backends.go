package server

import (
	"context"
	"io"

	"lunar/appliance/api"
)

// Volumes manages the node's volumes.
type Volumes interface {
	Repairs

	Volumes(ctx context.Context) ([]api.Volume, error)
	Volume(ctx context.Context, name string) (api.VolumeDetail, error)
	AddVolume(ctx context.Context, r api.AddVolume) (api.Volume, error)
	RenameVolume(ctx context.Context, name, to string) error
	RedirectVolume(ctx context.Context, name string, r api.RedirectVolume) error
	MoveVolume(ctx context.Context, name, to string) (api.MovedVolume, error)
	GrowVolume(ctx context.Context, name string) (api.GrownVolume, error)
	EjectVolume(ctx context.Context, name string, force bool) error
}

// Repairs checks and repairs volumes.
type Repairs interface {
	// RepairVolume reports each step. The end of ctx cancels it.
	RepairVolume(ctx context.Context, name string, r api.Repair, report func(api.RepairStep) error) (api.RepairResult, error)
}

// Lines brings volumes online and takes them offline on this node.
type Lines interface {
	OnlineVolume(ctx context.Context, name string) (api.Volume, error)
	OfflineVolume(ctx context.Context, name string, force bool) error
	// FollowVolume calls fn at once and at each change, until a line with End or until ctx or the
	// node ends.
	FollowVolume(ctx context.Context, name string, fn func(api.VolumeLine) error) error
}

// Images manages images, each named by its volume and its path inside it.
type Images interface {
	Snapshots

	Images(ctx context.Context, volume string) ([]api.Image, error)
	Image(ctx context.Context, volume, path string) (api.Image, error)
	CreateImage(ctx context.Context, r api.CreateImage) (api.Image, error)
	ChangeImage(ctx context.Context, volume, path string, r api.ChangeImage) (api.Image, error)
	DeleteImage(ctx context.Context, volume, path string, force bool) error
}

// Snapshots manages snapshots of images.
type Snapshots interface {
	Hooks

	// Snapshots measures nothing if brief is set, and all if exact is set.
	Snapshots(ctx context.Context, volume string, brief, exact bool) ([]api.Snapshot, error)
	CreateSnapshot(ctx context.Context, r api.CreateSnapshot) (api.SnapshotSet, error)
	DeleteSnapshot(ctx context.Context, volume, path, name string, force bool) error // an empty path: all of it
	Revert(ctx context.Context, volume, path, name string, force bool) (api.Image, error)
	Diff(ctx context.Context, volume, path, from, to string) (api.SnapshotDiff, error)
}

// Hooks manages the hooks that quiesce applications during a snapshot.
type Hooks interface {
	Hook(ctx context.Context, volume, path string) (api.Hook, error)
	SetHook(ctx context.Context, volume, path string, h api.Hook) (api.Hook, error)
	ClearHook(ctx context.Context, volume, path string) error
	TestHook(ctx context.Context, volume, path string) (api.HookTest, error)
}

// Transfers imports and exports the content of images.
type Transfers interface {
	// Transfer opens an image, passes its endpoint to ready, and waits until the transfer is
	// finished or dropped. The end of ctx drops it.
	Transfer(ctx context.Context, r api.Transfer, ready func(api.TransferPoint) error) error
	// FinishTransfer completes a transfer whose content was copied.
	FinishTransfer(ctx context.Context, id string) (api.Image, error)
	// DropTransfer aborts a transfer and waits for its cleanup.
	DropTransfer(ctx context.Context, id string) error
}

// Backups serves point-in-time copies of volumes to backup tools.
type Backups interface {
	Backups(ctx context.Context) ([]api.Backup, error)
	BeginBackup(ctx context.Context, r api.BeginBackup) (api.Backup, error)
	// AwaitBackup waits for the end of an attached backup and returns the reason. If ctx ends
	// first, it ends the backup.
	AwaitBackup(ctx context.Context, b api.Backup) string
	// EndBackup completes a backup, given its ID or its volume's name.
	EndBackup(ctx context.Context, name string) error
}

// Targets manages iSCSI targets.
type Targets interface {
	Targets(ctx context.Context) ([]api.Target, error)
	CreateTarget(ctx context.Context, r api.CreateTarget) (api.Target, error)
	DeleteTarget(ctx context.Context, name string, force bool) error
	Map(ctx context.Context, target string, r api.Map) (api.LUN, error)
	Unmap(ctx context.Context, target string, lun uint16, image string, force bool) error
	Allow(ctx context.Context, target, initiator string, force bool) error
	Disallow(ctx context.Context, target, initiator string, force bool) error
	EndSessions(ctx context.Context, r api.EndSessions) (api.Sessions, error)
	SetTargetNodes(ctx context.Context, target string, r api.TargetNodes) error
	SetCHAP(ctx context.Context, target string, r api.SetCHAP) error
}

// Sessions lists the iSCSI sessions.
type Sessions interface {
	Sessions(ctx context.Context) (api.Sessions, error)
}

// Cluster manages this node's membership in the cluster.
type Cluster interface {
	Cluster(ctx context.Context) (api.Cluster, error)
	InitCluster(ctx context.Context) (api.Cluster, error)
	JoinCluster(ctx context.Context, r api.Join) (api.Cluster, error)
	LeaveCluster(ctx context.Context, r api.Leave) error
	ShutDownCluster(ctx context.Context, r api.ShutDown) (api.Stopped, error)
	NewToken(ctx context.Context, r api.NewToken) (api.Token, error)
	// SaveCluster returns a file of Saved.Bytes bytes, which the caller closes.
	SaveCluster(ctx context.Context) (api.Saved, io.ReadCloser, error)
}

// Nodes manages the cluster's members.
type Nodes interface {
	Nodes(ctx context.Context) ([]api.Node, error)
	Node(ctx context.Context, name string) (api.NodeDetail, error)
	DrainNode(ctx context.Context, name string, force bool) (api.Drained, error)
	ResumeNode(ctx context.Context, name string) error
	FenceNode(ctx context.Context, name string, force bool) (api.Fenced, error)
	TestFenceAgent(ctx context.Context, name string) (api.FenceTest, error)
	EvictNode(ctx context.Context, name string, force bool) (api.Evicted, error)
}

// Networks manages and validates the cluster's networks.
type Networks interface {
	Networks(ctx context.Context) (api.Networks, error)
	SetNetwork(ctx context.Context, name string, r api.SetNetwork) (api.Network, error)
	Heartbeats(ctx context.Context) (api.Heartbeats, error)
	ValidateCluster(ctx context.Context) (api.Validation, error)
}

// Events reads the operation log. It calls fn with each event, oldest first. With follow it waits
// for new events until ctx ends.
type Events interface {
	Events(ctx context.Context, follow bool, fn func(api.Event) error) error
}

// Jobs lists the long operations that run on this node.
type Jobs interface {
	Jobs(ctx context.Context) ([]api.Job, error)
}

// Traces measures where I/O spends its time. Its queries have their defaults filled in.
type Traces interface {
	// Top measures the whole cluster for q.Window.
	Top(ctx context.Context, q api.TopQuery) (api.Top, error)
	// TraceIO calls fn each q.Interval, until q.For has passed, ctx ends or fn fails.
	TraceIO(ctx context.Context, q api.TraceQuery, fn func(api.TraceIO) error) error
}

// Web manages the web console and its users.
type Web interface {
	Web(ctx context.Context) (api.Web, error)
	// SetWeb turns this node's console on at an address, or off. The choice outlasts a restart.
	SetWeb(ctx context.Context, r api.SetWeb) (api.Web, error)
	WebUsers(ctx context.Context) ([]api.WebUser, error)
	AddWebUser(ctx context.Context, r api.AddWebUser) (api.WebUser, error)
	SetWebPassword(ctx context.Context, name, password string) error
	RemoveWebUser(ctx context.Context, name string) error
	ResetWebTOTP(ctx context.Context, name string) error
	Console() Console
}

// Console provides what a browser needs in place of a shell on the node.
type Console interface {
	Disks(ctx context.Context) ([]api.Disk, error)
	History() api.History
	Settings() []api.Setting
	// Upload creates an image from the file in body. It leaves nothing behind unless body has u.Size bytes.
	Upload(ctx context.Context, u api.Upload, body io.Reader) (api.Image, error)
}
