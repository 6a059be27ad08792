package export

import (
	"regexp"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/operation"
	"lunar/iscsi"
)

const (
	maxHostEntries    = 256 // hosts and host groups together; with the longest names they fit one record
	maxHostInitiators = 8
	maxGroupHosts     = 128 // times maxHostInitiators fits records.MaxAllow
)

var hostNameForm = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)

// isGenerated reports whether Lunar has made a target, for an attached image, a host or a host group.
func isGenerated(target string) bool { return isAttached(target) || records.IsHostTarget(target) }

// checkUnmanaged refuses a manual change that the target's host or group would overwrite.
func checkUnmanaged(t *records.Target) error {
	if t.ManagedBy == "" {
		return nil
	}
	return api.Errorf(api.Refused, "target %s is managed by %s", t.Name, t.ManagedBy).
		WithHint("change or delete %s instead", t.ManagedBy)
}

func findEntry(d *records.HostDirectory, kind records.HostKind, name string) (*records.HostEntry, error) {
	if e := d.Find(kind, name); e != nil {
		return e, nil
	}
	return nil, api.Errorf(api.NotFound, "there is no %s %.64q", kind, name).
		WithHint("`lunarctl host list` and `lunarctl host-group list` show the names")
}

// normalizeMembers returns a sorted set in lower case. It accepts the line of /etc/iscsi/initiatorname.iscsi.
func normalizeMembers(members []string) []string {
	out := make([]string, len(members))
	for i, m := range members {
		out[i] = strings.TrimPrefix(strings.ToLower(strings.TrimSpace(m)), "initiatorname=")
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// createEntry adds a host or a group, unless an equal entry exists.
func createEntry(x *records.HostChange, kind records.HostKind, name string, members []string, adopt string) error {
	if !hostNameForm.MatchString(name) || iscsi.ValidName(name) == nil {
		return api.Errorf(api.Invalid, "%.64q is not a valid %s name", name, kind).
			WithHint("use up to 63 letters, digits, dots, hyphens and underscores, such as pve1; not an iSCSI name")
	}
	adopt = strings.ToLower(adopt)
	if e := x.Find(kind, name); e != nil {
		if slices.Equal(e.Members, normalizeMembers(members)) && (adopt == "" || adopt == e.Target) {
			return nil
		}
		return api.Errorf(api.Exists, "%s already exists with different settings", e).
			WithHint("choose another name, or change the existing %s", kind)
	}
	if len(x.Entries) >= maxHostEntries {
		return api.Errorf(api.Full, "a cluster has at most %d hosts and host groups", maxHostEntries)
	}
	e := &records.HostEntry{Kind: kind, Name: strings.ToLower(name)}
	// The random part keeps the groups of two sites apart. With one name, their LUNs would collide in a failover.
	e.Target = kind.TargetPrefix() + strings.ReplaceAll(e.Name, "_", "-") + ":" + store.NewID()[:8]
	x.Entries[e.String()] = e
	if err := changeMembers(x.HostDirectory, e, api.ChangeMembers{Add: members}); err != nil || adopt == "" {
		return err
	}
	return adoptTarget(x, e, adopt)
}

// adoptTarget gives a new entry a target that has arrived without its entry. No initiator may lose access by that.
func adoptTarget(x *records.HostChange, e *records.HostEntry, name string) error {
	t := x.Target(name)
	switch owner := x.OwnerOf(name); {
	case t.Revision == 0:
		return api.Errorf(api.NotFound, "there is no target %.223q", name)
	case owner != nil:
		return api.Errorf(api.Exists, "target %s is managed by %s", name, owner)
	case !strings.HasPrefix(name, e.Kind.TargetPrefix()):
		return api.Errorf(api.Invalid, "a %s can only adopt a target that begins with %s", e.Kind, e.Kind.TargetPrefix())
	case !t.Value.Restricted:
		return api.Errorf(api.Refused, "target %s admits every initiator", name).
			WithHint("restrict it first with `lunarctl target allow`")
	case t.Value.CHAP != nil && t.Value.CHAP.LacksSecret():
		return api.Errorf(api.Refused, "target %s was restored without its CHAP secret", name).
			WithHint("set the secret first with `lunarctl target chap`")
	}
	admitted := x.Initiators(e)
	for _, initiator := range t.Value.Allow {
		if !slices.Contains(admitted, initiator) {
			return api.Errorf(api.Refused, "%s would lose access to target %s", initiator, name).
				WithHint("include this initiator, or remove it from the target first")
		}
	}
	e.Target = name
	e.CHAP = t.Value.CHAP
	return x.WriteTarget(e, false)
}

func changeMembers(d *records.HostDirectory, e *records.HostEntry, r api.ChangeMembers) error {
	for _, m := range normalizeMembers(r.Remove) {
		i := slices.Index(e.Members, m)
		if i < 0 {
			return api.Errorf(api.NotFound, "%.223q does not belong to %s", m, e)
		}
		e.Members = slices.Delete(e.Members, i, i+1)
	}
	e.Members = normalizeMembers(slices.Concat(e.Members, r.Add))
	switch n := len(e.Members); {
	case e.Kind == records.KindHost && n == 0:
		return api.Errorf(api.Invalid, "%s needs at least one initiator", e)
	case e.Kind == records.KindHost && n > maxHostInitiators:
		return api.Errorf(api.Full, "a host has at most %d initiators", maxHostInitiators)
	case n > maxGroupHosts:
		return api.Errorf(api.Full, "a host group has at most %d hosts", maxGroupHosts)
	}
	for _, m := range e.Members {
		if err := checkMember(d, e, m); err != nil {
			return err
		}
	}
	return nil
}

func checkMember(d *records.HostDirectory, e *records.HostEntry, member string) error {
	for _, other := range d.Entries {
		if other == e || other.Kind != e.Kind || !slices.Contains(other.Members, member) {
			continue
		}
		refusal := api.Errorf(api.Exists, "%s already belongs to %s", member, other)
		if e.Kind == records.KindHost {
			return refusal.WithHint("each host needs its own initiator name; cloned machines often share a name")
		}
		return refusal.WithHint("a host can be in one group; remove it there, or map the disk to the host itself")
	}
	if e.Kind == records.KindHost {
		return operation.APIError(iscsi.ValidName(member))
	}
	_, err := findEntry(d, records.KindHost, member)
	return err
}

// groupOf returns the group of a host. It returns nil for a host without a group, and for a group.
func groupOf(d *records.HostDirectory, e *records.HostEntry) *records.HostEntry {
	if e.Kind != records.KindHost {
		return nil
	}
	return d.Containing(records.KindGroup, e.Name)
}
