package export

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/words"
	"lunar/appliance/node/operation"
)

// HostService defines hosts and host groups, and gives them disks. See "Hosts and host groups" in
// docs/development/exports.md.
type HostService struct{ svc *Service }

// NewHostService returns a HostService.
func NewHostService(svc *Service) HostService { return HostService{svc} }

// CreateHost serves POST /v1/hosts.
func (h HostService) CreateHost(ctx context.Context, r api.CreateHost) error {
	event := hostEvent(records.KindHost, r.Name, "create", "defined with "+describeMembers(r.Initiators))
	return h.change(ctx, event, func(x *records.HostChange) error {
		return createEntry(x, records.KindHost, r.Name, r.Initiators, r.Adopt)
	})
}

// CreateHostGroup serves POST /v1/host-groups.
func (h HostService) CreateHostGroup(ctx context.Context, r api.CreateHostGroup) error {
	members := slices.Clone(r.Hosts)
	for _, n := range r.NewHosts {
		members = append(members, n.Name)
	}
	event := hostEvent(records.KindGroup, r.Name, "create", "defined with "+describeMembers(members))
	return h.change(ctx, event, func(x *records.HostChange) error {
		for _, n := range r.NewHosts {
			if err := createEntry(x, records.KindHost, n.Name, n.Initiators, n.Adopt); err != nil {
				return err
			}
		}
		return createEntry(x, records.KindGroup, r.Name, members, r.Adopt)
	})
}

// ChangeHost serves PATCH /v1/hosts/{name}.
func (h HostService) ChangeHost(ctx context.Context, name string, r api.ChangeMembers) error {
	return h.setMembers(ctx, records.KindHost, name, r)
}

// ChangeHostGroup serves PATCH /v1/host-groups/{name}.
func (h HostService) ChangeHostGroup(ctx context.Context, name string, r api.ChangeMembers) error {
	return h.setMembers(ctx, records.KindGroup, name, r)
}

func (h HostService) setMembers(ctx context.Context, kind records.HostKind, name string, r api.ChangeMembers) error {
	text := fmt.Sprintf("added %s; removed %s", describeMembers(r.Add), describeMembers(r.Remove))
	return h.change(ctx, hostEvent(kind, name, "set", text), func(x *records.HostChange) error {
		e, err := findEntry(x.HostDirectory, kind, name)
		if err != nil {
			return err
		}
		if err := changeMembers(x.HostDirectory, e, r); err != nil {
			return err
		}
		err = x.WriteTarget(e, false)
		if group := groupOf(x.HostDirectory, e); group != nil && err == nil {
			err = x.WriteTarget(group, false)
		}
		if err != nil || r.Force || len(r.Remove) == 0 {
			return err
		}
		if err := h.checkAllAdmitted(ctx, x.Written); err != nil {
			return api.Errorf(api.Refused, "%v", err).WithForceHint(logOutHint)
		}
		return nil
	})
}

// DeleteHost serves DELETE /v1/hosts/{name}.
func (h HostService) DeleteHost(ctx context.Context, name string) error {
	return h.deleteEntry(ctx, records.KindHost, name)
}

// DeleteHostGroup serves DELETE /v1/host-groups/{name}.
func (h HostService) DeleteHostGroup(ctx context.Context, name string) error {
	return h.deleteEntry(ctx, records.KindGroup, name)
}

func (h HostService) deleteEntry(ctx context.Context, kind records.HostKind, name string) error {
	return h.change(ctx, hostEvent(kind, name, "delete", "deleted"), func(x *records.HostChange) error {
		e, err := findEntry(x.HostDirectory, kind, name)
		if err != nil {
			return err
		}
		if group := groupOf(x.HostDirectory, e); group != nil {
			return api.Errorf(api.Refused, "%s belongs to %s", e, group).WithHint("remove the host from the group first")
		}
		if n := len(x.Target(e.Target).Value.LUNs); n > 0 {
			return api.Errorf(api.Refused, "%s has %s", e, words.Count(n, "disk")).WithHint("unmap its disks first")
		}
		x.Delete(e)
		return nil
	})
}

// SetHostCHAP serves PUT /v1/hosts/{name}/chap.
func (h HostService) SetHostCHAP(ctx context.Context, name string, r api.SetCHAP) error {
	return h.setCHAP(ctx, records.KindHost, name, r)
}

// SetHostGroupCHAP serves PUT /v1/host-groups/{name}/chap.
func (h HostService) SetHostGroupCHAP(ctx context.Context, name string, r api.SetCHAP) error {
	return h.setCHAP(ctx, records.KindGroup, name, r)
}

func (h HostService) setCHAP(ctx context.Context, kind records.HostKind, name string, r api.SetCHAP) error {
	if err := checkCHAP(r); err != nil {
		return err
	}
	revoked := newCHAPRevocation(h.svc, r)
	err := h.change(ctx, hostEvent(kind, name, "chap", describeCHAPChange(r)), func(x *records.HostChange) error {
		e, err := findEntry(x.HostDirectory, kind, name)
		if err != nil {
			return err
		}
		t := records.Target{Name: e.Target, CHAP: e.CHAP}
		if err := revoked.changeCHAP(ctx, &t, r); err != nil {
			return err
		}
		e.CHAP = t.CHAP
		return x.WriteTarget(e, false)
	})
	if err != nil {
		return err
	}
	return revoked.confirmEnded(ctx)
}

// MapToHost serves POST /v1/hosts/{name}/disks.
func (h HostService) MapToHost(ctx context.Context, name string, r api.Map) (api.HostDisk, error) {
	return h.mapDisk(ctx, records.KindHost, name, r)
}

// MapToHostGroup serves POST /v1/host-groups/{name}/disks.
func (h HostService) MapToHostGroup(ctx context.Context, name string, r api.Map) (api.HostDisk, error) {
	return h.mapDisk(ctx, records.KindGroup, name, r)
}

// mapDisk stores the target with its access rules before the LUN. A failure in between leaves an empty target, which
// the next call uses.
func (h HostService) mapDisk(
	ctx context.Context, kind records.HostKind, name string, r api.Map,
) (disk api.HostDisk, err error) {
	written, err := h.commit(ctx, func(x *records.HostChange) error {
		e, err := findEntry(x.HostDirectory, kind, name)
		if err != nil {
			return err
		}
		if stored := x.Target(e.Target); stored.Revision != 0 {
			if !stored.Value.Restricted || !slices.Equal(stored.Value.Allow, x.Initiators(e)) ||
				!sameAccounts(stored.Value.CHAP, e.CHAP) {
				return api.Errorf(api.Busy, "the access rules of %s differ from those of %s", e.Target, e).
					WithHint("see `lunarctl target show`; then set the members or CHAP of %s, which replaces them", e)
			}
			return x.WriteTarget(e, false)
		}
		if err := h.svc.checkRoomForTarget(); err != nil {
			return err
		}
		return x.WriteTarget(e, true)
	})
	if err != nil {
		return disk, err
	}
	disk.Target = written[0].Name
	if c := written[0].CHAP; c != nil {
		disk.CHAPUser = c.User
	}
	if disk.LUN, err = h.svc.Map(ctx, disk.Target, r); err != nil {
		return api.HostDisk{}, err
	}
	syncTargetCall.OnOthers(ctx, h.svc.deps.Peers, disk.Target) // a node that fails only delays one of several paths
	return disk, nil
}

// sameAccounts reports whether two records, which may be nil, have the same users and sealed secrets.
func sameAccounts(a, b *records.CHAP) bool {
	if a == nil || b == nil {
		return a == b
	}
	other := *b
	other.EndSessionsFor = a.EndSessionsFor // Until 0.10: a node of 0.8 may have dropped it from one of them.
	return reflect.DeepEqual(*a, other)
}

func (h HostService) commit(ctx context.Context, edit func(*records.HostChange) error) ([]records.Target, error) {
	if h.svc.deps.Witness {
		return nil, errWitness
	}
	end, err := h.svc.deps.Changes.Acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer end()
	written, err := h.svc.deps.DB.ChangeHosts(ctx, edit)
	return written, operation.APIError(conflictAsUnavailable(err))
}

// change commits an edit, and waits until the present nodes enforce it.
func (h HostService) change(ctx context.Context, event records.Event, edit func(*records.HostChange) error) error {
	written, err := h.commit(ctx, edit)
	if err != nil {
		return err
	}
	h.svc.deps.Events.Record(ctx, event)
	for i := range written {
		t := &written[i]
		err = errors.Join(err, h.svc.syncTarget(ctx, t.Name), h.svc.confirmDetach(ctx, t.Name))
	}
	if err != nil {
		return notInForce(err)
	}
	return nil
}

// checkAllAdmitted fails if a present node may have a session that these targets do not admit.
func (h HostService) checkAllAdmitted(ctx context.Context, targets []records.Target) error {
	if len(targets) == 0 {
		return nil
	}
	all := h.svc.deps.Sessions.OnPresentNodes(ctx)
	for i := range targets {
		if s := firstForbidden(all.Sessions, targets[i].Name, allowList(&targets[i])); s != nil {
			return fmt.Errorf("%s is logged in to target %s on node %s", s.Initiator, s.Target, s.Node)
		}
	}
	if len(all.Silent) > 0 {
		return fmt.Errorf("node %s does not list its sessions", all.Silent[0])
	}
	return nil
}

func hostEvent(kind records.HostKind, name, verb, text string) records.Event {
	return records.Event{Kind: "host." + verb, Text: fmt.Sprintf("%s %s: %s", kind, strings.ToLower(name), text)}
}

func describeMembers(members []string) string {
	return cmp.Or(strings.Join(normalizeMembers(members), ", "), "none")
}
