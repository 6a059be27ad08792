// Package server serves the control API and the Prometheus metrics.
//
// It knows the node only through the interfaces in backends.go. Their errors are *api.Error where
// the user can act on them, and their lists are empty rather than nil. The caller implements them,
// serves Handler on the unix socket and Metrics on a TCP address, and shuts both servers down.
//
// A new call needs its types and client method in package api, a method in backends.go, and a row
// in the table in routes.go, which also says who may call it. bind.go and arguments.go turn a
// row into a handler; adapters.go has the calls that do not map directly to a method.
//
// Every row gets the API's conventions: pages.go cuts lists, and jobs.go handles idempotency keys
// and asynchronous answers. A field with a secret needs a name that secrets.go knows. After a
// change, `make openapi` refreshes the description.
//
// # Callers of a route
//
// Callers that the row does not list are refused. Repeat the callers in whoMayCall
// (appliance/daemon/remote_roles_test.go). For example:
//
//	value1("GET /v1/images", b.Images, queryValue("volume")).
//		token(viewer).volumeToken(queryVolume, ownImages).console(api.WebReadOnly)
package server
