package api

import (
	"context"
	"net/http"
	"time"
)

// DiskState says whether a block device can become a volume.
type DiskState string

// The states of a disk.
const (
	DiskFree     DiskState = "Free"
	DiskHasData  DiskState = "HasData" // unused on this node; formatting it needs Force
	DiskVolume   DiskState = "Volume"
	DiskInUse    DiskState = "InUse"
	DiskUnusable DiskState = "Unusable" // read-only, unreadable, or not responding
)

// Disk is a block device of a node.
type Disk struct {
	Path       string    `json:"path"` // of the device on the node
	Size       int64     `json:"size"` // bytes
	Model      string    `json:"model,omitempty"`
	WWID       string    `json:"wwid,omitempty"`
	State      DiskState `json:"state"`
	Detail     string    `json:"detail,omitempty"`     // its content, its user, or its fault
	FileSystem string    `json:"fileSystem,omitempty"` // xfs or ext4: it can be added as it is
}

// Disks lists the block devices that the node's storage.devices allows.
func (c *webClient) Disks(ctx context.Context) ([]Disk, error) {
	return call[[]Disk](ctx, &c.requestSender, http.MethodGet, "/v1/disks", nil)
}

// NodeDisks is Disks for any node of the cluster.
func (c *webClient) NodeDisks(ctx context.Context, node string) ([]Disk, error) {
	return call[[]Disk](ctx, &c.requestSender, http.MethodGet, nodePath(node)+"/disks", nil)
}

// LoadSample is the I/O of all nodes during one step of a LoadSeries. Rates are means per second.
type LoadSample struct {
	At         int64   `json:"at"`      // its end, in milliseconds since 1970
	Windows    int     `json:"windows"` // number of measurements combined
	ReadIOPS   float32 `json:"readIOPS"`
	WriteIOPS  float32 `json:"writeIOPS"`
	ReadBytes  float32 `json:"readBytes"`
	WriteBytes float32 `json:"writeBytes"`
	Direct     float32 `json:"direct"`     // I/Os
	Redirected float32 `json:"redirected"` // I/Os
	CachedIOPS float32 `json:"cachedIOPS"` // the part of Direct that the read caches have served

	// Latencies are those of the slowest node in the slowest measurement.
	P50 time.Duration `json:"p50Ns"`
	P99 time.Duration `json:"p99Ns"`
}

// LoadSeries holds samples, oldest first. It has gaps where the node was not running.
type LoadSeries struct {
	Step    time.Duration `json:"stepNs"`
	Samples []LoadSample  `json:"samples"`
}

// History is the cluster's past load. A node records it while its web console is configured.
type History struct {
	Now  int64      `json:"now"` // the node's clock, as LoadSample.At
	Hour LoadSeries `json:"hour"`
	Day  LoadSeries `json:"day"`
}

// History returns the load of the last 24 hours.
func (c *webClient) History(ctx context.Context) (History, error) {
	return call[History](ctx, &c.requestSender, http.MethodGet, "/v1/history", nil)
}

// Setting is a key of the configuration with which a node runs.
type Setting struct {
	Key     string `json:"key"` // such as iscsi.portals
	Value   string `json:"value"`
	Default string `json:"default"`
}

// Upload describes the file of an image that is the body of a request.
type Upload struct {
	Image string // VOLUME/PATH
	File  string // its name on the sender's machine
	Size  int64  // bytes
	Raw   bool   // the content is a raw disk, whatever its first bytes suggest
	// Several means that the body has several files, such as a VMDK's descriptor and extents. It
	// begins with a line of JSON that lists them as UploadFile.
	Several bool
	// DryRun makes no image and needs only the file's first bytes. A browser does not read a
	// refusal while it sends, so it asks first.
	DryRun bool
}

// UploadFile is one of the files of an upload.
type UploadFile struct {
	Name string `json:"name"`
	Size int64  `json:"size"` // bytes
}

// The headers of a download. It has one of them.
const (
	TakenHeader   = "Lunar-Taken"   // the instant that it shows, as in RFC 3339
	WarningHeader = "Lunar-Warning" // why it may not show one instant
)
