// Package site pairs this cluster with others, and carries the calls between them: HTTP/1.1 over TLS 1.3, where each
// side knows the other by its public key. No certificate's dates are looked at, since the clocks may differ.
//
// A package that talks to other sites mounts its routes by Service.Handle or HandleCall, and calls them over the
// Link that Service.Connect returns. It gets each caller as a Peer, whose rules only this cluster's administrator sets.
//
//   - service.go: the records as this node last read them, and the loop that follows them
//   - admin.go, pair.go: the administrator's calls, and both halves of a pairing
//   - rules.go, identity.go: what a site may do; this cluster's key
//   - listener.go, connections.go, serve.go: the port, who may occupy it, and the routes
//   - dial.go, link.go, socket.go: finding a node of a site, and calling it
//   - addresses.go, hello.go: where the sites answer, which they tell each other
//
// # Identity and trust
//
// Each cluster has one key for all its sites, sealed in its database, and knows a site by the SHA-256 of the site's
// public key. A pairing token carries the issuer's fingerprint, its addresses and a secret. The issuer turns the token
// into a site in one transaction and remembers which key has used it, so only the same cluster can repeat an
// interrupted pairing. Replicas belong to a site's name, so a pairing lists the replicas that the new key receives.
//
// Each link begins with a hello, in which both sites advertise their nodes' addresses. Because a site chooses these
// addresses, it is not told why an address fails. A loopback address is accepted only from a caller on loopback, and an
// advertised host name must not resolve to a loopback address. Unknown keys cause at most strangerReads database reads
// per second; beyond that rate, a node answers from its cache.
//
// A cluster that has removed all sites gets a new key when it pairs.
package site
