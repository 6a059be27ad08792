package clusterops

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/internal/listen"
	"lunar/appliance/node/events"
	"lunar/appliance/node/export"
	"lunar/appliance/node/failover"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/reconcile"
	"lunar/appliance/node/volumes"
	"lunar/iscsi"
)

// Deps holds the arguments of NewService.
type Deps struct {
	Node       string // this node's name
	Log        *slog.Logger
	DB         *cluster.DB
	Front      *iscsi.Server
	Jobs       *operation.JobList
	StateDir   string
	StartTasks func(context.Context, *lease.Membership) // for each new membership
	Changes    *operation.ChangeLock
	Events     *events.Recorder
	Membership *lease.Manager
	Peers      *peers.Client
	Volumes    *volumes.Table
	Exports    *export.Table
	Sessions   *export.SessionList
	Failover   *failover.Manager
	Reconciler *reconcile.Reconciler
	Attacher   *volumes.Attacher
	Stopper    Stopper
}

// Service manages the cluster and its members.
type Service struct {
	deps Deps

	joining atomic.Pointer[JoinStatus] // nil: no join by credentials
}

// NewService returns a Service. It starts no goroutine.
func NewService(d Deps) *Service {
	return &Service{deps: d}
}

// The IDs of advice. They are part of the keys of alerts, and never change.
const (
	quorumAtRiskID = "08218a12"
	noQuorumID     = "ed6b2fc0"
	evictedID      = "d0853fd0"
)

// Cluster serves GET /v1/cluster. If the database is unavailable, it returns what is known locally.
func (svc *Service) Cluster(ctx context.Context) (api.Cluster, error) {
	st, err := svc.deps.DB.Status(ctx)
	if err != nil && !errors.Is(err, store.ErrUnavailable) {
		return api.Cluster{}, operation.APIError(err)
	}
	out := api.Cluster{
		ID: st.ID, Node: st.Node, Address: st.Address, Leader: st.Leader, Voters: st.Voters, Living: st.LiveVoters,
		Full: st.Full, Nodes: svc.DescribeNodes(&st, svc.deps.Membership.LastView(ctx)),
	}
	for _, advice := range st.Advice {
		out.Advise(advice.ID, advice.Text)
	}
	for _, text := range quorumAdvice(&out) {
		out.Advise(quorumAtRiskID, text)
	}
	if err != nil {
		out.Reason = err.Error()
		out.Advise(noQuorumID, "Start the other nodes: the database needs a majority of its voters for "+
			"quorum. If they are permanently lost, `lunarctl cluster restore` rebuilds the cluster from a "+
			"saved file.")
	}
	if svc.evicted() {
		out.Reason = "this node was evicted from the cluster"
		out.Advice, out.AdviceIDs = []string{lease.EvictedAdvice}, []string{evictedID}
	}
	return out, nil
}

func (svc *Service) evicted() bool {
	select {
	case <-svc.deps.DB.Evicted():
		return true
	default:
		return false
	}
}

// InitCluster serves POST /v1/cluster/init. Volumes, targets and their LUNs stay.
func (svc *Service) InitCluster(ctx context.Context) (api.Cluster, error) {
	end, err := svc.deps.Changes.Acquire(ctx)
	if err != nil {
		return api.Cluster{}, err
	}
	defer end()
	if err := svc.checkCanEnter("cluster init"); err != nil {
		return api.Cluster{}, err
	}
	if err := svc.switchCluster(ctx, svc.deps.Exports.DetachTargets, svc.deps.DB.Init); err != nil {
		return api.Cluster{}, operation.APIError(err)
	}
	return svc.entered(ctx)
}

// JoinCluster serves POST /v1/cluster/join.
func (svc *Service) JoinCluster(ctx context.Context, r api.Join) (api.Cluster, error) {
	end, err := svc.deps.Changes.Acquire(ctx)
	if err != nil {
		return api.Cluster{}, err
	}
	defer end()
	if err := svc.checkCanEnter("cluster join"); err != nil {
		return api.Cluster{}, err
	}
	if err := svc.deps.DB.CheckJoin(ctx, r.Token); err != nil {
		return api.Cluster{}, operation.APIError(err)
	}
	deleted, err := svc.deps.DB.DeletedTargets(ctx)
	if err != nil {
		return api.Cluster{}, operation.APIError(err)
	}
	err = svc.switchCluster(ctx, svc.deps.Exports.DetachTargets, func(ctx context.Context) error { return svc.deps.DB.Join(ctx, r.Address, r.Token) })
	if err != nil {
		return api.Cluster{}, operation.APIError(err)
	}
	notes := svc.bringRetiredNumbers(ctx, deleted)
	out, err := svc.entered(ctx)
	out.Notes = append(out.Notes, notes...)
	return out, err
}

// bringRetiredNumbers stores the LUN numbers of this node's deleted targets in the cluster that it has joined, where
// its hosts will look for their disks. It returns a note for each target whose numbers are lost.
func (svc *Service) bringRetiredNumbers(ctx context.Context, deleted map[string][]records.UsedNumber) (notes []string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), switchLimit)
	defer cancel()
	for name, used := range deleted {
		if err := svc.deps.DB.RetireNumbers(ctx, name, used); err != nil {
			notes = append(notes, fmt.Sprintf("%v; if you create that target again, give each disk its previous "+
				"number with --lun", err))
		}
	}
	return notes
}

// fencingNotesLimit bounds the look at the volumes' disks after an init or join.
const fencingNotesLimit = 10 * time.Second

// entered describes the cluster after an init or join, and names the volumes that its nodes cannot share.
func (svc *Service) entered(ctx context.Context) (api.Cluster, error) {
	out, err := svc.Cluster(ctx)
	ctx, cancel := context.WithTimeout(ctx, fencingNotesLimit)
	defer cancel()
	all, _ := svc.deps.DB.Volumes(ctx) // the status tells the same later
	for _, r := range all {
		if ctx.Err() == nil && svc.deps.Attacher.LacksFencing(ctx, r) {
			out.Notes = append(out.Notes, fmt.Sprintf("volume %s is on a LUN without reservations; "+
				"before a second node can use it, %s", r.Name, volumes.UnfencedAdvice(r.Name)))
		}
	}
	return out, err
}

// checkCanEnter checks the preconditions of init and join, before anything is taken offline.
func (svc *Service) checkCanEnter(what string) error {
	if svc.deps.DB.InCluster() != "" {
		return operation.APIError(fmt.Errorf("%s: %w", what, members.ErrMember))
	}
	return svc.deps.Sessions.CheckNone(what)
}

// LeaveCluster serves POST /v1/cluster/leave: the other nodes keep the cluster's volumes and targets.
func (svc *Service) LeaveCluster(ctx context.Context, r api.Leave) error {
	end, err := svc.deps.Changes.Acquire(ctx)
	if err != nil {
		return err
	}
	defer end()
	id := svc.deps.DB.InCluster()
	if id == "" {
		return operation.APIError(fmt.Errorf("cluster leave: %w", members.ErrAlone))
	}
	if err := svc.checkCanLeave(ctx); err != nil && !r.Force {
		return err
	}
	err = svc.switchCluster(ctx, svc.deps.Exports.RemoveTargets, func(ctx context.Context) error { return svc.deps.DB.Leave(ctx, r.Force) })
	if err != nil {
		return operation.APIError(err)
	}
	svc.deps.Events.Record(ctx, records.Event{Kind: "cluster.leave", Text: fmt.Sprintf("node %s left cluster %s", svc.deps.Node, id)})
	return nil
}

// checkCanLeave checks the preconditions of leave, before anything is taken offline.
func (svc *Service) checkCanLeave(ctx context.Context) error {
	members, err := svc.deps.DB.Members(ctx)
	if err != nil {
		return operation.APIError(err)
	}
	if len(members) < 2 {
		return api.Errorf(api.Busy, "this is the last node: leaving deletes the cluster and its database").
			WithForceHint("save the database with `lunarctl cluster save FILE`, then use --force")
	}
	if err := svc.checkNoLastCopy(ctx, svc.deps.Node); err != nil {
		return err
	}
	return svc.deps.Sessions.CheckNone("cluster leave")
}

// NewToken serves POST /v1/cluster/token.
func (svc *Service) NewToken(ctx context.Context, r api.NewToken) (api.Token, error) {
	life := time.Duration(r.Seconds) * time.Second
	if r.Seconds < 0 || life/time.Second != time.Duration(r.Seconds) {
		return api.Token{}, api.Errorf(api.Invalid, "%d s is not a valid token lifetime", r.Seconds)
	}
	issue := svc.deps.DB.NewToken
	if api.ByBrowserSetup(ctx) {
		issue = svc.deps.DB.NewBrowserToken
	}
	token, err := issue(ctx, life)
	if err != nil {
		return api.Token{}, operation.APIError(err)
	}
	if r.Code {
		token = members.JoinCode(token, ownAddresses())
	}
	if life == 0 {
		life = members.DefaultTokenLife
	}
	svc.deps.Events.Record(ctx, records.Event{Kind: "cluster.token", Text: "a join token for one node was created"})
	return api.Token{Token: token, Expires: time.Now().Add(life).UTC().Truncate(time.Second)}, nil
}

// ownAddresses returns the addresses at which another machine may reach this node.
func ownAddresses() (addresses []string) {
	for _, ip := range listen.Addresses(net.IPv6unspecified) {
		if ip.IsGlobalUnicast() {
			addresses = append(addresses, ip.String())
		}
	}
	return addresses
}

// SaveCluster returns a file of Saved.Bytes bytes, which the caller closes. The file is already unlinked, because it
// holds the cluster's secrets.
func (svc *Service) SaveCluster(ctx context.Context) (api.Saved, io.ReadCloser, error) {
	dir, err := os.MkdirTemp(svc.deps.StateDir, "save-*") // mode 0700
	if err != nil {
		return api.Saved{}, nil, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	path := dir + "/cluster"
	saved, err := svc.deps.DB.Save(ctx, path)
	if err != nil {
		return api.Saved{}, nil, operation.APIError(err)
	}
	file, err := os.Open(path)
	if err != nil {
		return api.Saved{}, nil, err
	}
	svc.deps.Events.Record(ctx, records.Event{Kind: "cluster.save",
		Text: fmt.Sprintf("the cluster's database was saved at revision %d", saved.Revision)})
	return SavedOf(saved), file, nil
}

// SavedOf converts the description of a saved database to the API's form.
func SavedOf(s members.SaveInfo) api.Saved {
	return api.Saved{Cluster: s.Cluster, Node: s.Node, Time: s.Time, Revision: s.Revision, Bytes: s.Bytes}
}
