// Package web is the console that lunard serves to browsers.
//
// It adds to the control API only what a browser needs: sign-in (signin.go, oidc.go, sessions.go),
// reauthentication (reauthenticate.go), roles (routes.go), cross-site protection (protect.go), TLS
// (certificate.go) and pages (assets/).
// The routes whose rows in package server admit the console are forwarded to the handler that also
// serves lunarctl; no others are reachable.
//
// The caller implements Users, supplies the control API's handler, and serves Handler over TLS or
// on a loopback address.
//
// CONTRIBUTING.md says how to add a page.
package web
