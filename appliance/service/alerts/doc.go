// Package alerts tells people about problems by e-mail and webhook.
//
// The problems are the warnings and critical entries of the status, which include those that other
// parts raise in the Registry. One node, the sender, compares them with a journal in the cluster
// database (sender.go). It stores each change before it sends it, and each channel's position
// afterwards. When its session ends, another node continues from the journal. A message is thus
// repeated only if its acceptance could not be recorded.
//
// A database that does not answer cannot hold that journal. For this one problem each node keeps a
// second journal and a copy of the channels in its state directory (outage.go).
//
// journal.go and planner.go decide what is sent when, without clock or I/O. mail.go and webhook.go
// deliver it.
package alerts
