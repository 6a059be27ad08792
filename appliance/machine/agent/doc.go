// Package agent carries lunard's requests to lunar-machine.service, which inspects and configures the machine outside
// lunard's sandbox and continues while lunard restarts.
//
// Each request is a named [Operation] with structured arguments, sent as JSON over HTTP on a Unix socket that only root
// can open. No operation takes a command or a path, and each handler validates its own arguments. Nodes of different
// releases relay operations to each other, so names and JSON fields must stay.
package agent
