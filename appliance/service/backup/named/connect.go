package named

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/localaddr"
	"lunar/appliance/machine/agent"
	"lunar/appliance/machine/shares"
	"lunar/appliance/service/backup/destination"
)

// connectTimeout bounds the first contact with a server.
const connectTimeout = 20 * time.Second

// sealUse binds a sealed secret to the destination's name and server.
func sealUse(r api.DestinationSpec) string { return "backup destination " + r.Name + " " + r.Server }

func seal(keys *members.Keyring, r api.DestinationSpec) (records.Destination, error) {
	settings, err := json.Marshal(r.DestinationSettings)
	sealed := keys.Seal(members.Secret(r.Secret), sealUse(r))
	d := records.Destination{Name: r.Name, Settings: settings, Sealed: sealed}
	if r.Passphrase != "" {
		d.SealedPassphrase = keys.Seal(members.Secret(r.Passphrase), passphraseUse(r.Name))
		d.RootPassphrase = !r.RemoteOnly // the console must set RemoteOnly
	}
	return d, err
}

func unseal(keys *members.Keyring, d records.Destination) (api.DestinationSpec, error) {
	r := api.DestinationSpec{Name: d.Name}
	if err := json.Unmarshal(d.Settings, &r.DestinationSettings); err != nil {
		return r, err
	}
	secret, err := keys.Unseal(d.Sealed, sealUse(r))
	if err != nil {
		return r, api.Errorf(api.Refused, "this node's secret key cannot decrypt its credentials").
			WithHint("add the destination again with --replace")
	}
	r.Secret = string(secret)
	return r, nil
}

func find(all []records.Destination, name string) (records.Destination, bool) {
	i := slices.IndexFunc(all, func(d records.Destination) bool { return d.Name == name })
	if i < 0 {
		return records.Destination{}, false
	}
	return all[i], true
}

// listConnector connects to the destinations of a fixed list.
type listConnector struct {
	all   []records.Destination
	keys  *members.Keyring
	agent agent.Transport
	log   *slog.Logger // optional
}

// Connect implements destination.Connector.
func (c listConnector) Connect(ctx context.Context, name string) (*destination.Connection, error) {
	d, found := find(c.all, name)
	if !found { // not api.NotFound, which a schedule takes for a volume without images
		return nil, api.Errorf(api.Unavailable, "no destination has this name").
			WithHint("add it with `lunarctl backup destination add`")
	}
	r, err := unseal(c.keys, d)
	if err != nil {
		return nil, err
	}
	at, err := endpointOf(r.DestinationSettings)
	if err != nil {
		return nil, err
	}
	if r.Type == api.DestinationS3 {
		return connectS3(ctx, r, at)
	}
	return c.connectShare(ctx, r, at, d.RequireEncryption)
}

// connectShare gives the agent the address that has answered, so that no second DNS lookup can evade RemoteOnly.
func (c listConnector) connectShare(
	ctx context.Context, r api.DestinationSpec, at endpoint, requireEncryption bool,
) (*destination.Connection, error) {
	conn, err := dialerOf(r).DialContext(ctx, "tcp", at.hostPort())
	if err != nil {
		return nil, unreachable(r, err)
	}
	_ = conn.Close()
	share := shareOf(r, at)
	share.RequireEncryption = requireEncryption
	if share.Address, err = netip.ParseAddrPort(conn.RemoteAddr().String()); err != nil {
		return nil, err
	}
	folder, release, err := shares.Mount(ctx, c.agent, share)
	if err != nil {
		return nil, err
	}
	warn := func(err error) { // the lock itself is valid without the agent
		if err != nil && c.log != nil {
			c.log.Warn("an NFS outage during this backup can leave a stale lock", "destination", r.Name, "error", err)
		}
	}
	return &destination.Connection{
		Type: r.Type, Folder: folder, Close: release,
		HoldLock: func(f *os.File) { warn(shares.HoldLock(ctx, c.agent, folder, f)) },
		DropLock: func(f *os.File) { warn(shares.DropLock(ctx, c.agent, folder, f)) },
	}, nil
}

func dialerOf(r api.DestinationSpec) *net.Dialer {
	dialer := &net.Dialer{}
	if r.RemoteOnly {
		dialer = localaddr.RefusingDialer(errLocalAddress)
	}
	dialer.Timeout = connectTimeout
	return dialer
}

func unreachable(r api.DestinationSpec, err error) *api.Error {
	if refusal, ok := errors.AsType[*api.Error](err); ok {
		return refusal
	}
	return api.Errorf(api.Unavailable, "cannot reach %s server %s: %v", strings.ToUpper(r.Type), r.Server, err)
}
