package server

import (
	"context"

	"lunar/appliance/api"
)

// The least role that a route needs of a token. No token has socketRole.
const (
	viewer     = api.TokenViewer
	operator   = api.TokenOperator
	admin      = api.TokenAdmin
	socketRole = "socket"
)

// accessRule says who may call a route besides root on the node's socket. The zero value allows nobody.
type accessRule struct {
	role        string
	scope       requestCheck // nil: a volume's token is refused
	filter      resultFilter
	options     requestCheck // may be nil
	sensitive   bool
	consoleRole string
	forConsole  requestCheck // may be nil
	longLived   bool

	reauthenticate bool
}

// token lets the tokens for the whole cluster call the route, from that role on.
func (rt Route) token(role string) Route {
	rt.access.role = role
	return rt
}

// socketOnly refuses every token. It is for routes that name a path on the node, a program or a
// secret, and for joining and leaving.
func (rt Route) socketOnly() Route { return rt.token(socketRole) }

// volumeToken lets a volume's token of the role call the route too. scope checks that the request stays
// within its volumes, and filter removes from the result what belongs to others.
func (rt Route) volumeToken(scope requestCheck, filter resultFilter) Route {
	rt.access.scope, rt.access.filter = scope, filter
	return rt
}

// tokenOptions makes check refuse those uses of the route that stay with the socket.
func (rt Route) tokenOptions(check requestCheck) Route {
	rt.access.options = check
	return rt
}

// audited marks a GET that is audited like a change.
func (rt Route) audited() Route {
	rt.access.sensitive = true
	return rt
}

// console lets browsers of that role call the route. They get no route that reveals stored secrets, needs a unix
// socket of the node, or leads to root there: by a command, or by admitting a node, which has all keys.
// duringSetup is the exception.
func (rt Route) console(role string) Route {
	rt.access.consoleRole = role
	return rt
}

// consoleOptions makes check refuse those uses of the route that browsers may not make.
func (rt Route) consoleOptions(check requestCheck) Route {
	rt.access.forConsole = check
	return rt
}

// reauthenticated makes browsers prove their user's identity again. It is for routes that grant access to the
// management or take it from another user: with those, a stolen session would outlast its end or lock its owner out.
func (rt Route) reauthenticated() Route {
	rt.access.reauthenticate = true
	return rt
}

type reauthenticatedKey struct{}

// Reauthenticated marks the context of a browser's request whose user has just proved their identity again.
func Reauthenticated(ctx context.Context) context.Context {
	return context.WithValue(ctx, reauthenticatedKey{}, true)
}

type fromConsoleKey struct{}

// FromConsole marks the context of a browser's request.
func FromConsole(ctx context.Context) context.Context {
	return context.WithValue(ctx, fromConsoleKey{}, true)
}

// consoleStream is console for a route whose response is long-lived.
func (rt Route) consoleStream(role string) Route {
	rt.access.longLived = true
	return rt.console(role)
}

// RouteAccess describes who may call a route remotely.
type RouteAccess struct {
	Role         string // the least role of a token, "socket", or "" if the row does not say
	VolumeTokens bool   // a volume's token of that role may call it for its volumes
	ConsoleRole  string // the least role of a console's user; "": browsers may not call it
	LongLived    bool   // the console treats the response as a stream
}

// Access returns who may call the route.
func (rt Route) Access() RouteAccess {
	a := rt.access
	return RouteAccess{Role: a.role, VolumeTokens: a.scope != nil, ConsoleRole: a.consoleRole, LongLived: a.longLived}
}
