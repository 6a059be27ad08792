package driver

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"lunar/appliance/api"
)

// ControllerOptions holds the arguments of NewController.
type ControllerOptions struct {
	Servers     []string
	Fingerprint string
	TokenFile   string   // read at each call, so that a token can be replaced
	Folder      string   // holds the driver's images in each pool
	Portals     []string // if set, replaces those that the cluster reports
	CHAPKeys    string   // file with the keys; empty: no CHAP
	Relocated   []string // OLD=NEW each; see relocations.go
}

// Controller implements csi.ControllerServer.
type Controller struct {
	csi.UnimplementedControllerServer
	relocated []relocation
	options   ControllerOptions
	locks     objectLocks

	mu     sync.Mutex // guards what follows
	token  string
	client *api.Client
}

var folderForm = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_.-]{0,62}$`)

// NewController checks the options. It does not connect yet.
func NewController(o ControllerOptions) (*Controller, error) {
	if !folderForm.MatchString(o.Folder) {
		return nil, fmt.Errorf(
			"folder %q: begin with a letter or digit, and use up to 63 letters, digits, '-', '_' and '.'", o.Folder)
	}
	if err := checkPortals(o.Portals); err != nil {
		return nil, err
	}
	relocated, err := parseRelocations(o.Relocated)
	if err != nil {
		return nil, err
	}
	c := &Controller{options: o, relocated: relocated}
	if _, err := chapKeyFile(o.CHAPKeys).keys(); err != nil {
		return nil, err
	}
	_, err = c.currentClient()
	return c, err
}

// currentClient returns a client with the token that the file has now.
func (c *Controller) currentClient() (*api.Client, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	data, err := os.ReadFile(c.options.TokenFile)
	if err != nil {
		return nil, fmt.Errorf("token: %w", err)
	}
	if token := strings.TrimPrefix(string(data), "\ufeff"); c.client == nil || token != c.token {
		client, err := api.NewRemoteClient(api.Remote{Servers: c.options.Servers, Token: token, Fingerprint: c.options.Fingerprint})
		if err != nil {
			return nil, err
		}
		c.client, c.token = client, token // the old client's connections time out
	}
	return c.client, nil
}

// answerLimit is how long a server may take to tell its version.
const answerLimit = 8 * time.Second

// connect returns the client once a supported server has answered it. A server that hangs would otherwise hold
// a call and its volume's lock for controllerLimit, and could execute the request much later.
func (c *Controller) connect(ctx context.Context) (*api.Client, error) {
	client, err := c.currentClient()
	if err != nil {
		return nil, err
	}
	var node api.Version
	for range c.options.Servers { // after a failure the client turns to the next
		limited, cancel := context.WithTimeout(ctx, answerLimit)
		node, err = client.Version(limited)
		cancel()
		if api.CodeOf(err) != api.Unreachable {
			break
		}
	}
	if err != nil {
		return nil, err
	}
	return client, node.CheckSupported()
}

// change calls do with the lock of id.
func (c *Controller) change(ctx context.Context, id string, do func(*api.Client) error) error {
	client, err := c.connect(ctx)
	if err != nil {
		return err
	}
	return c.locks.with(id, func() error { return do(client) })
}

// changeAt is change for a volume or a snapshot that exists. do gets the name that find returns.
func (c *Controller) changeAt(
	ctx context.Context, id string, find imageLocator, do func(client *api.Client, name string) error,
) error {
	return c.change(ctx, id, func(client *api.Client) error {
		name, err := c.resolve(ctx, client, id, find)
		if err != nil {
			return err
		}
		return do(client, name)
	})
}

// owns reports whether a volume or a snapshot lies in the driver's folder.
func (c *Controller) owns(id string) bool {
	return strings.HasPrefix(id, poolOf(id)+"/"+c.options.Folder+"/")
}

// ignoreMissing returns nil if err says that the object id does not exist. That proves nothing if
// its pool was renamed or ejected.
func ignoreMissing(ctx context.Context, client *api.Client, id string, err error) error {
	if !isNotFound(err) {
		return err
	}
	pools, err := client.Volumes(ctx)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(pools, func(v api.Volume) bool { return v.Name == poolOf(id) }) {
		return status.Errorf(codes.FailedPrecondition, "Lunar has no volume %q: if it was renamed or ejected, undo that", poolOf(id))
	}
	return checkNotStandby(ctx, client, id)
}

// ControllerGetCapabilities implements csi.ControllerServer.
func (*Controller) ControllerGetCapabilities(context.Context, *csi.ControllerGetCapabilitiesRequest) (
	*csi.ControllerGetCapabilitiesResponse, error,
) {
	out := &csi.ControllerGetCapabilitiesResponse{}
	for _, t := range []csi.ControllerServiceCapability_RPC_Type{
		csi.ControllerServiceCapability_RPC_CREATE_DELETE_VOLUME,
		csi.ControllerServiceCapability_RPC_PUBLISH_UNPUBLISH_VOLUME,
		csi.ControllerServiceCapability_RPC_LIST_VOLUMES,
		csi.ControllerServiceCapability_RPC_GET_CAPACITY,
		csi.ControllerServiceCapability_RPC_CREATE_DELETE_SNAPSHOT,
		csi.ControllerServiceCapability_RPC_LIST_SNAPSHOTS,
		csi.ControllerServiceCapability_RPC_CLONE_VOLUME,
		csi.ControllerServiceCapability_RPC_EXPAND_VOLUME,
		csi.ControllerServiceCapability_RPC_SINGLE_NODE_MULTI_WRITER,
	} {
		out.Capabilities = append(out.Capabilities, &csi.ControllerServiceCapability{
			Type: &csi.ControllerServiceCapability_Rpc{Rpc: &csi.ControllerServiceCapability_RPC{Type: t}},
		})
	}
	return out, nil
}
