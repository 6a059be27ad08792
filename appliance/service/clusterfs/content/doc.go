// Package content supplies the content of /ClusterStorage to package clusterfs, which mounts it: the
// volumes' files (tree.go), and the read-only images of running backups (backups.go).
package content
