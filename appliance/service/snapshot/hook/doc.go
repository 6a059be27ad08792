// Package hook quiesces an application during a snapshot. A hook has a before step and an after
// step: two shell commands, or a guest agent's freeze and thaw.
//
// The after step always runs. A separate process, the supervisor, runs both steps. It notices at
// once if the daemon dies, and waits for the snapshot no longer than the hook's limit. If both
// processes die, a record in the state directory lets Recover run the after step at the next start.
// The after step may therefore run twice.
//
// The daemon must call Main first in its main function, Recover when it starts, and End for each
// successful Start.
package hook
