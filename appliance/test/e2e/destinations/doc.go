// Package destinations tests named backup destinations against NFS-Ganesha, Samba and MinIO. A node that mounts shares
// runs in its own user-mode Linux, with the real machine agent.
package destinations
