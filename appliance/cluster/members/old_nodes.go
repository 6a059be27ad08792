package members

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/store"
	"lunar/internal/clock"
	"lunar/internal/release"
)

// While a member is too old, the database holds a lockout: two kinds of records that releases up to 0.8 cannot decode,
// and must read before they can have a session. Without a session, a node mounts and exports nothing.
//
//   - lockoutKey lies among the members, which a node lists when it starts. Its error quotes the key.
//   - The incarnation counter of each such node is a string. That stops a node that was only cut off or frozen.
//
// Release 0.8 reads both exactly as 0.7 does, and needs the counters to fence. So a lockout begins only while no 0.8
// node runs, and applies to 0.8 too.
const lockoutKey = store.MemberKeys + " THIS NODE IS TOO OLD FOR ITS CLUSTER, AND NOTHING IS DAMAGED: " +
	"upgrade it to the release of the other nodes"

// lockoutDelay is how long older nodes must have had no session before a lockout begins. After an outage of the
// database, all nodes replace their sessions at the same moment.
const lockoutDelay = 2 * time.Second

// ErrTooOld means that two releases that do not work together have met.
var ErrTooOld = errors.New("the releases are too far apart")

// releaseSurvey says which releases the other nodes run, or ran last.
type releaseSurvey struct {
	features map[string][]string // by node
	running  map[string]bool
	counters map[string]store.Record[json.RawMessage]
	locked   bool
	revision int64 // of the first read
}

func (reg *Registry) surveyReleases(ctx context.Context) (*releaseSurvey, error) {
	counters, revision, err := store.List[json.RawMessage](ctx, reg.kv, store.IncarnationKeys)
	if err != nil {
		return nil, err
	}
	sessions, _, err := store.List[elections.Presence](ctx, reg.kv, store.SessionKeys)
	if err != nil {
		return nil, err
	}
	members, locked, err := reg.listMembers(ctx)
	if err != nil {
		return nil, err
	}
	s := &releaseSurvey{
		features: map[string][]string{}, running: map[string]bool{},
		counters: map[string]store.Record[json.RawMessage]{}, locked: locked, revision: revision,
	}
	for _, c := range counters {
		s.counters[strings.TrimPrefix(c.Key, store.IncarnationKeys)] = c
	}
	for i := range members {
		s.features[members[i].Name] = members[i].Features
	}
	for i := range sessions { // a member's record lags behind its session
		p := &sessions[i].Value
		s.features[p.Node], s.running[p.Node] = p.Features, true
	}
	delete(s.features, reg.kv.Node)
	return s, nil
}

// nodes returns the sorted names of the nodes whose features match.
func (s *releaseSurvey) nodes(match func(features []string) bool, onlyRunning bool) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.features)), func(name string) bool {
		return !match(s.features[name]) || onlyRunning && !s.running[name]
	})
}

func isPrevious(features []string) bool {
	return !release.TooOld(features) && !release.IsCurrent(features)
}

// changes returns the writes that begin, complete or end the lockout.
func (s *releaseSurvey) changes(lock bool) (ops []clientv3.Op) {
	switch {
	case lock && !s.locked:
		ops = append(ops, clientv3.OpPut(lockoutKey, `"lockout"`))
	case !lock && s.locked:
		ops = append(ops, clientv3.OpDelete(lockoutKey))
	}
	wanted := map[string]string{}
	for name, c := range s.counters {
		wanted[name] = strings.Trim(string(c.Value), `"`)
	}
	for name, features := range s.features {
		if lock && !release.IsCurrent(features) {
			wanted[name] = `"` + max(wanted[name], "0") + `"` // a node that never had a session has no counter
		}
	}
	for name, value := range wanted {
		if value != string(s.counters[name].Value) {
			ops = append(ops, clientv3.OpPut(store.IncarnationKeys+name, value))
		}
	}
	return ops
}

// CheckReleases is LockOutOldNodes for a node that has no session yet. It changes nothing, and returns ErrTooOld, while
// a node that is too old has a session.
func (reg *Registry) CheckReleases(ctx context.Context) error {
	_, err := reg.updateLockout(ctx, true)
	return err
}

// LockOutOldNodes keeps the members that are too old from starting sessions, or ends the lockout if there is no such
// member. It reports whether a lockout is in effect, and returns ErrTooOld if a running node prevents one.
func (reg *Registry) LockOutOldNodes(ctx context.Context) (locked bool, err error) {
	return reg.updateLockout(ctx, false)
}

func (reg *Registry) updateLockout(ctx context.Context, starting bool) (locked bool, err error) {
	err = store.RetryOnConflict(func() (bool, error) {
		s, err := reg.surveyReleases(ctx)
		if err != nil {
			return false, err
		}
		if err := s.checkRunning(starting); err != nil {
			return false, err
		}
		locked = len(s.nodes(release.TooOld, false)) > 0
		ops := s.changes(locked)
		if len(ops) == 0 {
			return true, nil
		}
		if locked && !s.locked && len(s.nodes(release.TooOld, true)) == 0 {
			if err := clock.Sleep(ctx, lockoutDelay); err != nil {
				return false, err
			}
		}
		// Each new session writes a counter.
		return reg.kv.Commit(ctx, []clientv3.Cmp{
			store.UnchangedSince(store.IncarnationKeys, s.revision), store.UnchangedSince(store.MemberKeys, s.revision),
		}, ops...)
	})
	return locked && err == nil, err
}

func (s *releaseSurvey) checkRunning(starting bool) error {
	if names := s.nodes(release.TooOld, true); len(names) > 0 && starting {
		return fmt.Errorf("%w: this node has release %s, and a release before %s is running on %s; either stop lunard "+
			"on all such nodes and upgrade them, or install release %[3]s on this node, upgrade the other nodes to "+
			"%[3]s one at a time, and then upgrade to %[2]s",
			ErrTooOld, release.Current, release.Previous, strings.Join(names, ", "))
	}
	// Until 0.10: 0.8 cannot run during a lockout.
	old, previous := s.nodes(release.TooOld, false), s.nodes(isPrevious, true)
	if len(old) > 0 && len(previous) > 0 {
		return fmt.Errorf("%w: a release before %s ran last on %s, and cannot be kept out while %[2]s is running on "+
			"%[4]s; upgrade each such node to %[2]s and start it, or remove it with `lunarctl node evict NODE`",
			ErrTooOld, release.Previous, strings.Join(old, ", "), strings.Join(previous, ", "))
	}
	return nil
}

// features returns what a joining node is known to have before its first session.
func (req *joinRequest) features() []string {
	// Until 0.10: 0.8 names no release, and only 0.8 and later send Mirrors.
	switch {
	case len(req.Features) > 0:
		return req.Features
	case req.Release != "":
		return currentFeatures()
	case req.Mirrors:
		return []string{release.PreviousFeature}
	}
	return nil
}

func currentFeatures() []string { return []string{release.PreviousFeature, release.CurrentFeature} }

// checkRelease refuses a joining node that is too old.
func (reg *Registry) checkRelease(ctx context.Context, req *joinRequest) error {
	if release.TooOld(req.features()) {
		return fmt.Errorf("node %s %s", req.Node, release.TooOldText)
	}
	// Until 0.10: 0.8 cannot run during a lockout.
	_, locked, err := reg.listMembers(ctx)
	if locked && isPrevious(req.features()) {
		return fmt.Errorf("node %s runs release %s, which cannot join while a member is older than that: "+
			"upgrade the node to %s", req.Node, release.Previous, release.Current)
	}
	return err
}

// checkMemberRelease refuses to join through a member that is too old. It does not spend the token.
//
// Until 0.10: a member tells strangers no release. But 0.8 cannot decode this request, whereas older releases ignore
// the field and then miss the node's name.
func checkMemberRelease(ctx context.Context, address string, t *joinToken) error {
	_, err := postJoin(ctx, address, t, map[string]string{"mirrors": "probe"}, &joinResponse{})
	refusal, ok := errors.AsType[*remoteError](err)
	switch {
	case !ok:
		return err
	case refusal.text != unreadableRequest:
		return fmt.Errorf("%w: the member at %s %s", ErrTooOld, address, release.TooOldText)
	}
	return nil
}
