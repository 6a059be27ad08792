// Package rootcmd runs the commands that an administrator supplies: snapshot hooks and fence agents. They need all of
// root's privileges, which lunard.service lacks, so a [Runner] sends them to a socket-activated service that calls
// [Serve]. Without a socket, a Runner starts them as child processes.
//
// The service takes one request per connection to a SOCK_SEQPACKET socket, and sends one reply. Both are JSON. The
// command runs only while the client's side of the connection is open, so a client that dies or gives up kills it.
// The service kills the command's process group and exits with an error, and its unit then kills the control group.
//
// A fence agent's success is the proof that a node does no I/O. Therefore only a reply that states exit status 0 is a
// success. A lost connection, a crashed service and a malformed reply are failures.
package rootcmd
