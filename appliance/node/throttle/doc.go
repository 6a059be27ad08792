// Package throttle holds each image to its limit, on all nodes together.
//
// A node has a bucket for each limited image that it serves, by iSCSI or as a file. The bucket fills
// at the node's share of the limit, and commands wait for it without asking anybody. While an image is
// busy, its nodes report what they have used to one of them, whose ledger answers with their new
// shares. A node that gets no answer takes an even share. An image without a limit has no bucket.
//
// Package iscsi describes how a command waits, under "Throttled commands".
//
// # What counts
//
// Uncounted commands wait only where an ORDERED task requires it. An EXTENDED COPY waits before it begins, and then
// runs at full speed. File requests beyond maxFileSleepers are charged but do not wait.
//
// Without a limit a command costs one pointer load, except that EXTENDED COPY parses its list again to find its images.
//
// The following commands each count once against an image's IOPS limit, and as follows against its bandwidth limit:
//
//   - READ, WRITE, VERIFY, WRITE AND VERIFY, ORWRITE and WRITE SAME count the bytes of their range.
//   - UNMAP, and a WRITE SAME that unmaps, count no bytes.
//   - COMPARE AND WRITE counts twice its range.
//   - EXTENDED COPY also counts each of its reads and writes against the image concerned. Shared and unmapped ranges
//     count no bytes.
//   - Reads, writes and hole punching in /ClusterStorage count as over iSCSI, per request of up to 1 MiB.
//
// Other commands, including flushes and reservations, are not counted. An image's sessions take turns, regardless of
// their queue depth.
//
// # Shares
//
// The ledger runs on the present node whose name sorts first, and stores nothing. A node may use what the others leave,
// and at least an equal part. While a node uses less than its share, the shares therefore add up to more than the
// limit, which lets a load move at once. The ledger keeps each image's balance, and corrects the shares to settle it
// within settleTime. A burst is a saved balance, and is spent within a few seconds. A new ledger starts with a full
// burst.
//
// A node that gets no answer within reportLimit takes the limit divided by the number of present nodes. The ledger
// reserves that part for a silent node until the node loses its session, or for silentLimit. After that, only a node
// that keeps its session but cannot reach the ledger adds its part on top of the limit.
//
// # Background work
//
// Trims, backups and other background work have their own bandwidth limits. Trims proceed in pieces of 1 GiB, or of
// one allocation group on XFS before Linux 6.10. `backup begin` also counts its own reads for listing changes, in
// pieces of up to 64 MiB.
package throttle
