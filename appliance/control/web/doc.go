// Package web is the console that lunard serves to browsers.
//
// It adds to the control API only what a browser needs: sign-in (signin.go, oidc.go, sessions.go),
// roles (routes.go), cross-site protection (protect.go), TLS (certificate.go) and pages (assets/).
// The routes whose rows in package server admit the console are forwarded to the handler that also
// serves lunarctl; no others are reachable.
//
// The caller implements Users, supplies the control API's handler, and serves Handler over TLS or
// on a loopback address.
//
// # Adding a page
//
// Export page from a module in appliance/control/web/assets/pages, add it to index.js, and link its style sheet in
// index.html. There is no framework or build step. Create elements with h, never from text. Give each part a function
// with JSDoc types, such as Schema<'Image'>. Show root-only actions with rootCommand.
//
// # Rate limits
//
// An address gets 10 sign-in attempts plus one every 6 s, and a user gets 20 plus one every 3 s.
package web
