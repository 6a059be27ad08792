package api

import (
	"cmp"
	"context"
	_ "embed" // for VERSION
	"net/http"
	"runtime"
	"runtime/debug"
	"strings"
)

// treeVersion is the version of this source tree. It ends in "~dev" between releases.
//
//go:embed VERSION
var treeVersion string

// release overrides treeVersion. Packages set it by the linker: -X lunar/appliance/api.release=1.2.3.
var release string

// commit is also set by the linker, because Go records no commit in a build from a source archive.
var commit string

// BuildVersion returns the version of the running binary.
func BuildVersion() Version {
	v := Version{Version: cmp.Or(release, strings.TrimSpace(treeVersion)), Commit: commit, Go: runtime.Version()}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return v
	}
	for _, s := range info.Settings {
		if s.Key == "vcs.revision" {
			v.Commit = s.Value
		}
	}
	return v
}

// Version identifies a build.
type Version struct {
	Version string `json:"version"`
	Commit  string `json:"commit,omitempty"`
	Go      string `json:"go"`
	Node    string `json:"node,omitempty"` // set by a node
	// What the node can do, where releases differ. Older releases name none.
	Features []string `json:"features,omitempty"`
}

const versionPath = "/v1/version"

// Version asks a node for its version.
func (c *monitorClient) Version(ctx context.Context) (Version, error) {
	return call[Version](ctx, &c.requestSender, http.MethodGet, versionPath, nil)
}

// RequireSupported makes all calls but Version fail until the node has passed Version.CheckSupported. The check
// is made with the next call.
func (c *Client) RequireSupported() { c.unchecked.Store(true) }

func (c *requestSender) checkSupported(ctx context.Context, path string) error {
	if path == versionPath || !c.unchecked.Load() {
		return nil
	}
	v, err := call[Version](ctx, c, http.MethodGet, versionPath, nil)
	if err != nil {
		return err
	}
	if err := v.CheckSupported(); err != nil {
		return err
	}
	c.unchecked.Store(false)
	return nil
}
