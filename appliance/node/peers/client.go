package peers

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/lease"
	"lunar/internal/querytimeout"
)

// Deps holds the arguments of NewClient.
type Deps struct {
	Node       string // this node's name
	Log        *slog.Logger
	DB         *cluster.DB
	Membership *lease.Manager
}

// Client lists the other nodes, calls them, and writes the replies to their calls.
type Client struct {
	name       string
	log        *slog.Logger
	db         *cluster.DB
	membership *lease.Manager
	listings   listingPool
}

// NewClient returns a Client. It starts no goroutine.
func NewClient(d Deps) *Client {
	return &Client{
		name: d.Node, log: d.Log, db: d.DB, membership: d.Membership,
	}
}

// Timeout bounds a call that asks another node for a listing.
const Timeout = time.Second

// All returns the other nodes, except witnesses.
func (c *Client) All() []records.Member {
	if m := c.membership.Current(); m != nil && m.Shared {
		return m.Others()
	}
	return nil
}

// Present returns the other nodes that have a session in the last known view.
func (c *Client) Present() []records.Member {
	return slices.DeleteFunc(c.All(), func(m records.Member) bool { return !c.membership.HasSession(m.Name) })
}

// Absent returns the other nodes that have no session.
func (c *Client) Absent() []records.Member {
	return slices.DeleteFunc(c.All(), func(m records.Member) bool { return c.membership.HasSession(m.Name) })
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

// Call sends in to a node as JSON and decodes the response.
func Call[Out any](ctx context.Context, c *Client, peer records.Member, method, path string, in any) (out Out, err error) {
	transport, err := c.transport(peer.Name, method)
	if err != nil {
		return out, err
	}
	return callBy[Out](ctx, transport, peer, method, path, in)
}

func callBy[Out any](
	ctx context.Context, transport *http.Transport, peer records.Member, method, path string, in any,
) (out Out, err error) {
	body, err := json.Marshal(in)
	if err != nil {
		return out, err
	}
	address := "https://" + net.JoinHostPort(peer.Address, strconv.Itoa(members.NodePort)) + path
	r, err := http.NewRequestWithContext(ctx, method, address, bytes.NewReader(body))
	if err != nil {
		return out, err
	}
	resp, err := (&http.Client{Transport: transport}).Do(r)
	if err != nil {
		transport.CloseIdleConnections() // also ends a dial that is still under way
		return out, fmt.Errorf("node %s: %w", peer.Name, err)
	}
	defer func() { _ = resp.Body.Close() }()
	err = ReadResponse(peer.Name, resp, &out)
	return out, err
}

// Result is one node's response to CallAll.
type Result[Out any] struct {
	Peer  records.Member
	Value Out
	Err   error
}

// CallAll calls the peers concurrently, for at most limit, and returns the results in their order.
// Package querytimeout can extend the limit.
func CallAll[Out any](
	ctx context.Context, c *Client, peers []records.Member, limit time.Duration, method, path string, in any,
) []Result[Out] {
	ctx, cancel := context.WithTimeout(ctx, querytimeout.Of(ctx, limit))
	defer cancel()
	out := make([]Result[Out], len(peers))
	var all sync.WaitGroup
	for i, p := range peers {
		out[i].Peer = p
		all.Go(func() { out[i].Value, out[i].Err = Call[Out](ctx, c, p, method, path, in) })
	}
	all.Wait()
	return out
}

// Stream posts in to a node and returns the response unread. The caller closes its body.
func (c *Client) Stream(ctx context.Context, peer records.Member, path string, in any) (*http.Response, error) {
	tlsConfig, err := c.db.ClientTLS(peer.Name)
	if err != nil {
		return nil, err
	}
	body, err := json.Marshal(in)
	if err != nil {
		return nil, err
	}
	address := "https://" + net.JoinHostPort(peer.Address, strconv.Itoa(members.NodePort)) + path
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, address, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	transport := &http.Transport{TLSClientConfig: tlsConfig, DisableKeepAlives: true}
	resp, err := (&http.Client{Transport: transport}).Do(r)
	if err != nil {
		return nil, fmt.Errorf("node %s: %w", peer.Name, err)
	}
	return resp, nil
}

// ErrUnknownCall means that a node lacks the route, because it runs an older release.
var ErrUnknownCall = errors.New("it does not support the request")

// ReadResponse decodes a node's answer into out, or returns its refusal.
func ReadResponse(name string, resp *http.Response, out any) error {
	data, err := io.ReadAll(io.LimitReader(resp.Body, 16*api.MaxBody))
	if err != nil {
		return fmt.Errorf("node %s: %w", name, err)
	}
	if resp.StatusCode == http.StatusOK {
		return json.Unmarshal(data, out)
	}
	refused := &api.Error{}
	if json.Unmarshal(data, refused) != nil || refused.Message == "" {
		if resp.StatusCode == http.StatusNotFound {
			return fmt.Errorf("node %s answers %s: %w", name, resp.Status, ErrUnknownCall)
		}
		return fmt.Errorf("node %s answers %s", name, resp.Status)
	}
	return refused
}
