// Package operation holds what the operations of all parts of a node share: the lock that
// serializes changes (ChangeLock), the list of long operations (JobList), the progress of the
// daemon's stop (Shutdown), the mapping of errors to the API's codes and hints (APIError), and the
// time limits of calls to the database.
//
// The change lock is the outermost lock of a node: take it before borrowing a volume.
package operation
