// Package shares mounts NFS exports and SMB shares for backups. The machine agent mounts them, and mount propagation
// makes them visible in lunard's sandbox.
//
// Each use has its own mount, for as long as lunard renews its lease. An idle node therefore has no mount that could
// hang or go stale, and no settings that could be out of date.
//
// When a lease ends, the agent forces the unmount until it succeeds. Each attempt aborts the mount's pending requests.
// Without that, lunard could not exit while an NFS server hangs: closing a file waits for the server, and NFS 4 never
// times a request out while the TCP connection is up, even on a soft mount.
package shares
