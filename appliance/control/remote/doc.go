// Package remote serves the control API over TLS to callers with a token.
//
// listener.go has the port, which the web console may share, and authority.go its certificate.
// handler.go authenticates each request and passes it to package server, which checks the token's
// rights. limits.go and deadlines.go bound what a client can occupy, and for how long.
//
// The caller calls Listener.Start once, and Listener.Stop before it takes the volumes off line.
package remote
