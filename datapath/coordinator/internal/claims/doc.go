// Package claims orders the changes of blocks that files share.
//
// When one of a block's two owners gives it up, XFS lets the other overwrite it in place at once. A
// power failure before the commit returns the block to the first, with the other's data.
//
// CommitBeforeReuse: whoever writes, frees or replaces blocks that may be shared claims them by their
// place on the device. If an earlier claim has any of them, it waits for that one's system call and
// forces the log. A claim never waits for a later one, nor for a commit, so there is no deadlock.
package claims
