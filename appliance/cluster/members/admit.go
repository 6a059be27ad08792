package members

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"regexp"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/pki"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/config"
)

func countUnder() []clientv3.OpOption {
	return []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithCountOnly()}
}

// putExpiring stores a record that expires after the given number of seconds. It returns ErrToken if a guard
// does not hold.
func (reg *Registry) putExpiring(
	ctx context.Context, key string, value any, seconds int64, guards ...clientv3.Cmp,
) error {
	data, err := json.Marshal(value)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, store.CallTimeout)
	defer cancel()
	lease, err := reg.kv.Etcd.Grant(ctx, seconds)
	if err != nil {
		return store.Unavailable(err)
	}
	stored, err := reg.kv.Commit(ctx, guards, clientv3.OpPut(key, string(data), clientv3.WithLease(lease.ID)))
	if err == nil && !stored {
		return fmt.Errorf("%w: the permission to create it has ended", ErrToken)
	}
	return err
}

// unreadableRequest is a text that joining nodes compare; see checkMemberRelease.
const unreadableRequest = "the request cannot be read"

// handleJoin admits a node that presents a valid token.
func (mgr *Manager) handleJoin(w http.ResponseWriter, r *http.Request) {
	deadline := time.Now().Add(joinTimeout)
	control := http.NewResponseController(w)
	if err := errors.Join(control.SetReadDeadline(deadline), control.SetWriteDeadline(deadline)); err != nil {
		refuseWith(w, err)
		return
	}
	var req joinRequest
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxJoinBody)).Decode(&req); err != nil {
		refuse(w, http.StatusBadRequest, "damaged", unreadableRequest)
		return
	}
	ctx, cancel := context.WithDeadline(r.Context(), deadline)
	defer cancel()
	a, err := mgr.admit(ctx, &req)
	if err != nil {
		mgr.log.Warn("a node's join request failed", "node", req.Node, "from", r.RemoteAddr, "err", err)
		refuseWith(w, err)
		return
	}
	address := cmp.Or(a.Address, req.Address)
	mgr.log.Info("a node is joining the cluster", "node", req.Node, "address", address)
	if err := mgr.catalog.Append(ctx, records.Event{Kind: "node.join", Text: fmt.Sprintf("node %s at %s admitted",
		req.Node, address)}); err != nil {
		mgr.log.Warn("the event was not recorded", "err", err)
	}
	mgr.triggerReconcile()
	writeJSON(w, a)
}

var nodeNames = regexp.MustCompile(`^[0-9A-Za-z._-]{1,63}$`)

// validate checks the request's fields without reading the database.
func (req *joinRequest) validate() error {
	ip, err := netip.ParseAddr(req.Address)
	switch {
	case req.Address != "" && (err != nil || ip.IsUnspecified() || ip.Zone() != ""):
		return fmt.Errorf("%w: address %q", store.ErrDamaged, req.Address)
	case !nodeNames.MatchString(req.Node):
		return fmt.Errorf("%w: node name %q", store.ErrDamaged, req.Node)
	case len(req.Interfaces) > 0 && checkNetwork(req.Interfaces) != nil:
		return checkNetwork(req.Interfaces)
	case req.Role != config.RoleNode && req.Role != config.RoleWitness:
		return fmt.Errorf("%w: role %q", store.ErrDamaged, req.Role)
	}
	return nil
}

// checkFamily refuses a node whose kind of address does not match the cluster's.
func (req *joinRequest) checkFamily(family AddressFamily) error {
	switch {
	case family == FamilyManual && req.Address == "":
		return fmt.Errorf("%w: this cluster uses manually configured addresses: set cluster.address on the "+
			"joining node, and restart lunard", ErrAddress)
	case family != FamilyManual && req.Address != "":
		return fmt.Errorf("%w: this cluster assigns node addresses automatically: remove cluster.address on the "+
			"joining node, and restart lunard", ErrAddress)
	case family == FamilyIPv6 && !req.IPv6:
		return fmt.Errorf("%w: this cluster's addresses are IPv6, which is disabled on the joining node: enable "+
			"it (sysctl net.ipv6.conf.all.disable_ipv6=0); link-local addresses are enough", ErrAddress)
	}
	return nil
}

// checkCompatible refuses a node that could not work in this cluster.
func (mgr *Manager) checkCompatible(ctx context.Context, cluster *clusterRecord, req *joinRequest) error {
	if err := mgr.Registry.checkRelease(ctx, req); err != nil {
		return err
	}
	if err := req.checkFamily(cluster.Family); err != nil {
		return err
	}
	return mgr.checkRoutable(ctx, cluster, req)
}

// admit checks a join request, issues the node's certificate and adds it as a member.
func (mgr *Manager) admit(ctx context.Context, req *joinRequest) (*joinResponse, error) {
	if err := req.validate(); err != nil {
		return nil, err
	}
	csr, err := pki.ParseRequest(req.Request, req.Node)
	if err != nil {
		return nil, err
	}
	var a *joinResponse
	err = store.RetryOnConflict(func() (bool, error) {
		r, err := mgr.Registry.clusterRecord(ctx)
		if err != nil {
			return false, err
		}
		if hash := clusterHash(r.Value.ID); !slices.Equal(hash[:], req.Cluster) {
			return false, fmt.Errorf("%w: it belongs to another cluster", ErrToken)
		}
		past, err := mgr.Registry.checkToken(ctx, req.Secret)
		if err != nil {
			return false, err
		}
		if err := mgr.checkCompatible(ctx, &r.Value, req); err != nil {
			return false, err
		}
		req := *req
		if req.Address, err = mgr.options.addressFor(&r.Value, r.Value.Next, req.Address); err != nil {
			return false, err
		}
		if err := mgr.Registry.checkVacancy(ctx, &req); err != nil {
			return false, mgr.Registry.ignoreIfStale(ctx, &r, err)
		}
		ca, err := mgr.Keyring.authority(&r.Value)
		if err != nil {
			return false, err
		}
		cert, err := ca.Issue(req.Node, req.Address, csr.PublicKey, time.Now())
		if err != nil {
			return false, err
		}
		a = &joinResponse{
			ID: r.Value.ID, Number: r.Value.Next, Cert: pki.CertPEM(cert), Secret: mgr.Keyring.vault.Load().key,
			Address: req.Address, Family: r.Value.Family,
		}
		if a.CRL, err = ca.RevocationList(mgr.Keyring.revoked.list(), time.Now()); err != nil {
			return false, err
		}
		return mgr.Registry.writeMember(ctx, &r, &req, pki.SerialOf(cert), past)
	})
	if err != nil {
		return nil, err
	}
	if a.Nodes, err = mgr.Registry.networkPeers(ctx); err != nil {
		return nil, err
	}
	a.Peers, err = mgr.Engine.voterURLs(ctx)
	return a, err
}

// writeMember consumes the token and adds the member in one transaction. It returns false if
// another writer interfered.
func (reg *Registry) writeMember(
	ctx context.Context, r *store.Record[clusterRecord], req *joinRequest, serial string, past store.Record[tokenRecord],
) (bool, error) {
	id := localMembership{Node: req.Node, Address: req.Address, Role: req.Role}
	past.Value.UsedBy = req.Node
	used, err := json.Marshal(&past.Value)
	if err != nil {
		return false, err
	}
	m, op, err := newMember(r, &id, serial, req.features())
	if err != nil {
		return false, err
	}
	key := store.TokenKeys + tokenID(req.Secret)
	ops := []clientv3.Op{op, clientv3.OpDelete(key), clientv3.OpPut(past.Key, string(used), clientv3.WithIgnoreLease())}
	if len(req.Interfaces) > 0 {
		ops = append(ops, clientv3.OpPut(store.InterfaceKeys+m.Name, string(req.Interfaces)))
	}
	return reg.changeMembership(ctx, r, []clientv3.Cmp{store.Present(key), store.Absent(store.MemberKeys + m.Name)}, ops...)
}

// checkToken returns the record of a valid token, or an ErrToken that says why it is not valid.
func (reg *Registry) checkToken(ctx context.Context, secret []byte) (store.Record[tokenRecord], error) {
	id := tokenID(secret)
	past, err := store.Get[tokenRecord](ctx, reg.kv, store.PastTokenKeys+id)
	switch {
	case errors.Is(err, store.ErrNotFound):
		return past, fmt.Errorf("%w: this cluster never issued it, or it expired long ago; create a token with "+
			"`lunarctl cluster token`", ErrToken)
	case err != nil:
		return past, err
	case past.Value.UsedBy != "":
		return past, fmt.Errorf(
			"%w: node %s has used it, and a token works only once: create another with `lunarctl cluster token`",
			ErrToken, past.Value.UsedBy)
	}
	if _, err = store.Get[tokenRecord](ctx, reg.kv, store.TokenKeys+id); errors.Is(err, store.ErrNotFound) {
		why := "it has expired"
		if !past.Value.ByRoot {
			why += ", or was revoked when browser setup ended"
		}
		err = fmt.Errorf("%w: %s; create another with `lunarctl cluster token`", ErrToken, why)
	}
	return past, err
}

// ignoreIfStale returns nil if r is no longer the current cluster record, and err otherwise. The
// members are read after r, so a concurrent join may have taken r's next number and its address.
func (reg *Registry) ignoreIfStale(ctx context.Context, r *store.Record[clusterRecord], err error) error {
	if now, again := reg.clusterRecord(ctx); again == nil && now.Revision != r.Revision {
		return nil
	}
	return err
}

// MaxNodes bounds the members of a cluster, including witnesses. A LUN has a target port group for each node, and
// package scsi allows 64 groups.
const MaxNodes = 64

// checkVacancy refuses a name or address that a member already has, and any node if the cluster is full.
func (reg *Registry) checkVacancy(ctx context.Context, req *joinRequest) error {
	members, err := reg.Members(ctx)
	if err != nil {
		return err
	}
	for i := range members {
		switch m := &members[i]; {
		case m.Name == req.Node:
			return fmt.Errorf(
				"a node named %q %w; if that node is permanently lost, evict it first with `lunarctl node evict %s`",
				m.Name, store.ErrExists, m.Name)
		case m.Address == req.Address:
			return fmt.Errorf("a node with address %s %w: %s", m.Address, store.ErrExists, m.Name)
		}
	}
	if len(members) >= MaxNodes {
		return fmt.Errorf("%w: a cluster has at most %d nodes, including witnesses; `lunarctl node evict` removes a node",
			store.ErrFull, MaxNodes)
	}
	return nil
}
