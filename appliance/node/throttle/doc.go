// Package throttle holds each image to its limit, on all nodes together.
//
// A node has a bucket for each limited image that it serves, by iSCSI or as a file. The bucket fills
// at the node's share of the limit, and commands wait for it without asking anybody. While an image is
// busy, its nodes report what they have used to one of them, whose ledger answers with their new
// shares. A node that gets no answer takes an even share. An image without a limit has no bucket.
//
// The design is in appliance/docs/development/qos.md.
package throttle
