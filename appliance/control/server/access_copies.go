package server

import (
	"net/netip"
	"slices"
	"strconv"

	"lunar/appliance/api"
)

// This file keeps tokens from the copies that a stolen token must not destroy. Package snapshot refuses their
// deletions, and package schedule keeps their manual runs and a wrong clock from expiring copies.

// newSnapshotOptions keeps a token from posing as a schedule, and from making a snapshot that it could not delete.
func newSnapshotOptions(_ *checkedRequest, r api.CreateSnapshot) error { return checkOwnName(r.Name) }

func checkOwnName(snapshot string) error {
	if api.IsScheduledSnapshot(snapshot) {
		return api.Errorf(api.Invalid, "snapshot name %.100q is reserved for schedules", snapshot).
			WithHint("choose another name")
	}
	return nil
}

// checkExpiryChange refuses a change after which copies would expire sooner. Other times or another zone could bring
// the next run forward, again and again.
func checkExpiryChange(s *api.Schedule, r *api.ChangeSchedule) error {
	keepsAll := keepsAsMuch(s.Keep, "all") // also of a task that makes no copies
	switch {
	case r.Keep != nil && !keepsAsMuch(*r.Keep, s.Keep):
		return needsSocket("a retention that keeps fewer copies")
	case !keepsAll && (givenOr(r.When, s.When) != s.When || givenOr(r.Zone, s.Zone) != s.Zone):
		return needsSocket("changing the times of a schedule whose copies expire")
	}
	return nil
}

// changedReplicaOptions refuses a retention or an interval under which a replica's points would expire sooner.
func changedReplicaOptions(c *checkedRequest, r api.ChangeReplica) error {
	if r.Keep == nil && r.EveryNS == nil {
		return nil
	}
	replica, err := c.s.o.Replicas.Replica(c.r.Context(), c.r.PathValue("name"))
	switch {
	case err != nil:
		return err
	case r.Keep != nil && !keepsAsMuch(*r.Keep, replica.Keep):
		return needsSocket("a retention that keeps fewer points")
	case r.EveryNS != nil && *r.EveryNS < replica.EveryNS:
		return needsSocket("shortening the interval of a replica")
	}
	return nil
}

// changedNetworkOptions keeps a token from choosing the source of a node's time, by which copies expire. Name servers
// choose it too, unless the time servers are given as addresses: the default time servers have names.
func changedNetworkOptions(c *checkedRequest, r api.ChangeNodeNetwork) error {
	now, err := c.s.o.NodeNetworks.NodeNetwork(c.r.Context(), c.r.PathValue("node"))
	if err != nil || now.ReadOnly != "" { // the route refuses to change a read-only network
		return err
	}
	servers := now.Settings.NTP
	if !slices.Equal(r.Settings.NTP, servers) {
		return needsSocket("changing the time servers")
	}
	isName := func(server string) bool { _, err := netip.ParseAddr(server); return err != nil }
	known := resolverSettings(now.Settings)
	isNew := func(setting string) bool { return !slices.Contains(known, setting) }
	usesNames := len(servers) == 0 || slices.ContainsFunc(servers, isName)
	if usesNames && slices.ContainsFunc(resolverSettings(r.Settings), isNew) {
		return needsSocket("adding a name server or search domain to a node that finds its time servers by name")
	}
	return nil
}

// resolverSettings returns all name servers and search domains.
func resolverSettings(s api.NetworkSettings) []string {
	all := slices.Concat(s.DNS, s.Search)
	for _, link := range s.Interfaces {
		all = append(all, link.DNS...)
	}
	return all
}

// deletedReplicaOptions refuses force, which deletes points whose data exists nowhere else at the site.
func deletedReplicaOptions(c *checkedRequest) error {
	if force, _ := strconv.ParseBool(c.r.URL.Query().Get("force")); force { // the route refuses an invalid value
		return needsSocket("deleting a replica by force")
	}
	return nil
}

// errErase refuses to overwrite a disk with data, which may be an ejected volume with its snapshots.
func errErase() error { return needsSocket("overwriting a disk that holds data") }
