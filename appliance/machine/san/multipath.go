package san

import (
	"context"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
)

const pathStateTimeout = 5 * time.Second

func multipathRuns(ctx context.Context) bool {
	out, err := run(ctx, "multipathd", "show", "daemon")
	return err == nil && strings.HasPrefix(out, "pid")
}

// combinePaths offers the disks of Lunar's iSCSI sessions to multipathd, which by Debian's default maps only listed
// WWIDs. It skips the disks that were offered before, and returns those that have been offered now or before. A disk
// that the host's configuration excludes stays without a map, which its path shows.
func (m *Machine) combinePaths(ctx context.Context, sessions []session, before []string) (offered []string) {
	own := filter(sessions, func(s session) bool {
		return s.protocol == api.SANISCSI && s.owner != "" && s.owner != bootName
	})
	for _, p := range m.paths(own) {
		if p.Multipath != "" || p.State != api.SANConnected {
			continue
		}
		key := p.Disk + " " + p.WWID
		if !slices.Contains(before, key) {
			if !multipathRuns(ctx) || !awaitUdev(ctx) {
				return before
			}
			if _, err := run(ctx, "multipath", "-a", "/dev/"+p.Disk); err == nil {
				_, _ = run(ctx, "multipathd", "add", "path", p.Disk)
			}
		}
		offered = append(offered, key)
	}
	return offered
}

// awaitUdev reports whether udev has handled all new disks.
func awaitUdev(ctx context.Context) bool {
	_, err := run(ctx, "udevadm", "settle", "--timeout=20")
	return err == nil
}

// withMultipathStates marks the paths that multipathd has failed although their session is up, as after a LUN was
// unmapped.
func withMultipathStates(ctx context.Context, paths []api.SANPath) []api.SANPath {
	if !slices.ContainsFunc(paths, func(p api.SANPath) bool { return strings.HasPrefix(p.Multipath, "/dev/mapper/") }) {
		return paths
	}
	ctx, cancel := context.WithTimeout(ctx, pathStateTimeout)
	defer cancel()
	out, _ := run(ctx, "multipathd", "show", "paths", "raw", "format", "%d=%t") // without it, sysfs decides
	states := strings.Fields(out)
	for i, p := range paths {
		if slices.Contains(states, p.Disk+"=failed") {
			paths[i].State = api.SANFailed
		}
	}
	return paths
}
