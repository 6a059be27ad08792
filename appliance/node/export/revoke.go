package export

import (
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/words"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/iscsi"
)

const logOutHint = "log the host out, or use --force to end its sessions"

// revocation is a change of a target's access rules that may take access away. Without force it is refused while a
// host that loses access is logged in. It succeeds only once every present node has ended such sessions.
type revocation struct {
	svc   *Service
	force bool
	hint  string // of the refusal

	revokes bool          // the change takes access away
	ending  []api.Session // the sessions that check has found
}

func newCHAPRevocation(svc *Service, r api.SetCHAP) *revocation {
	return &revocation{svc: svc, force: r.Force,
		hint: "use --force to end the sessions of all hosts, or --keep-sessions to let them continue"}
}

// apply stores a change, which calls check if it takes access away, and waits until it is in force.
func (r *revocation) apply(ctx context.Context, name, kind, what string, change func(*records.Target) error) error {
	if err := r.svc.changeAdmission(ctx, name, kind, what, change); err != nil || !r.revokes {
		return err
	}
	if err := r.svc.confirmDetach(ctx, strings.ToLower(name)); err != nil {
		return notInForce(err)
	}
	return r.confirmEnded(ctx)
}

func notInForce(err error) error {
	return api.Errorf(api.Unavailable, "the change is saved, but not yet in force on every node: %v", err).
		WithHint("check `lunarctl session list`")
}

// check notes the sessions of a target that the policy remaining does not admit.
func (r *revocation) check(ctx context.Context, target string, remaining *iscsi.Policy) error {
	all := r.svc.deps.Sessions.OnPresentNodes(ctx)
	r.revokes = true
	r.ending = slices.DeleteFunc(all.Sessions, func(s api.Session) bool {
		return s.Target != target || remaining.AllowsFrom(s.Initiator, s.Remote)
	})
	switch {
	case r.force:
		return nil
	case len(r.ending) > 0:
		s := &r.ending[0]
		return api.Errorf(api.Refused, "%s is logged in to target %s on node %s", s.Initiator, target, s.Node).
			WithForceHint("%s", r.hint)
	case len(all.Silent) > 0:
		return api.Errorf(api.Refused, "node %s does not list its sessions", all.Silent[0]).
			WithForceHint("see `lunarctl cluster status`, or use --force")
	}
	return nil
}

// confirmEnded fails if a node has kept a session that check has found.
//
// Until 0.10: a node of 0.8 keeps sessions after a change of CHAP, and after any change of an ordinary target.
func (r *revocation) confirmEnded(ctx context.Context) error {
	if len(r.ending) == 0 {
		return nil
	}
	for _, s := range r.svc.deps.Sessions.OnPresentNodes(ctx).Sessions {
		same := func(o api.Session) bool { return o.Node == s.Node && o.TSIH == s.TSIH && o.Since.Equal(s.Since) }
		if slices.ContainsFunc(r.ending, same) {
			return api.Errorf(api.Unavailable, "the change is saved, but node %s has kept a session of %s", s.Node,
				s.Initiator).WithHint("upgrade or restart that node, or log the host out")
		}
	}
	return nil
}

// changeCHAP applies a request to a target. Other credentials for the initiators revoke every session.
func (r *revocation) changeCHAP(ctx context.Context, t *records.Target, request api.SetCHAP) error {
	if request.Remove || request.Mutual {
		return r.svc.applyCHAP(t, request)
	}
	if r.svc.hasAccount(t, request) {
		if request.Force { // the nodes end the sessions that an earlier change has kept
			t.CHAP.SetEndSessions(true)
			r.revokes = true
		}
		return nil
	}
	if err := r.svc.applyCHAP(t, request); err != nil {
		return err
	}
	t.CHAP.SetEndSessions(!request.KeepSessions)
	if request.KeepSessions {
		return nil
	}
	return r.check(ctx, t.Name, &iscsi.Policy{Initiators: []string{}})
}

// hasAccount reports whether the target's initiators already have the requested user and secret.
func (svc *Service) hasAccount(t *records.Target, r api.SetCHAP) bool {
	if t.CHAP == nil || t.CHAP.User != r.User {
		return false
	}
	secret, err := svc.deps.DB.Unseal(t.CHAP.Sealed, chapSealLabel(t.Name, r.User))
	return err == nil && subtle.ConstantTimeCompare([]byte(secret), []byte(r.Secret)) == 1
}

// checkOwnerCovers refuses a LUN for a target that a confined token has made, unless that token may use the image. The
// token has chosen the target's initiators, and may have taken a name that an administrator uses later.
func (svc *Service) checkOwnerCovers(ctx context.Context, t *records.Target, image, volumeID string) error {
	owner, err := svc.deps.DB.TokenStore().TargetOwner(ctx, t)
	if err != nil || owner == "" {
		return operation.APIError(err)
	}
	all, err := svc.deps.DB.TokenStore().All(ctx)
	if err != nil {
		return operation.APIError(err)
	}
	// A deleted token leaves no scope behind, so the volumes that the target already serves stand in for it.
	covered := slices.ContainsFunc(t.LUNs, func(l records.LUN) bool { return l.VolumeID == volumeID })
	if token := findToken(all, owner); token != nil {
		covered = covers(token, volumeID)
	}
	if covered {
		return nil
	}
	return api.Errorf(api.Refused, "target %s was created by token %s, which may not use %s", t.Name, owner, image).
		WithHint("use another target, or delete this target and create it again")
}

func findToken(all []records.AccessToken, name string) *records.AccessToken {
	i := slices.IndexFunc(all, func(token records.AccessToken) bool { return token.Name == name })
	if i < 0 {
		return nil
	}
	return &all[i]
}

func covers(token *records.AccessToken, volumeID string) bool {
	return len(token.VolumeIDs) == 0 || slices.Contains(token.VolumeIDs, volumeID)
}

// ForeignLUN is a LUN in a target that a token has made, on a volume that this token may not use.
type ForeignLUN struct {
	Target, Token string
	Number        uint16
}

// ForeignLUNs returns the first foreign LUN of each target. Map refuses such LUNs, but release 0.8 did not.
func (svc *Service) ForeignLUNs(ctx context.Context) (found []ForeignLUN, _ error) {
	owners, err := svc.deps.DB.TokenStore().TargetOwners(ctx)
	if err != nil || len(owners) == 0 {
		return nil, err
	}
	tokens, err := svc.deps.DB.TokenStore().All(ctx)
	if err != nil {
		return nil, err
	}
	targets, err := svc.deps.DB.SharedTargets(ctx)
	if err != nil {
		return nil, err
	}
	for _, t := range targets {
		owner := owners[t.Name]
		token := findToken(tokens, owner.Token)
		if token == nil || !owner.Created.Equal(t.Created) {
			continue
		}
		if i := slices.IndexFunc(t.LUNs, func(l records.LUN) bool { return !covers(token, l.VolumeID) }); i >= 0 {
			found = append(found, ForeignLUN{Target: t.Name, Token: token.Name, Number: t.LUNs[i].Number})
		}
	}
	return found, nil
}

// endSessionsCall ends the sessions that a request selects on one node.
var endSessionsCall = peers.Route[api.EndSessions, []api.Session]{Path: "/node/v1/sessions/end", Timeout: syncLimit}

func selects(r api.EndSessions, s *api.Session) bool {
	return strings.EqualFold(s.Initiator, r.Initiator) && (r.Node == "" || r.Node == s.Node) &&
		(r.Target == "" || strings.EqualFold(s.Target, r.Target))
}

// EndSessions serves POST /v1/sessions/end.
func (svc *Service) EndSessions(ctx context.Context, r api.EndSessions) (api.Sessions, error) {
	if r.Initiator == "" {
		return api.Sessions{}, api.Errorf(api.Invalid, "name the initiator whose sessions should end")
	}
	all := svc.deps.Sessions.OnPresentNodes(ctx)
	ending := slices.DeleteFunc(all.Sessions, func(s api.Session) bool { return !selects(r, &s) })
	_, err := svc.endSessionsHere(ctx, r)
	for _, peer := range svc.deps.Peers.Present() {
		silent := slices.Contains(all.Silent, peer.Name) && (r.Node == "" || r.Node == peer.Name)
		if silent || slices.ContainsFunc(ending, func(s api.Session) bool { return s.Node == peer.Name }) {
			err = errors.Join(err, svc.endSessionsOn(ctx, peer, r))
		}
	}
	if err != nil {
		return api.Sessions{}, api.Errorf(api.Unavailable, "%s may still have sessions: %v",
			quotedName(r.Initiator), err).WithHint("check `lunarctl session list`")
	}
	if len(ending) > 0 {
		svc.deps.Events.Record(ctx, records.Event{Kind: "session.end", Text: fmt.Sprintf("%s of %s ended on request",
			words.Count(len(ending), "session"), quotedName(r.Initiator))})
	}
	return api.Sessions{Sessions: ending}, nil
}

func (svc *Service) endSessionsOn(ctx context.Context, peer records.Member, r api.EndSessions) error {
	if err := svc.deps.Peers.RequireOf(ctx, peer, api.FeatureRevocation); err != nil {
		return err
	}
	_, err := endSessionsCall.OnMember(ctx, svc.deps.Peers, peer, r)
	return err
}

func (svc *Service) endSessionsHere(ctx context.Context, r api.EndSessions) (ended []api.Session, _ error) {
	ctx, cancel := context.WithTimeout(ctx, logoutLimit)
	defer cancel()
	for _, s := range svc.deps.Sessions.Local() {
		if !selects(r, &s) {
			continue
		}
		if err := svc.deps.Front.DropSession(ctx, s.TSIH); err != nil && !errors.Is(err, iscsi.ErrNoSession) {
			return ended, err
		}
		ended = append(ended, s)
	}
	return ended, nil
}
