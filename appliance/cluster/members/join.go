package members

import (
	"bytes"
	"cmp"
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/pki"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/config"
	"lunar/internal/release"
)

// DefaultTokenLife is how long a join token is valid by default.
const DefaultTokenLife = time.Hour

// The bounds of a token's life.
const (
	minTokenLife = time.Second
	maxTokenLife = 7 * 24 * time.Hour
	// Seconds for which a used or expired token is still distinguished from an unknown one.
	pastTokenLife = 24 * 3600
)

// tokenRecord is the stored form of a join token. Its key is a hash of the secret.
type tokenRecord struct {
	Made   time.Time `json:"made"`
	By     string    `json:"by"` // node
	UsedBy string    `json:"usedBy,omitempty"`
	// ByRoot exempts the token from the end of browser setup. Without it, a browser may have requested the token.
	ByRoot bool `json:"byRoot,omitempty"`
}

// joinRequest is the body of a request to pathJoin.
type joinRequest struct {
	Cluster []byte `json:"cluster"` // clusterHash of the token
	Secret  []byte `json:"secret"`
	Node    string `json:"node"`
	Address string `json:"address"`
	Role    string `json:"role"`
	Request []byte `json:"request"` // PEM, RFC 2986

	Release  string   `json:"release,omitempty"`
	Features []string `json:"features,omitempty"`
	// Until 0.10: a 0.8 member needs these to admit a node.
	SnapshotFormats []string `json:"snapshotFormats,omitempty"` // besides reflink
	Mirrors         bool     `json:"mirrors,omitempty"`         // it can use mirrored volumes

	// These describe a node that needs an assigned address; its Address is empty.
	IPv6       bool            `json:"ipv6,omitempty"` // it can have an IPv6 address
	Interfaces json.RawMessage `json:"interfaces,omitempty"`
}

// joinResponse is the answer to an accepted joinRequest.
type joinResponse struct {
	ID     string   `json:"id"`
	Number uint16   `json:"number"`
	Cert   []byte   `json:"cert"`   // PEM
	CRL    []byte   `json:"crl"`    // DER
	Secret []byte   `json:"secret"` // the key of sealed secrets
	Peers  []string `json:"peers"`  // client URLs of the voters

	// These matter if the cluster assigns addresses.
	Address string        `json:"address,omitempty"`
	Family  AddressFamily `json:"family,omitempty"`
	Nodes   []NetworkPeer `json:"nodes,omitempty"` // the members, the new one too
}

// NewToken returns a token that admits one node within life (0: DefaultTokenLife). It expires by an
// etcd lease, so steps of a node's clock do not matter. It returns ErrAlone outside a cluster.
func (mgr *Manager) NewToken(ctx context.Context, life time.Duration) (string, error) {
	return mgr.issueToken(ctx, life, true)
}

// NewBrowserToken is NewToken for a token that ends with browser setup. It returns ErrToken if that is off.
func (mgr *Manager) NewBrowserToken(ctx context.Context, life time.Duration) (string, error) {
	return mgr.issueToken(ctx, life, false, records.WebSetupIsOn())
}

// RevokeBrowserTokens deletes the unused tokens that root did not create.
func (reg *Registry) RevokeBrowserTokens(ctx context.Context) error {
	tokens, _, err := store.List[tokenRecord](ctx, reg.kv, store.TokenKeys)
	if err != nil {
		return err
	}
	var deletions []clientv3.Op
	for _, t := range tokens {
		if !t.Value.ByRoot {
			deletions = append(deletions, clientv3.OpDelete(t.Key))
		}
	}
	for batch := range slices.Chunk(deletions, revocationsAtOnce) {
		if _, err := reg.kv.Commit(ctx, nil, batch...); err != nil {
			return err
		}
	}
	return nil
}

// revocationsAtOnce stays below etcd's limit of operations in a transaction.
const revocationsAtOnce = 64

func (mgr *Manager) issueToken(
	ctx context.Context, life time.Duration, byRoot bool, guards ...clientv3.Cmp,
) (string, error) {
	s := mgr.Keyring.identity.Load()
	if s == nil {
		return "", fmt.Errorf("cluster: token: %w; create a cluster with `lunarctl cluster init`", ErrAlone)
	}
	if life == 0 {
		life = DefaultTokenLife
	}
	if life < minTokenLife || life > maxTokenLife {
		return "", fmt.Errorf("cluster: token: a lifetime of %v is out of range; use %v to %v",
			life, minTokenLife, maxTokenLife)
	}
	id := s.membership()
	t := newToken(id.ID, pki.FingerprintOf(s.ca), id.Address)
	rec := tokenRecord{Made: time.Now().UTC(), By: mgr.node, ByRoot: byRoot}
	if err := mgr.Registry.putExpiring(ctx, store.PastTokenKeys+t.id(), &rec, int64(life.Seconds())+pastTokenLife); err != nil {
		return "", fmt.Errorf("cluster: token: %w", err)
	}
	if err := mgr.Registry.putExpiring(ctx, store.TokenKeys+t.id(), &rec, int64(life.Seconds()), guards...); err != nil {
		return "", fmt.Errorf("cluster: token: %w", err)
	}
	return t.String(), nil
}

// Join makes this node a member of the cluster that issued the token or join code. It contacts address, which
// may include a port, or the issuer if address is empty. The node's own database is abandoned:
// calls in progress continue against the cluster's, and watches end.
//
// It returns ErrToken for a wrong, used, expired or foreign token, ErrNotEmpty if this node has
// volumes, targets or sites, and ErrExists if a member has the same name or address.
func (mgr *Manager) Join(ctx context.Context, address, token string) error {
	mgr.changeMu.Lock()
	defer mgr.changeMu.Unlock()
	if err := mgr.join(ctx, address, token); err != nil {
		return fmt.Errorf("cluster: join: %w", err)
	}
	return nil
}

// CheckJoin returns the error of Join for a malformed token, or for a node that is not empty. It changes nothing.
func (mgr *Manager) CheckJoin(ctx context.Context, token string) error {
	if _, _, err := parseJoinCode(token); err != nil {
		return fmt.Errorf("cluster: join: %w; %s", err, newTokenAdvice)
	}
	if err := mgr.checkEmpty(ctx); err != nil {
		return fmt.Errorf("cluster: join: %w", err)
	}
	return nil
}

const newTokenAdvice = "create a token on a member with `lunarctl cluster token`"

func (mgr *Manager) join(ctx context.Context, address, text string) error {
	t, addresses, err := parseJoinCode(text)
	if err != nil {
		return fmt.Errorf("%w; %s", err, newTokenAdvice)
	}
	if err := mgr.checkCanEnter(); err != nil {
		return err
	}
	if address == "" && len(addresses) > 0 {
		if address, err = findMember(ctx, &t, addresses); err != nil {
			return err
		}
	}
	if address == "" {
		address = t.address
	}
	if _, _, err := net.SplitHostPort(address); err != nil {
		address = net.JoinHostPort(strings.Trim(address, "[]"), strconv.Itoa(NodePort))
	}
	if err := mgr.checkEmpty(ctx); err != nil {
		return err
	}
	if err := checkMemberRelease(ctx, address, &t); err != nil {
		return err
	}
	n, nodes, err := mgr.requestJoin(ctx, address, &t)
	if err != nil {
		return err
	}
	if err := n.write(mgr.options.Dir); err != nil {
		return fmt.Errorf("%w; the cluster already lists this node as a member: evict %s there before retrying",
			err, mgr.node)
	}
	mgr.newPeers = slices.DeleteFunc(nodes, func(p NetworkPeer) bool { return p.Name == mgr.node })
	return mgr.restart(ctx, true)
}

// checkEmpty returns ErrNotEmpty if the node has volumes, targets or sites, whose records a join
// would lose.
func (mgr *Manager) checkEmpty(ctx context.Context) error {
	if len(mgr.options.Config.Endpoints) > 0 {
		return nil // the database is shared already
	}
	const eject = "eject the volumes (`lunarctl volume eject` keeps their data) and delete the targets, then join " +
		"and add the volumes to the cluster"
	for _, kept := range []struct{ kind, prefix, advice string }{
		{"volume", store.VolumeKeys, eject}, {"target", store.TargetKeys, eject},
		{"host list", store.HostsKey, "delete the host groups and hosts, then join and define them there"},
		{"site", store.SiteKeys, "remove the sites (`lunarctl site remove`), then join and pair the cluster"},
	} {
		resp, err := mgr.KV.Etcd.Get(ctx, kept.prefix, countUnder()...)
		if err != nil {
			return store.Unavailable(err)
		}
		if resp.Count > 0 {
			return fmt.Errorf("%w (%d of kind %s): %s", ErrNotEmpty, resp.Count, kept.kind, kept.advice)
		}
	}
	return nil
}

// requestJoin sends the token and a signing request, and returns the new identity and the members.
func (mgr *Manager) requestJoin(ctx context.Context, address string, t *joinToken) (*identityFiles, []NetworkPeer, error) {
	role := mgr.options.Config.Role
	if role == "" {
		role = config.RoleNode
	}
	key := pki.NewKey()
	csr, err := pki.NewRequest(mgr.node, key)
	if err != nil {
		return nil, nil, err
	}
	req := joinRequest{
		Cluster: t.cluster[:], Secret: t.secret[:], Node: mgr.node, Address: mgr.options.Config.Address, Role: role, Request: csr,
		Release: release.Current, Features: mgr.options.Features,
		SnapshotFormats: []string{records.FormatCopyBeforeWrite}, Mirrors: true,
	}
	if net := mgr.options.Network; net != nil {
		req.IPv6 = net.IPv6()
		if req.Interfaces, err = net.Interfaces(ctx); err != nil {
			return nil, nil, err
		}
	}
	var a joinResponse
	ca, err := postJoin(ctx, address, t, &req, &a)
	if err != nil {
		return nil, nil, err
	}
	n := &identityFiles{ca: ca, key: key, crl: a.CRL, secret: a.Secret}
	n.localMembership = localMembership{
		ID: a.ID, Node: mgr.node, Number: a.Number, Address: cmp.Or(a.Address, req.Address), Family: a.Family, Role: role, Peers: a.Peers,
		External: len(mgr.options.Config.Endpoints) > 0,
	}
	if n.cert, err = pki.ParseCert(a.Cert); err != nil {
		return nil, nil, err
	}
	if len(a.Secret) != vaultKeyBytes || clusterHash(a.ID) != t.cluster || (req.Address == "") != (a.Family != FamilyManual) {
		return nil, nil, fmt.Errorf("the answer of %s: %w", address, store.ErrDamaged)
	}
	return n, a.Nodes, pki.VerifyChain(n.cert, ca, x509.ExtKeyUsageServerAuth, time.Now())
}

// postJoin sends a join request to a member whose CA matches the token, and returns that CA.
func postJoin(ctx context.Context, address string, t *joinToken, req any, a *joinResponse) (*x509.Certificate, error) {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	var ca *x509.Certificate
	transport := &http.Transport{TLSClientConfig: pinnedTLS(t, &ca), TLSHandshakeTimeout: headerTimeout, DisableKeepAlives: true}
	defer transport.CloseIdleConnections()
	body, err := json.Marshal(req)
	if err != nil {
		return nil, err
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+address+pathJoin, bytes.NewReader(body))
	if err != nil {
		return nil, fmt.Errorf("%q is not an address: %w", address, err)
	}
	resp, err := (&http.Client{Transport: transport}).Do(r)
	if err != nil {
		return nil, fmt.Errorf("the member at %s: %w", address, unwrapURL(err))
	}
	defer func() { _ = resp.Body.Close() }()
	if err := readResponse(resp, a); err != nil {
		return nil, fmt.Errorf("the member at %s refuses: %w", address, err)
	}
	return ca, nil
}

// unwrapURL removes the url.Error in which net/http wraps errors.
func unwrapURL(err error) error {
	if inner := errors.Unwrap(err); inner != nil {
		return inner
	}
	return err
}
