package wire

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
)

// Backend is the local coordinator to which a Server delivers calls. Its methods block no longer
// than their context lasts, and are safe for concurrent use.
type Backend interface {
	protocol.ControlPath
	// Hello announces a node's process.
	Hello(ctx context.Context, node protocol.NodeID, incarnation uint64) error
}

// ServerOptions configures a Server.
type ServerOptions struct {
	// TLS holds this node's certificate and verifies clients against the cluster's CA, either by
	// ClientCAs with tls.RequireAndVerifyClientCert or by VerifyConnection. The common name of a
	// peer's certificate is its NodeID.
	TLS *tls.Config
	// Lookup returns the local coordinator of a volume without blocking. It fails with ErrStale if
	// the coordinator is elsewhere or has another epoch, and with ErrUnreachable if it is not ready
	// yet.
	Lookup func(volume string, epoch uint64) (Backend, error)
	// MayAttach, if set, returns an error if an incarnation of a node must not open the volume's images. Such a
	// node still follows the term, so that the coordinator does not wait for it. MayAttach must not block.
	MayAttach func(volume string, node protocol.NodeID, incarnation uint64) error
	// Sentinels are errors that still match errors.Is on the other side. They are identified by
	// their key. Errnos, protocol.ErrStale and protocol.ErrUnreachable always match.
	Sentinels map[string]error
	// Disconnected, if set, is called when a node's stream has ended. It must not block.
	Disconnected func(protocol.NodeID)
	Limits       Limits
	Timing       Timing
	Log          *slog.Logger // default slog.Default()
}

// Validate returns an error if o is incomplete or invalid.
func (o ServerOptions) Validate() error {
	switch {
	case o.Lookup == nil:
		return fmt.Errorf("wire: ServerOptions.Lookup is missing: %w", unix.EINVAL)
	case o.TLS == nil || !verifiesClients(o.TLS):
		return fmt.Errorf("wire: ServerOptions.TLS has to require certificates of the cluster's CA from clients: %w", unix.EINVAL)
	}
	if err := o.Limits.validate(); err != nil {
		return err
	}
	return o.Timing.validate()
}

// verifiesClients reports whether c requires and verifies client certificates.
func verifiesClients(c *tls.Config) bool {
	return c.ClientAuth == tls.RequireAndVerifyClientCert && c.ClientCAs != nil ||
		c.ClientAuth == tls.RequireAnyClientCert && c.VerifyConnection != nil
}

// ClientOptions configures a Client.
type ClientOptions struct {
	Address string // HOST:PORT of the coordinator's Server
	// TLS has this node's certificate, the cluster's CA in RootCAs, and the ServerName to expect.
	TLS         *tls.Config
	Volume      string
	Epoch       uint64
	Node        protocol.NodeID   // the common name of TLS's certificate
	Incarnation uint64            // greater with each start of this node's process; not 0
	Data        protocol.DataPath // its errors pass through
	Sentinels   map[string]error  // as in ServerOptions
	// Pool, if set, shares a connection among the Clients with the same Address, ServerID, Node and Incarnation.
	// Their TLS, Dial, Limits and Timing must be equivalent.
	Pool     *Pool
	ServerID string // identifies the process at Address
	// Dial opens a connection to Address; default TCP with TCP_USER_TIMEOUT.
	Dial   func(ctx context.Context, address string) (net.Conn, error)
	Limits Limits
	Timing Timing
	Log    *slog.Logger // default slog.Default()
}

// Validate returns an error if o is incomplete or invalid.
func (o ClientOptions) Validate() error {
	switch {
	case o.Address == "" || o.Volume == "" || o.Epoch == 0 || o.Node == "" || o.Incarnation == 0:
		return fmt.Errorf("wire: ClientOptions need Address, Volume, Epoch, Node and Incarnation: %w", unix.EINVAL)
	case o.Data == nil:
		return fmt.Errorf("wire: ClientOptions.Data is missing: %w", unix.EINVAL)
	case o.TLS == nil || o.TLS.RootCAs == nil || len(o.TLS.Certificates) == 0 && o.TLS.GetClientCertificate == nil:
		return fmt.Errorf("wire: ClientOptions.TLS needs the cluster's CA and this node's certificate: %w", unix.EINVAL)
	}
	if err := o.Limits.validate(); err != nil {
		return err
	}
	return o.Timing.validate()
}
