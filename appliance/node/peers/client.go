package peers

import (
	"crypto/tls"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/lease"
)

// Deps holds the arguments of NewClient.
type Deps struct {
	Node       string // this node's name
	Log        *slog.Logger
	DB         *cluster.DB
	Membership *lease.Manager
}

// Client lists the other nodes, and holds the connections and handlers of this node's calls.
type Client struct {
	deps     Deps
	listings listingPool
	handlers sync.Map // by routePattern, for the calls of this node

	// The package's tests replace these, to run nodes without a cluster.
	present   func() []records.Member
	address   func(records.Member) string
	clientTLS func(node string) (*tls.Config, error)
}

// NewClient returns a Client. It starts no goroutine.
func NewClient(d Deps) *Client {
	c := &Client{deps: d}
	c.clientTLS = func(node string) (*tls.Config, error) { return c.deps.DB.ClientTLS(node) }
	c.present = func() []records.Member {
		return slices.DeleteFunc(c.All(), func(m records.Member) bool { return !c.deps.Membership.HasSession(m.Name) })
	}
	c.address = func(m records.Member) string { return net.JoinHostPort(m.Address, strconv.Itoa(members.NodePort)) }
	return c
}

// Timeout bounds a call that asks another node for a listing.
const Timeout = time.Second

// Self returns this node as the target of a call. Only its name is set.
func (c *Client) Self() records.Member { return records.Member{Name: c.deps.Node} }

// All returns the other nodes, except witnesses.
func (c *Client) All() []records.Member {
	if m := c.deps.Membership.Current(); m != nil && m.Shared {
		return m.Others()
	}
	return nil
}

// Present returns the other nodes that have a session in the last known view.
func (c *Client) Present() []records.Member { return c.present() }

// Absent returns the other nodes that have no session.
func (c *Client) Absent() []records.Member {
	return slices.DeleteFunc(c.All(), func(m records.Member) bool { return c.deps.Membership.HasSession(m.Name) })
}

// Find returns the other node of that name, or a NotFound error unless it has a session.
func (c *Client) Find(name string) (records.Member, error) {
	all := c.Present()
	i := slices.IndexFunc(all, func(m records.Member) bool { return m.Name == name })
	if i < 0 {
		return records.Member{}, api.Errorf(api.NotFound, "there is no node %q in the cluster now", name).
			WithHint("`lunarctl node list` shows the nodes")
	}
	return all[i], nil
}
