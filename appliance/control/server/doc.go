// Package server serves the control API and the Prometheus metrics.
//
// Its routes call the methods of the services in Options. Their errors are *api.Error where the user can act on them,
// and their lists are empty rather than nil. The caller serves Handler on the unix socket and Metrics on a TCP address,
// and shuts both servers down.
//
// Each call is a row in the table in routes.go, which also says who may call it. bind.go and arguments.go turn a row
// into a handler; adapters.go has the calls that do not map directly to a method.
//
// Every row gets the API's conventions: pages.go cuts lists, and jobs.go handles idempotency keys
// and asynchronous answers. A field with a secret needs a name that secrets.go knows.
// CONTRIBUTING.md says how to add a route.
package server
